"""When a mirror of contacts must ask again who is on call. All times are those of the node's clock."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta

from .types import ContactView, OnCall

# Maximum age of the list. It also depends on contacts that the mirror's filter hides, and on the state of the mesh.
REFRESH_INTERVAL = timedelta(seconds=60)


def parse_time(text: str) -> datetime:
    # All times are in UTC, and Python accepts the suffix only from version 3.11.
    return datetime.fromisoformat(text.removesuffix("Z"))


def next_refresh(
    now: datetime, on_call: Iterable[OnCall], contacts: Iterable[ContactView]
) -> datetime:
    """Returns the next change of shift after `now`, or the end of the refresh interval if that is earlier."""
    changes: list[str | None] = []
    for member in on_call:
        changes += [person["until"] for person in member["people"]]
        if gap := member.get("gap"):
            changes.append(gap.get("to"))
    for contact in contacts:
        changes += [shift["from"] for shift in contact.get("shifts", [])]

    times = [parse_time(change) for change in changes if change]
    return min([now + REFRESH_INTERVAL, *(time for time in times if time > now)])


def lists_contact(member: OnCall, contact_id: str) -> bool:
    """Returns whether the call list of a member has details of a contact."""
    listed = [member.get("contact")]
    listed += [person["contact"] for person in member["people"]]
    listed += [fallback["contact"] for fallback in member.get("fallbacks", [])]
    return contact_id in listed
