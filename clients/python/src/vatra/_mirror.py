"""A local copy of the alerts that match a filter, kept current through restarts and failovers."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Iterator, Mapping

from ._client import Site, alert_of, logger
from .types import AlertView, Event

# The portable cursor that covers no event. Unlike a first connection, it replays the `left` events too.
EMPTY_CURSOR = "p1."


class Mirror:
    """The alerts that a list with `filters` returns, saved in plain text at `path` together with their cursor.

    `on_update` receives each new or changed alert, and `on_remove` the ID of each alert that no longer matches or
    exists. Both must be idempotent: after a crash, the changes since the last checkpoint are reported again.
    """

    def __init__(
        self,
        site: Site,
        path: str | os.PathLike[str],
        filters: Mapping[str, str] | None = None,
        on_update: Callable[[AlertView], object] = lambda alert: None,
        on_remove: Callable[[str], object] = lambda alert_id: None,
    ) -> None:
        self._site = site
        self._path = os.fspath(path)
        self._filters = dict(filters or {})
        self._on_update = on_update
        self._on_remove = on_remove

        try:
            with open(self._path, encoding="utf-8") as file:
                saved = json.load(file)
        except FileNotFoundError:
            saved = {}

        self.alerts: dict[str, AlertView] = saved.get("alerts", {})
        self._cursor: str = saved.get("cursor", "")
        self._saved_cursor = ""
        # The alerts that the current store has not sent yet. They are removed once the stream has caught up.
        self._unconfirmed = set(saved.get("unconfirmed", []))
        # An earlier process may have reported alerts that it did not save.
        self._may_have_unsaved = bool(saved)

        # Another token may have another clearance.
        token_hash = hashlib.sha256(site.token.encode()).hexdigest()[:16]
        self._selection = [self._filters, token_hash]
        if saved.get("selection") != self._selection:
            self._cursor = EMPTY_CURSOR if self._may_have_unsaved else ""
            self._unconfirmed = set(self.alerts)

    def run(self) -> None:
        """Follows the site indefinitely. Raises `Refused` if a node rejects the token or the filter."""
        for _ in self._checkpoints():
            pass

    def catch_up(self) -> None:
        """Like `run`, but returns as soon as `alerts` equals the state of a node.

        It first leaves an isolated node, if a sibling is connected.
        """
        # Each node is tried at most once, in case they all keep changing their state.
        for _ in range(len(self._site.nodes)):
            checkpoints = self._checkpoints()
            last = next(it for it in checkpoints if it["data"].get("caught_up"))
            if not self._site._move_to_better_node(last):
                return

    def _checkpoints(self) -> Iterator[Event]:
        """Applies the events of the site indefinitely, and yields each checkpoint once it has been saved."""
        query = {**self._filters, "record": "alert", "from": "start"}
        for event in self._site.stream(query, self._cursor):
            self._apply(event)
            self._cursor = event["cursor"]

            if event["type"] == "vatra.checkpoint":
                self._save()
                yield event

    def _apply(self, event: Event) -> None:
        alert_id = event.get("subject")
        alert = alert_of(event)

        if alert and not event["type"].endswith(".left"):
            if self.alerts.get(alert["id"]) != alert:
                self._on_update(alert)
                self.alerts[alert["id"]] = alert
            self._unconfirmed.discard(alert["id"])
        elif alert_id:
            self._remove(alert_id)
        elif event["type"] == "vatra.reset":
            logger.info("reading all alerts again: %s", event["data"].get("reason"))
            self._unconfirmed = set(self.alerts)
        elif event["data"].get("caught_up"):
            for unconfirmed in list(self._unconfirmed):
                self._remove(unconfirmed)
            self._may_have_unsaved = False

    def _remove(self, alert_id: str) -> None:
        if alert_id in self.alerts or self._may_have_unsaved:
            self._on_remove(alert_id)

        self.alerts.pop(alert_id, None)
        self._unconfirmed.discard(alert_id)
        self._saved_cursor = ""

    def _save(self) -> None:
        """Replaces the file atomically, if anything has changed."""
        if self._saved_cursor == self._cursor:
            return

        state = {
            "selection": self._selection,
            "cursor": self._cursor,
            "alerts": self.alerts,
            "unconfirmed": sorted(self._unconfirmed),
        }
        partial = f"{self._path}.part"
        descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "w", encoding="utf-8") as file:
            json.dump(state, file)
            file.flush()
            os.fsync(descriptor)

        os.replace(partial, self._path)
        self._saved_cursor = self._cursor
