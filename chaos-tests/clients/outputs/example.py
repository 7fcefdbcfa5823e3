"""Tests that the Python client publishes and follows across node crashes. Prints the number of each alert received."""

import sys
import tempfile

from node import FULL, ROOT, TOKEN, URL

sys.path.insert(0, str(ROOT / "clients/python/src"))
from vatra import Mirror, Refused, Site, alert_of, contact_of

try:
    Site([URL], f"{TOKEN}\n# A comment")
    raise AssertionError("an invalid token was accepted")
except ValueError as error:
    assert TOKEN not in repr(error)

# A token that is read from a file ends with a newline.
site = Site(["http://127.0.0.1:1", URL], f"{TOKEN}\n")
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
assert (
    next(
        event
        for event in site.follow("example")
        if event["type"] == "vatra.alert.created"
    )["subject"]
    == last
)


def refusal(operation, *arguments):
    try:
        operation(*arguments)
    except Refused as error:
        return error.status, error.problem.get("field")
    raise AssertionError("the node accepted the request")


assert alert_of(event)["id"] == alert and contact_of(event) is None
assert len({item["id"] for item in site.alerts({"limit": 25, "grouped": False})}) == 61
assert refusal(site.publish, "invalid", FULL | {"title": ""}) == (422, "title")

_, etag = site.get(last)
site.update(last, {"title": "Renamed"}, etag)
assert refusal(site.update, last, {"title": "Stale"}, etag)[0] == 412

site.respond(last, {"assessment": "affected"})
site.resolve(last, "Repaired")
view, _ = site.get(last)
assert (view["title"], view["status"]) == ("Renamed", "resolved")
assert view["responses"][view["owner"]]["assessment"] == "affected"

site.cancel(alert)
assert site.get(alert)[0]["status"] == "cancelled"

imported = site.upsert("ticket/4711", FULL)
updated = site.upsert("ticket/4711", FULL | {"title": "Updated"})
assert (imported["created"], updated["created"], updated["id"]) == (
    True,
    False,
    imported["id"],
)

with tempfile.TemporaryDirectory() as home:

    def mirrored_changes(filters):
        """Opens the mirror as a new process would. Returns the IDs that it updates and removes."""
        updates, removals = [], []
        mirror = Mirror(site, f"{home}/state", filters, updates.append, removals.append)
        mirror.catch_up()
        assert set(mirror.alerts) == {item["id"] for item in site.alerts(filters)}
        return {item["id"] for item in updates}, set(removals)

    assert imported["id"] in mirrored_changes({"status": "active"})[0]
    site.cancel(imported["id"])
    assert mirrored_changes({"status": "active"}) == (set(), {imported["id"]})
    assert mirrored_changes({"status": "resolved"})[0] == {last}
