"""docs/examples/vatra.py publishes and follows while its node is killed; it says each number that it has heard."""

import sys

from node import FULL, ROOT, TOKEN, URL

sys.path.insert(0, str(ROOT / "docs/examples"))
from vatra import Site

site = Site(["http://127.0.0.1:1", URL], TOKEN)
events = site.follow("example", {"from": "start"})
for number in range(60):
    alert = site.publish(f"number-{number}", FULL)["id"]
    event = next(event for event in events if event["subject"] == alert)
    is_noted = site.acknowledge("example", event)
    print(number, flush=True)
    # The trial kills the node while the next ones are under way, and closes this when it is done with that.
    if number == 50:
        sys.stdin.read()
assert is_noted and site.publish("number-59", FULL)["id"] == alert
last = site.publish("last", FULL)["id"]
assert next(event for event in site.follow("example") if event["type"] == "vatra.alert.created")["subject"] == last
