"""The Python client's mirror as a service for `vatra lab test`.

Usage: mirror.py run|dump named|unnamed
"""

import json
import os
import sys
from pathlib import Path
from urllib.parse import parse_qsl

sys.path.insert(0, str(Path(__file__).parents[3] / "clients/python/src"))
from vatra import Mirror, Site

action, kind = sys.argv[1:]
mirror = Mirror(
    Site(os.environ["VATRA_API"].split(","), os.environ["VATRA_TOKEN"]),
    Path(os.environ["VATRA_STATE_DIR"], "alerts.json"),
    dict(parse_qsl(os.environ["VATRA_FILTER"])),
    name=os.environ["VATRA_SUBSCRIPTION"] if kind == "named" else None,
)

if action == "run":
    mirror.run()
else:
    print(json.dumps(list(mirror.alerts.values())))
