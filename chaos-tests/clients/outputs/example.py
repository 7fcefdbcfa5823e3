"""Tests that docs/examples/vatra.py publishes and follows across node crashes. Prints the number of each alert received."""

import sys

from node import FULL, ROOT, TOKEN, URL

sys.path.insert(0, str(ROOT / "docs/examples"))
from vatra import Site

site = Site(["http://127.0.0.1:1", URL], TOKEN)
events = site.follow("example", {"from": "start"})
for number in range(60):
    alert = site.publish(f"number-{number}", FULL)["id"]
    event = next(event for event in events if event["subject"] == alert)
    acknowledged = site.acknowledge("example", event)
    print(number, flush=True)
    # The Rust test kills the node while alerts are in flight, and closes stdin when it has finished doing so.
    if number == 50:
        sys.stdin.read()
assert acknowledged and site.publish("number-59", FULL)["id"] == alert
last = site.publish("last", FULL)["id"]
assert next(event for event in site.follow("example") if event["type"] == "vatra.alert.created")["subject"] == last
