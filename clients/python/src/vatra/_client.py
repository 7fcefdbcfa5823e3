"""HTTP transport, retries and failover."""

from __future__ import annotations

import contextlib
import http.client
import json
import logging
import ssl
import time
import urllib.parse
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, cast

from ._connections import Connections, Request
from .types import (
    AcknowledgeBody,
    AlertDetail,
    AlertDraft,
    AlertListItem,
    AlertListItemPage,
    AlertPatch,
    AlertView,
    Closing,
    ContactView,
    Event,
    ListParameters,
    Problem,
    WriteResult,
    ResponseDraft,
    StreamParameters,
)

# Socket timeout in seconds. A stream sends a checkpoint every 5 seconds.
SILENCE_MAX = 15
# Delay in seconds before trying the next node.
PAUSE = 0.25
# Default time in seconds for which a request is retried.
RETRY_SECONDS = 60
# Time in seconds to wait for a node that may replace one that is isolated or not ready. Local alerts wait meanwhile.
PROBE_TIMEOUT = 1
# Minimum interval in seconds between searches for such a node.
PROBE_INTERVAL = 4
# Time in seconds after which continuing failures are logged as warnings.
ROUTINE_FAILURE_MAX = 3
# Maximum number of unacknowledged events that a node allows.
ACK_PENDING_MAX = 100_000
# Time in seconds after which processed events are acknowledged without waiting for a checkpoint.
ACK_INTERVAL = 1
# Number of times that an acknowledgement is repeated after status 409.
ACK_RETRIES_MAX = 8
# Number of consecutive acknowledgements that may fail without a warning, as they do in a failover.
ROUTINE_LOST_ACKS_MAX = 2
UNAVAILABLE = (OSError, http.client.HTTPException)

logger = logging.getLogger("vatra")


class Refused(Exception):
    """The node rejected the request; retrying will not help. `problem` has `detail`, and often `field` and `remedy`."""

    def __init__(self, status: int, problem: Problem) -> None:
        super().__init__(f"HTTP {status}: {problem.get('detail')}")
        self.status = status
        self.problem = problem


def alert_of(event: Event) -> AlertView | None:
    """Returns the alert in an event, or None if it has none or the token may no longer read it."""
    if event["data"].get("record") != "alert":
        return None
    return cast(AlertView, event["data"])


def contact_of(event: Event) -> ContactView | None:
    """Returns the contact in an event, or None if it has none or the token may no longer read it."""
    if event["data"].get("record") != "contact":
        return None
    return cast(ContactView, event["data"])


class Site:
    """Client for the nodes of one site, which must all accept `token`. Not thread-safe.

    Requests are retried on the next node for up to `seconds` after a connection error, a timeout, or a 429 or 5xx
    response. They then raise `OSError` or `http.client.HTTPException`, and a write may or may not have been applied.
    Any other error response raises `Refused`.
    """

    def __init__(
        self, addresses: Iterable[str], token: str, tls: ssl.SSLContext | None = None
    ) -> None:
        self.nodes = [_parse_address(address) for address in addresses]
        if not self.nodes:
            raise ValueError("addresses must not be empty")

        # A token that was read from a file ends with a newline. http.client would reject any other such character with
        # an error that quotes the whole header.
        self.token = token.strip()
        if not self.token or not all(
            "!" <= character <= "~" for character in self.token
        ):
            raise ValueError(
                "token must consist of printable ASCII characters without spaces"
            )

        self.tls = tls
        self._connections = Connections()
        self._next_probe = 0.0
        self._first_failure = self._last_failure = float("-inf")
        self._has_lost_ack = False
        # For each subscription, the cursors of its current connection that can be acknowledged.
        self._unacknowledged: dict[object, deque[str]] = {}
        # For each subscription, the store whose node has accepted the latest acknowledgement since the last reset.
        self._acknowledged_store: dict[object, str] = {}
        # Number of acknowledgements that have failed since the last successful one.
        self._lost_acks = 0

    def close(self) -> None:
        """Closes the connection that is kept open between requests. A later request opens another."""
        self._connections.close()

    def publish(
        self, key: str, alert: AlertDraft, seconds: float = RETRY_SECONDS
    ) -> WriteResult:
        """Publishes an alert and returns the result once it is durable. Reusing `key` never creates a duplicate."""
        headers = {"Idempotency-Key": key}
        receipt, _ = self._call("POST", "alerts", alert, seconds, headers)
        return cast(WriteResult, receipt)

    def upsert(
        self, external_id: str, alert: AlertDraft, seconds: float = RETRY_SECONDS
    ) -> WriteResult:
        """Publishes the alert that has this ID in your own system, or updates it if it exists."""
        path = f"alerts/by-external-id/{_quote(external_id)}"
        receipt, _ = self._call("PUT", path, alert, seconds)
        return cast(WriteResult, receipt)

    def get(
        self, alert_id: str, seconds: float = RETRY_SECONDS
    ) -> tuple[AlertDetail, str]:
        """Returns an alert and its ETag."""
        alert, etag = self._call("GET", f"alerts/{_quote(alert_id)}", None, seconds)
        return alert, etag

    def alerts(
        self, parameters: ListParameters | None = None, seconds: float = RETRY_SECONDS
    ) -> Iterator[AlertListItem]:
        """Yields the alerts that match `parameters`, each once. Fetches pages as they are needed."""
        query: dict[str, object] = {**(parameters or {})}
        seen: set[str] = set()
        restart_deadline = None

        while True:
            try:
                page: AlertListItemPage = self._call(
                    "GET", f"alerts?{_encode(query)}", None, seconds
                )[0]
            except Refused as error:
                # Only the node that issued a cursor accepts it, so the list starts again after a failover.
                restart_deadline = restart_deadline or time.monotonic() + seconds
                is_own_cursor = query.get("cursor") != (parameters or {}).get("cursor")
                is_failover = error.status == 409 and is_own_cursor
                if not is_failover or time.monotonic() > restart_deadline:
                    raise

                del query["cursor"]
                continue

            for item in page["items"]:
                if item["id"] not in seen:
                    seen.add(item["id"])
                    restart_deadline = None
                    yield item

            if page["next"] is None:
                return

            query["cursor"] = page["next"]

    def update(
        self,
        alert_id: str,
        patch: AlertPatch,
        etag: str | None = None,
        seconds: float = RETRY_SECONDS,
    ) -> WriteResult:
        """Changes the given fields of an alert.

        With `etag`, raises `Refused` with status 412 if the alert has changed since. That also happens if an attempt
        was applied but its response was lost.
        """
        headers = {"If-Match": etag} if etag else {}
        path = f"alerts/{_quote(alert_id)}"
        receipt, _ = self._call("PATCH", path, patch, seconds, headers)
        return cast(WriteResult, receipt)

    def resolve(
        self, alert_id: str, reason: str | None = None, seconds: float = RETRY_SECONDS
    ) -> WriteResult:
        """Marks an alert as resolved."""
        path = f"alerts/{_quote(alert_id)}/resolve"
        receipt, _ = self._call("POST", path, Closing(reason=reason), seconds)
        return cast(WriteResult, receipt)

    def cancel(
        self, alert_id: str, reason: str | None = None, seconds: float = RETRY_SECONDS
    ) -> WriteResult:
        """Withdraws an alert that was published in error."""
        path = f"alerts/{_quote(alert_id)}/cancel"
        receipt, _ = self._call("POST", path, Closing(reason=reason), seconds)
        return cast(WriteResult, receipt)

    def respond(
        self, alert_id: str, response: ResponseDraft, seconds: float = RETRY_SECONDS
    ) -> WriteResult:
        """Updates this member's response to an alert. Omitted fields keep their values.

        The field `acknowledged` acknowledges the alert for the whole member, and so stops the page to its duty officer.
        """
        path = f"alerts/{_quote(alert_id)}/response"
        receipt, _ = self._call("PUT", path, response, seconds)
        return cast(WriteResult, receipt)

    def follow(
        self,
        name: str,
        parameters: StreamParameters | None = None,
        *,
        checkpoints: bool = False,
        acknowledge: bool = False,
    ) -> Iterator[Event]:
        """Yields a subscription's events indefinitely, at least once each and in order for each record.

        It also yields `vatra.reset`, which has no `subject`. All stored events follow it, and a record that is not among
        them no longer exists. They end at the next checkpoint with `caught_up`, which is yielded only with `checkpoints`.

        The node pauses after `max_ack_pending` (100) events that you have not acknowledged. With `acknowledge`, an event
        counts as processed when you ask for the next one, and the acknowledgements are combined. The event at which you
        leave the loop, by `break` or an exception, is delivered again.
        """
        unacknowledged = None
        acknowledge_at = float("-inf")
        try:
            for event in self.stream({"name": name, **(parameters or {})}):
                is_checkpoint = event["type"] == "vatra.checkpoint"
                is_change = event.get("subject") or event["type"] == "vatra.reset"
                if is_change or (is_checkpoint and checkpoints):
                    yield event
                if not acknowledge:
                    continue

                # The node also sends a checkpoint as soon as it waits for an acknowledgement.
                unacknowledged = event
                if is_checkpoint or time.monotonic() >= acknowledge_at:
                    unacknowledged = None
                    self.acknowledge(name, event)
                    acknowledge_at = time.monotonic() + ACK_INTERVAL
        finally:
            # A refusal must not hide the reason why the loop has ended.
            if unacknowledged:
                with contextlib.suppress(Refused):
                    self.acknowledge(name, unacknowledged)

    def stream(self, query: Mapping[str, object], cursor: str = "") -> Iterator[Event]:
        """Yields the events after `cursor` indefinitely, including checkpoints and resets."""
        query = dict(query)
        name = query.get("name")
        wants_reset = query.pop("reset", False) in (True, "true")
        self._acknowledged_store.pop(name, None)
        while True:
            # A node that has accepted an acknowledgement continues the replay. Another reset would restart it.
            sends_reset = wants_reset and name not in self._acknowledged_store
            reset = {"reset": True} if sends_reset else {}
            path = f"stream.ndjson?{_encode({**query, **reset})}"
            self._has_lost_ack = False
            unacknowledged: deque[str] = deque(maxlen=ACK_PENDING_MAX)
            if "name" in query:
                self._unacknowledged[query["name"]] = unacknowledged

            try:
                with self._open_stream(path, cursor) as stream:
                    # Discard a truncated line. The event is sent again in full after reconnecting.
                    while (line := stream.readline()).endswith(b"\n"):
                        event: Event = json.loads(line)

                        # Another node may not have learned of the reset, and would resume from the position before it.
                        # The address cannot show the change of node, because it may be that of a load balancer.
                        store = _store_of(event["cursor"])
                        has_moved = self._acknowledged_store.get(name, store) != store
                        if has_moved or event["type"] == "vatra.reset":
                            self._acknowledged_store.pop(name, None)
                        if has_moved and wants_reset:
                            break

                        cursor = event["cursor"]
                        if "name" in query:
                            unacknowledged.append(cursor)

                        if event["data"].get("caught_up"):
                            wants_reset = False
                        yield event

                        # Without an acknowledgement, the node may hold back further events.
                        if self._has_lost_ack or self._move_to_better_node(event):
                            break
                    else:
                        raise ConnectionError("the stream was closed")
            except UNAVAILABLE as error:
                self._fail_over(error)

    def acknowledge(self, name: str, event: Event) -> bool:
        """Acknowledges this event and all earlier ones. Returns False if that failed; they may then be redelivered."""
        unacknowledged = self._unacknowledged.get(name, deque())
        is_current = event["cursor"] in unacknowledged
        while is_current and unacknowledged.popleft() != event["cursor"]:
            pass

        try:
            retries = ACK_RETRIES_MAX if is_current else 0
            self._send_acknowledgement(name, event["cursor"], retries)
        except (OSError, http.client.HTTPException, Refused) as error:
            if isinstance(error, Refused) and error.status != 409:
                raise

            self._lost_acks += is_current
            if self._lost_acks > ROUTINE_LOST_ACKS_MAX:
                logger.warning(
                    "acknowledgements keep failing; they must reach the same node as the stream: %s",
                    error,
                )
            else:
                logger.info("failed to acknowledge an event: %s", error)

            # Reconnecting for an event of an earlier connection would invalidate the events that were read since, and
            # so on for ever. The node sends this one again anyway.
            self._has_lost_ack |= is_current
            return False

        self._lost_acks = 0
        if is_current:
            self._acknowledged_store[name] = _store_of(event["cursor"])
        return True

    def _send_acknowledgement(self, name: str, cursor: str, retries: int) -> None:
        """Repeats the request after status 409, because a load balancer may have chosen another node than the stream's."""
        path = f"subscriptions/{_quote(name)}/acknowledge"
        for attempt in range(retries + 1):
            try:
                self._request("POST", path, AcknowledgeBody(cursor=cursor), {})
                return
            except Refused as error:
                # An error closes the connection, so the next attempt uses a new one.
                if error.status != 409 or attempt == retries:
                    raise

    def _call(
        self,
        method: str,
        path: str,
        body: object,
        seconds: float,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[Any, str]:
        """Sends a request with retries. Returns the response body and the ETag, which is empty if there is none."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                return self._request(method, path, body, headers or {})
            except UNAVAILABLE as error:
                if time.monotonic() > deadline:
                    raise
                self._fail_over(error)

    def _move_to_better_node(self, event: Event) -> bool:
        """Switches to another node, if `event` reports that the current one may be missing alerts."""
        is_ready = event["data"].get("ready", True)
        is_good = is_ready and not event["data"].get("isolated")
        if is_good or time.monotonic() < self._next_probe:
            return False

        # An isolated node still has the alerts of its own site, unlike one that cannot store.
        if self._move_to("/readyz?connected=true") or (
            not is_ready and self._move_to("/readyz")
        ):
            return True

        self._next_probe = time.monotonic() + PROBE_INTERVAL
        return False

    def _move_to(self, probe: str) -> bool:
        """Switches to another node that passes `probe` and accepts the token. Returns whether there is one."""
        for node in self.nodes[1:]:
            try:
                for path in (probe, "/api/v1/me"):
                    self._probe(node, path)
            except (OSError, http.client.HTTPException, Refused):
                continue

            logger.warning(
                "%s may be missing alerts; moving to %s",
                self.nodes[0].netloc,
                node.netloc,
            )
            self.nodes.remove(node)
            self.nodes.insert(0, node)
            return True

        return False

    def _fail_over(self, error: Exception) -> None:
        now = time.monotonic()
        if now - self._last_failure > SILENCE_MAX + ROUTINE_FAILURE_MAX:
            self._first_failure = now
        self._last_failure = now

        # One failover is routine. Failures that continue need attention.
        is_lasting = now - self._first_failure > ROUTINE_FAILURE_MAX
        level = logging.WARNING if is_lasting else logging.INFO
        logger.log(
            level, "retrying after a failure of %s: %s", self.nodes[0].netloc, error
        )

        self.nodes.append(self.nodes.pop(0))
        time.sleep(PAUSE)

    def _request(
        self, method: str, path: str, body: object, headers: Mapping[str, str]
    ) -> tuple[Any, str]:
        """Like `_call`, but makes only one attempt."""
        request = self._prepare(method, f"/api/v1/{path}", body, headers)
        response, content = self._connections.exchange(request)
        self._check(response, content)
        return json.loads(content), response.getheader("ETag", "")

    def _probe(self, node: urllib.parse.SplitResult, path: str) -> None:
        request = self._prepare("GET", path, None, {})
        request = request._replace(node=node, timeout=PROBE_TIMEOUT)
        self._check(*self._connections.exchange(request))

    def _open_stream(self, path: str, cursor: str) -> http.client.HTTPResponse:
        headers = {"Last-Event-ID": cursor}
        request = self._prepare("GET", f"/api/v1/{path}", None, headers)
        response = self._connections.open_stream(request)

        content = b""
        if response.status >= 300:
            with response:
                content = response.read()
        self._check(response, content)
        return response

    def _prepare(
        self, method: str, path: str, body: object, headers: Mapping[str, str]
    ) -> Request:
        """Returns a request to the current node."""
        headers = {
            **headers,
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/json",
        }
        content = None if body is None else json.dumps(body).encode()
        return Request(
            self.nodes[0], self.tls, SILENCE_MAX, method, path, content, headers
        )

    def _check(self, response: http.client.HTTPResponse, content: bytes) -> None:
        """Raises the error that a response reports, if any."""
        if response.status < 300:
            self._last_failure = float("-inf")
            return

        text = content.decode(errors="replace")
        if response.status == 429 or response.status >= 500:
            raise ConnectionError(f"HTTP {response.status}: {text}")
        if "json" in response.getheader("Content-Type", ""):
            raise Refused(response.status, json.loads(text))

        # A reverse proxy does not respond with a problem document.
        problem = Problem(
            type="about:blank",
            title=response.reason,
            status=response.status,
            detail=text,
        )
        raise Refused(response.status, problem)


def _parse_address(address: str) -> urllib.parse.SplitResult:
    """Parses the URL of a node. A mistake would otherwise look like an outage, and be retried for ever."""
    try:
        url = urllib.parse.urlsplit(address)
        has_host = url.hostname and url.port != 0 and not set(url.netloc) & set(" ,@")
        if has_host and url.scheme in ("http", "https") and url.path in ("", "/"):
            return url
    except ValueError:
        pass

    raise ValueError(
        f'invalid address {address!r}: addresses must be a list of URLs, such as ["http://127.0.0.1:4101"]'
    )


def _store_of(cursor: str) -> str:
    """Returns the ID of the store that has issued `cursor`. Each node has its own."""
    return cursor.partition(".")[0]


def _quote(segment: str) -> str:
    return urllib.parse.quote(segment, safe="")


def _encode(query: Mapping[str, object]) -> str:
    """Encodes a query string. The API spells booleans in lower case."""
    return urllib.parse.urlencode(
        {key: json.dumps(v) if isinstance(v, bool) else v for key, v in query.items()}
    )
