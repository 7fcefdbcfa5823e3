"""Single-file Vatra client with no dependencies. Copy it into your project.

    site = Site(["http://127.0.0.1:4101"], token)
    site.publish("ticket-4711", {"kind": "outage", "title": "Substation tripped", "severity": "severe",
                                 "sectors": ["energy"], "tlp": "green"})
    for event in site.follow("siem", {"min_severity": "severe"}):
        ship(event)
        site.acknowledge("siem", event)
"""

import http.client
import json
import time
import urllib.parse

SILENCE_MAX = 15  # Socket timeout in seconds. A stream sends a checkpoint every 5 seconds.
PAUSE = 0.25  # Delay in seconds before trying the next node.
UNAVAILABLE = (OSError, http.client.HTTPException)


class Refused(Exception):
    """The node rejected the request; retrying will not help. `problem` has `detail`, and often `field` and `remedy`."""

    def __init__(self, status, problem):
        super().__init__(f"HTTP {status}: {problem.get('detail')}")
        self.status, self.problem = status, problem


class Site:
    """Client for the nodes of one site, which must all accept `token`. `tls` is an ssl.SSLContext. Not thread-safe."""

    def __init__(self, addresses, token, tls=None):
        self.nodes, self.token, self.tls = [urllib.parse.urlsplit(address) for address in addresses], token, tls

    def publish(self, key, alert, seconds=60):
        """Publishes an alert and returns its receipt once it is durable. Reusing `key` never creates a duplicate."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                with self._send("POST", "alerts", alert, {"Idempotency-Key": key}) as response:
                    return json.load(response)
            except UNAVAILABLE:
                if time.monotonic() > deadline:
                    raise
                self._fail_over()

    def follow(self, name, parameters=None):
        """Yields a subscription's events indefinitely, at least once each and in order for each record."""
        path, cursor = "stream.ndjson?" + urllib.parse.urlencode({"name": name, **(parameters or {})}), ""
        while True:
            try:
                with self._send("GET", path, None, {"Last-Event-ID": cursor}) as stream:
                    # Discard a truncated line. The event is sent again in full after reconnecting.
                    while (line := stream.readline()).endswith(b"\n"):
                        event = json.loads(line)
                        cursor = event["cursor"]
                        if "subject" in event:
                            yield event
            except UNAVAILABLE:
                pass
            self._fail_over()

    def acknowledge(self, name, event):
        """Acknowledges this event and all earlier ones. Returns False if that failed; they may then be redelivered."""
        try:
            self._send("POST", f"subscriptions/{name}/acknowledge", {"cursor": event["cursor"]}, {}).close()
            return True
        except UNAVAILABLE:
            return False
        except Refused as error:
            if error.status != 409:
                raise
            return False

    def _fail_over(self):
        self.nodes.append(self.nodes.pop(0))
        time.sleep(PAUSE)

    def _send(self, method, path, body, headers):
        node = self.nodes[0]
        if node.scheme == "https":
            connection = http.client.HTTPSConnection(node.netloc, timeout=SILENCE_MAX, context=self.tls)
        else:
            connection = http.client.HTTPConnection(node.netloc, timeout=SILENCE_MAX)
        headers |= {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json", "Connection": "close"}
        connection.request(method, f"/api/v1/{path}", None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        if response.status < 300:
            return response
        with response:
            if response.status == 429 or response.status >= 500:
                raise ConnectionError(f"HTTP {response.status}: {response.read().decode()}")
            raise Refused(response.status, json.load(response))
