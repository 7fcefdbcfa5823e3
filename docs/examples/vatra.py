"""A client of a Vatra site, in one file and without dependencies. Copy it.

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

SILENCE_MAX = 15  # seconds; a stream has a checkpoint every 5
PAUSE = 0.25
UNAVAILABLE = (OSError, http.client.HTTPException)


class Refused(Exception):
    """The node would refuse the same call again. `problem` has `detail`, and often `field` and `remedy`."""

    def __init__(self, status, problem):
        super().__init__(f"HTTP {status}: {problem.get('detail')}")
        self.status, self.problem = status, problem


class Site:
    """The nodes of one site, which all know the token. `tls` is an ssl.SSLContext. One thread uses it at a time."""

    def __init__(self, addresses, token, tls=None):
        self.nodes, self.token, self.tls = [urllib.parse.urlsplit(address) for address in addresses], token, tls

    def publish(self, key, alert, seconds=60):
        """Gives the receipt once the alert is on a node's disk. The same key never makes a second alert."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                with self._send("POST", "alerts", alert, {"Idempotency-Key": key}) as answer:
                    return json.load(answer)
            except UNAVAILABLE:
                if time.monotonic() > deadline:
                    raise
                self._turn_to_next_node()

    def follow(self, name, parameters=None):
        """Yields the events of a subscription for ever: each at least once, and in order for each record."""
        path, cursor = "stream.ndjson?" + urllib.parse.urlencode({"name": name, **(parameters or {})}), ""
        while True:
            try:
                with self._send("GET", path, None, {"Last-Event-ID": cursor}) as stream:
                    # An event that broke off comes again, whole.
                    while (line := stream.readline()).endswith(b"\n"):
                        event = json.loads(line)
                        cursor = event["cursor"]
                        if "subject" in event:
                            yield event
            except UNAVAILABLE:
                pass
            self._turn_to_next_node()

    def acknowledge(self, name, event):
        """This event and all before it are dealt with. False if that was not noted: they may come again."""
        try:
            self._send("POST", f"subscriptions/{name}/acknowledge", {"cursor": event["cursor"]}, {}).close()
            return True
        except UNAVAILABLE:
            return False
        except Refused as refusal:
            if refusal.status != 409:
                raise
            return False

    def _turn_to_next_node(self):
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
        answer = connection.getresponse()
        if answer.status < 300:
            return answer
        with answer:
            if answer.status == 429 or answer.status >= 500:
                raise ConnectionError(f"HTTP {answer.status}: {answer.read().decode()}")
            raise Refused(answer.status, json.load(answer))
