"""Tests the Python client on a site whose first node is isolated, and lacks an alert that the second one has.

Usage: failover.py ISOLATED_URL CONNECTED_URL TOKEN ALERT_ID
"""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "clients/python/src"))
from vatra import Mirror, Site

ISOLATED, CONNECTED, TOKEN, ALERT = sys.argv[1:]

# With a saved cursor, the first checkpoint already says that the mirror has caught up.
Mirror(Site([ISOLATED], TOKEN), "python.json").catch_up()
mirror = Mirror(Site([ISOLATED, CONNECTED], TOKEN), "python.json")
mirror.catch_up()
assert ALERT in mirror.alerts

# The list loses its node after the first page.
site = Site([ISOLATED, CONNECTED], TOKEN)
alerts = site.alerts({"limit": 1})
listed = [next(alerts)["id"]]
site.nodes[0] = site.nodes[0]._replace(netloc="127.0.0.1:1")

listed += [alert["id"] for alert in alerts]
assert sorted(listed) == sorted(mirror.alerts), listed
