"""Connections to the nodes of a site: one TLS context, and one connection that stays open between requests."""

from __future__ import annotations

import http.client
import os
import ssl
import time
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import SplitResult

# Time in seconds after which an idle connection is not reused. A firewall may have dropped it without notice.
IDLE_MAX = 30


class Request(NamedTuple):
    node: SplitResult
    # None trusts the system's certificate authorities.
    tls: ssl.SSLContext | None
    timeout: float
    method: str
    path: str
    body: bytes | None
    headers: Mapping[str, str]


class _Idle(NamedTuple):
    connection: http.client.HTTPConnection
    # What a request must have in common with the last one to use its connection.
    key: object
    since: float


class Connections:
    """Sends requests, and keeps the connection of the last one for the next."""

    def __init__(self) -> None:
        self._system_tls: ssl.SSLContext | None = None
        # A request takes its connection out of this list, so that no other request can use it meanwhile.
        self._idle: list[_Idle] = []

    def __del__(self) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connection. The next request opens another."""
        while idle := self._take():
            idle.connection.close()

    def exchange(self, request: Request) -> tuple[http.client.HTTPResponse, bytes]:
        """Returns the response to `request`, and its body."""
        # A forked process must not share the connection of its parent.
        key = (request.node, request.tls, request.timeout, os.getpid())

        idle = self._take()
        if idle and idle.key == key and time.monotonic() - idle.since < IDLE_MAX:
            try:
                return self._exchange_on(idle.connection, request, key)
            except (ConnectionError, ssl.SSLError):
                # Servers and proxies close idle connections, so this is no failure of the node.
                pass
        elif idle:
            idle.connection.close()

        return self._exchange_on(self._connect(request), request, key)

    def open_stream(self, request: Request) -> http.client.HTTPResponse:
        """Returns an unread response on a connection of its own, which closes with it."""
        connection = self._connect(request)
        headers = {**request.headers, "Connection": "close"}
        try:
            connection.request(request.method, request.path, request.body, headers)
            return connection.getresponse()
        except BaseException:
            connection.close()
            raise

    def _exchange_on(
        self, connection: http.client.HTTPConnection, request: Request, key: object
    ) -> tuple[http.client.HTTPResponse, bytes]:
        try:
            connection.request(
                request.method, request.path, request.body, request.headers
            )
            response = connection.getresponse()
            body = response.read()
        except BaseException:
            connection.close()
            raise

        # After an error, a load balancer should be able to choose another node.
        if response.status < 300:
            self._idle.append(_Idle(connection, key, time.monotonic()))
        else:
            connection.close()
        return response, body

    def _take(self) -> _Idle | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _connect(self, request: Request) -> http.client.HTTPConnection:
        address, timeout = request.node.netloc, request.timeout
        if request.node.scheme != "https":
            return http.client.HTTPConnection(address, timeout=timeout)

        # Loading the system's certificates takes far longer than a request.
        if request.tls is None and self._system_tls is None:
            self._system_tls = ssl.create_default_context()
        context = request.tls or self._system_tls
        return http.client.HTTPSConnection(address, timeout=timeout, context=context)
