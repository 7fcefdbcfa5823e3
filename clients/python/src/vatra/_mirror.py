"""A local copy of the alerts or contacts that match a filter, kept current through restarts and failovers."""

from __future__ import annotations

import contextlib
import hashlib
import os
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from datetime import datetime
from typing import Any

from ._client import ACK_INTERVAL, UNAVAILABLE, Refused, Site, logger
from ._journal import Journal
from ._on_call import lists_contact, next_refresh, parse_time
from .types import AlertView, ContactView, Event, OnCall

# The portable cursor that covers no event. Unlike a first connection, it replays the `left` events too.
EMPTY_CURSOR = "p1."
# The key of the on-call list in the file. The other keys are the IDs of records.
ON_CALL = "on-call"
# Number of consecutive checkpoints without `caught_up` that show that the node itself is behind.
WAITING_CHECKPOINTS_MIN = 2


class Mirror:
    """The records that a list with `filters` returns, saved in plain text at `path` together with their cursor.

    A mirror has the attribute `alerts`, or `contacts` if `filters` has `"record": "contact"`. A mirror of contacts also
    keeps `on_call`, as of the time `on_call_at`, and passes it to `on_call_update` when it has changed.

    `on_update` receives each new or changed record, and `on_remove` the ID of each record that no longer matches or
    exists. Both must be idempotent: after a crash, the changes since the last save are reported again.

    With `name`, the mirror follows that named subscription, which nothing else may use. Urgent alerts then overtake its
    backlog, and the site reports when it is late.

    Creating a mirror only reads its file, so it is safe while another process runs the mirror.
    """

    alerts: dict[str, AlertView]
    contacts: dict[str, ContactView]

    def __init__(
        self,
        site: Site,
        path: str | os.PathLike[str],
        filters: Mapping[str, str] | None = None,
        on_update: Callable[[AlertView], object]
        | Callable[[ContactView], object] = lambda record: None,
        on_remove: Callable[[str], object] = lambda record_id: None,
        *,
        name: str | None = None,
        on_call_update: Callable[[list[OnCall]], object] = lambda on_call: None,
    ) -> None:
        self._site = site
        self._filters = dict(filters or {})
        self._name = name
        self._on_update: Callable[[Any], object] = on_update
        self._on_remove = on_remove
        self._on_call_update = on_call_update

        self._kind = self._filters.get("record", "alert")
        if self._kind not in ("alert", "contact"):
            raise ValueError(
                f'the filter record must be "alert" or "contact", not {self._kind!r}; use one mirror for each'
            )
        if "name" in self._filters:
            raise ValueError("name is not a filter; pass it as the argument name")
        for key in self._filters.keys() & {"text", "grouped"}:
            raise ValueError(
                f"a mirror cannot have the filter {key}, with which its copy would differ from the node's list; omit it"
            )

        self._journal = Journal(os.fspath(path))
        saved = self._journal.load()
        values, state, is_intact = saved or ({}, {}, False)

        on_call = values.pop(ON_CALL, {}) if self._kind == "contact" else {}
        self.on_call: list[OnCall] = on_call.get("items", [])
        self.on_call_at: str | None = on_call.get("at")
        # The period, by the node's clock, in which the list needs no refresh unless a contact changes.
        self._on_call_period: tuple[datetime, datetime] | None = None
        self._has_contact_changed = False
        # The members whose call lists have details of a contact that was removed.
        self._withdrawn: set[str] = set()

        self._records: dict[str, Any] = {
            key: value
            for key, value in values.items()
            if value.get("record") == self._kind
        }
        if self._kind == "alert":
            self.alerts = self._records
        else:
            self.contacts = self._records

        # Another token may have another clearance.
        token_hash = hashlib.sha256(site.token.encode()).hexdigest()[:16]
        self._selection = [self._filters, token_hash, *([name] if name else [])]
        self._cursor: str = state.get("cursor", "")
        self._saved_state = state
        # The keys whose values differ from those in the file.
        self._unsaved = values.keys() - self._records.keys()
        # An earlier process may have reported records that it did not save.
        self._may_have_unsaved = saved is not None
        # Whether the stream has caught up since it last began with the oldest event.
        self._is_complete = True
        # The records that the stream has not sent since then. They are removed once it has caught up.
        self._unconfirmed: set[str] = set()

        is_same = state.get("selection") == self._selection and not self._unsaved
        if not (is_intact and is_same and state["complete"]):
            self._start_over()

    def run(self) -> None:
        """Follows the site indefinitely. Raises `Refused` if a node rejects the token, the filter or the name."""
        with self._following():
            for _ in self._checkpoints():
                pass

    def catch_up(self) -> None:
        """Like `run`, but returns as soon as the copy equals the state of a node.

        It first leaves an isolated node, if a sibling is connected.
        """
        with self._following():
            # Each node is tried at most once, in case they all keep changing their state.
            for _ in range(len(self._site.nodes)):
                with contextlib.closing(self._checkpoints()) as checkpoints:
                    last = next(it for it in checkpoints if it["data"].get("caught_up"))
                if not self._site._move_to_better_node(last):
                    return

    @contextlib.contextmanager
    def _following(self) -> Iterator[None]:
        """Prepares the file for writing."""
        # Two processes with one subscription would each acknowledge events that the other has not received.
        with self._journal.lock() if self._name else contextlib.nullcontext():
            if self._name and self._journal.has_changed():
                self._may_have_unsaved = True
                self._start_over()
            if self._journal.has_leftovers:
                self._save()

            try:
                yield
            except Refused as error:
                # The subscription was removed. The next start creates it again, without its position.
                if self._name and error.status == 404:
                    self._start_over()
                    self._save()
                if error.problem.get("detail") == 'unknown parameter "reset"':
                    problem = error.problem.copy()
                    problem["detail"] = (
                        "the node is too old for a named mirror; upgrade it to 0.5.0 or later, or omit the name"
                    )
                    raise Refused(error.status, problem) from None
                raise

    def _start_over(self) -> None:
        """Makes the next stream begin with the oldest event."""
        self._is_complete = False
        self._unconfirmed = set(self._records)
        self._cursor = EMPTY_CURSOR if self._may_have_unsaved and not self._name else ""

    def _checkpoints(self) -> Generator[Event, None, None]:
        """Applies the events of the site indefinitely, and yields each checkpoint once it has been saved."""
        query: dict[str, object] = {
            **self._filters,
            "record": self._kind,
            "from": "start",
        }
        if self._name:
            query["name"] = self._name
            if not self._is_complete:
                query["reset"] = True

        save_at = float("-inf")
        waiting_checkpoints = 0
        for event in self._site.stream(query, self._cursor):
            self._apply(event)
            self._cursor = event["cursor"]

            # The node also sends a checkpoint as soon as it waits for an acknowledgement.
            is_checkpoint = event["type"] == "vatra.checkpoint"
            if is_checkpoint or time.monotonic() >= save_at:
                # In this order, because the site does not repeat what was acknowledged.
                self._save()
                if self._name:
                    self._site.acknowledge(self._name, event)
                save_at = time.monotonic() + ACK_INTERVAL

            is_waiting = is_checkpoint and not event["data"].get("caught_up")
            waiting_checkpoints = waiting_checkpoints + 1 if is_waiting else 0
            if waiting_checkpoints == WAITING_CHECKPOINTS_MIN:
                logger.warning(
                    "waiting for %s, which is recovering its records or is not ready; run `vatra doctor` there",
                    self._site.nodes[0].netloc,
                )

            if is_checkpoint:
                if self._kind == "contact":
                    self._refresh_on_call(event["time"])
                yield event

    def _apply(self, event: Event) -> None:
        record_id = event.get("subject")
        has_record = event["data"].get("record") == self._kind

        if record_id and has_record and not event["type"].endswith(".left"):
            self._put(record_id, event["data"])
        elif record_id:
            self._remove(record_id)
        elif event["type"] == "vatra.reset":
            logger.info("reading all records again: %s", event["data"].get("reason"))
            self._is_complete = False
            self._unconfirmed = set(self._records)
        elif event["type"] == "vatra.incomplete":
            logger.warning("the copy is incomplete: %s", event["data"].get("reason"))
        elif event["data"].get("caught_up"):
            for unconfirmed in list(self._unconfirmed):
                self._remove(unconfirmed)
            self._is_complete = True
            self._may_have_unsaved = False

    def _put(self, record_id: str, record: object) -> None:
        if self._records.get(record_id) != record:
            self._on_update(record)
            self._unsaved.add(record_id)
            self._records[record_id] = record
            self._has_contact_changed = True
        self._unconfirmed.discard(record_id)

    def _remove(self, record_id: str) -> None:
        if record_id in self._records or self._may_have_unsaved:
            self._on_remove(record_id)

        if record_id in self._records:
            self._unsaved.add(record_id)
            del self._records[record_id]
            self._has_contact_changed = True
        self._unconfirmed.discard(record_id)

        for member in self.on_call:
            if lists_contact(member, record_id):
                self._withdrawn.add(member["member"])

    def _refresh_on_call(self, node_time: str) -> None:
        """Asks who is on call, if that may have changed. After a failure, the next checkpoint tries again."""
        now = parse_time(node_time)
        period = self._on_call_period
        is_current = period and period[0] <= now < period[1] and not self._withdrawn

        # Each request is costly for the node, so the changes of a replay cause only one.
        if is_current and not (self._has_contact_changed and self._is_complete):
            return

        try:
            on_call = self._site._request("GET", "on-call", None, {})[0]["items"]
        except Refused as error:
            if error.status != 403:
                raise
            if period is None:
                logger.warning("this token may not read who is on call: %s", error)
            self._set_on_call([], None)
        except UNAVAILABLE as error:
            logger.warning("failed to read who is on call: %s", error)
            self._on_call_period = None

            # The details of an erased contact must not wait for the node.
            kept = [it for it in self.on_call if it["member"] not in self._withdrawn]
            self._set_on_call(kept, self.on_call_at)
            return
        else:
            self._set_on_call(on_call, node_time)

        self._has_contact_changed = False
        self._on_call_period = (
            now,
            next_refresh(now, self.on_call, self.contacts.values()),
        )

    def _set_on_call(self, on_call: list[OnCall], at: str | None) -> None:
        previous = self.on_call, self.on_call_at
        self.on_call, self.on_call_at = on_call, at
        try:
            if on_call != previous[0]:
                self._on_call_update(on_call)
        except BaseException:
            # The next refresh must report the change again.
            self.on_call, self.on_call_at = previous
            raise

        self._unsaved.add(ON_CALL)
        self._withdrawn.clear()
        self._save()

    def _save(self) -> None:
        state = {
            "selection": self._selection,
            "cursor": self._cursor,
            "complete": self._is_complete,
        }

        if not self._journal.can_append():
            keys = [*self._records, ON_CALL] if self.on_call_at else self._records
            self._journal.rewrite({key: self._value(key) for key in keys}, state)
        elif self._unsaved or state != self._saved_state:
            self._journal.append(
                {key: self._value(key) for key in self._unsaved}, state
            )

        self._unsaved.clear()
        self._saved_state = state

    def _value(self, key: str) -> object:
        """Returns what the file must have under `key`, or None."""
        if key == ON_CALL and self.on_call_at:
            return {"at": self.on_call_at, "items": self.on_call}
        return self._records.get(key)
