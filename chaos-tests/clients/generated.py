"""The duties of a desk, done with a client that was generated from nothing but a node's description of its API.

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
        expires=datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(hours=6),
    )


# Publish; a repeat makes no second alert.
body = draft("Line down", Severity.MODERATE)
receipts = [create_alert.sync(client=node, body=body, idempotency_key="desk-1") for _ in range(2)]
alert = receipts[0].id
assert [receipt.created for receipt in receipts] == [True, False] and receipts[1].id == alert

# Find it, acknowledge it, make it graver.
found = list_alerts.sync(client=node, min_severity=Severity.MODERATE, text="line down")
assert [item.id for item in found.items] == [alert] and found.total == 1
respond_to_alert.sync(alert, client=node, body=ResponseDraft(acknowledged=AcknowledgementDraft(by="Duty officer")))
change = AlertPatch(severity=Severity.EXTREME, sectors=SectorChangesType1(add=[Sector.TRANSPORT]))
version = read_alert.sync_detailed(alert, client=node).headers["ETag"]
assert update_alert.sync(alert, client=node, body=change, if_match=version).changed
late = update_alert.sync_detailed(alert, client=node, body=AlertPatch(title="Written unseen"), if_match=version)
assert late.status_code == 412 and late.parsed.current.title == "Line down", late
view = read_alert.sync(alert, client=node)
assert (view.severity, view.sectors) == (Severity.EXTREME, [Sector.ENERGY, Sector.TRANSPORT])
[answer] = view.responses.additional_properties.values()
assert answer.acknowledged.by == "Duty officer" and answer.outdated

# Keep one up to date under a number of one's own, and end it.
for severity in Severity.MINOR, Severity.SEVERE:
    own = put_alert.sync("ticket-7", client=node, body=draft("Pumps stopped", severity))
assert read_alert.sync(own.id, client=node).severity == Severity.SEVERE
cancel_alert.sync(own.id, client=node, body=Closing(reason="They run again"))
assert [item.id for item in list_alerts.sync(client=node, status="cancelled").items] == [own.id]

# Whom to call.
create_contact.sync(client=node, body=ContactDraft(name="Night desk", tlp=Tlp.GREEN))
assert "Night desk" in [contact.name for contact in list_contacts.sync(client=node).items]

refused = create_alert.sync_detailed(client=node, body=draft("", Severity.MINOR))
assert refused.status_code == 422 and refused.parsed.field == "title", refused
