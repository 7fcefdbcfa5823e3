"""Handles one alert with the Python client in PYTHONPATH. Prints and acknowledges the backlog of the subscription `tickets`.

Usage: tickets.py URL TOKEN
"""

import json
import signal
import sys
import uuid

from vatra import Site

# The client retries indefinitely.
signal.alarm(60)

url, token = sys.argv[1:]
site = Site([url], token)

draft = {
    "kind": "outage",
    "title": "Ticket",
    "severity": "minor",
    "sectors": ["energy"],
    "tlp": "green",
}
ticket = site.publish(str(uuid.uuid4()), draft)["id"]
_, etag = site.get(ticket)
site.update(ticket, {"title": "Renamed"}, etag)
site.resolve(ticket, "Repaired")

resolved = site.alerts({"status": "resolved", "grouped": False})
assert (ticket, "Renamed") in [(alert["id"], alert["title"]) for alert in resolved]

for event in site.follow("tickets"):
    print(json.dumps(event))
    if site.acknowledge("tickets", event) and event.get("subject") == ticket:
        break
