"""Runs a duty desk's workflow with a client generated solely from the node's OpenAPI document.

Usage: generated.py URL TOKEN, with the generated package `vatra_client` in PYTHONPATH.
"""

import datetime
import sys

from vatra_client import AuthenticatedClient
from vatra_client.api.alerts import (
    cancel_alert,
    create_alert,
    list_alerts,
    put_alert,
    read_alert,
    respond_to_alert,
    update_alert,
)
from vatra_client.api.contacts import create_contact, list_contacts
from vatra_client.models import (
    AcknowledgementDraft,
    AlertDraft,
    AlertKind,
    AlertPatch,
    Closing,
    ContactDraft,
    Tlp,
    ResponseDraft,
    Sector,
    SectorChangesType1,
    Severity,
)

url, token = sys.argv[1:]
node = AuthenticatedClient(base_url=url, token=token)


def draft(title, severity):
    return AlertDraft(
        kind=AlertKind.OUTAGE,
        title=title,
        severity=severity,
        sectors=[Sector.ENERGY],
        tlp=Tlp.GREEN,
        expires=datetime.datetime.now(datetime.timezone.utc)
        + datetime.timedelta(hours=6),
    )


# Publish; a retry does not create a duplicate.
body = draft("Line down", Severity.MODERATE)
writes = [
    create_alert.sync(client=node, body=body, idempotency_key="desk-1")
    for _ in range(2)
]
alert = writes[0].id
assert [written.created for written in writes] == [True, False] and writes[
    1
].id == alert

# Find the alert, acknowledge it and raise its severity.
found = list_alerts.sync(client=node, min_severity=Severity.MODERATE, text="line down")
assert [item.id for item in found.items] == [alert] and found.total == 1

respond_to_alert.sync(
    alert,
    client=node,
    body=ResponseDraft(acknowledged=AcknowledgementDraft(by="Duty officer")),
)
change = AlertPatch(
    severity=Severity.EXTREME, sectors=SectorChangesType1(add=[Sector.TRANSPORT])
)
version = read_alert.sync_detailed(alert, client=node).headers["ETag"]
assert update_alert.sync(alert, client=node, body=change, if_match=version).changed

stale = update_alert.sync_detailed(
    alert, client=node, body=AlertPatch(title="Stale update"), if_match=version
)
assert stale.status_code == 412 and stale.parsed.current.title == "Line down", stale

view = read_alert.sync(alert, client=node)
assert (view.severity, view.sectors) == (
    Severity.EXTREME,
    [Sector.ENERGY, Sector.TRANSPORT],
)

[response] = view.responses.additional_properties.values()
assert response.acknowledged.by == "Duty officer" and response.outdated

# Upsert an alert by external ID, then cancel it.
for severity in Severity.MINOR, Severity.SEVERE:
    own = put_alert.sync("ticket-7", client=node, body=draft("Pumps stopped", severity))

assert read_alert.sync(own.id, client=node).severity == Severity.SEVERE
cancel_alert.sync(
    own.id, client=node, body=Closing(reason="The pumps are running again")
)
assert [
    item.id for item in list_alerts.sync(client=node, status="cancelled").items
] == [own.id]

# Create and list contacts.
create_contact.sync(client=node, body=ContactDraft(name="Night desk", tlp=Tlp.GREEN))
assert "Night desk" in [
    contact.name for contact in list_contacts.sync(client=node).items
]

rejected = create_alert.sync_detailed(client=node, body=draft("", Severity.MINOR))
assert rejected.status_code == 422 and rejected.parsed.field == "title", rejected
