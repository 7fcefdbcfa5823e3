"""A subscriber that follows the manual's rules without a client library, except for one mistake of your choice.

Usage: subscriber.py MISTAKE, where MISTAKE is one of MISTAKES. It keeps its copy in $VATRA_STATE_DIR/copy.json.
"""

from __future__ import annotations

import http.client
import json
import os
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

MISTAKES = {
    "none",
    "never-acknowledges",
    "ignores-left",
    "inserts-repeats",
    "acknowledges-first",
    "ignores-retractions",
    "skips-older-times",
    "never-fails-over",
    "keeps-older-state",
    "ignores-resets",
}
SILENCE_SECONDS = 10
BATCH_EVENTS = 25
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))

Json = dict[str, Any]


class Subscriber:
    def __init__(self, mistake: str) -> None:
        self.mistake = mistake
        self.name = os.environ["VATRA_SUBSCRIPTION"]
        self.nodes = os.environ["VATRA_API"].split(",")
        if mistake == "never-fails-over":
            del self.nodes[1:]

        self.path = Path(os.environ["VATRA_STATE_DIR"], "copy.json")
        self.rows: list[Json] = []
        if self.path.exists():
            self.rows = json.loads(self.path.read_text())

        self.cursor = ""
        self.unconfirmed: set[str] = set()
        self.event_ids: set[str] = set()
        # For each alert, the changes and the latest time of its events.
        self.changes: dict[str, set[str]] = {}
        self.times: dict[str, str] = {}

    def run(self) -> None:
        while True:
            try:
                self.follow()
            except (OSError, http.client.HTTPException) as error:
                print(f"{self.nodes[0]}: {error}", flush=True)
            self.nodes.append(self.nodes.pop(0))
            time.sleep(0.25)

    def follow(self) -> None:
        with self.request(f"stream.ndjson?name={self.name}&from=start") as stream:
            count, is_live = 0, False
            while (line := stream.readline()).endswith(b"\n"):
                event = json.loads(line)

                # A backlog is acknowledged in batches, which keeps the replays short.
                is_live = is_live or event["data"].get("caught_up", False)
                if is_live and self.mistake == "acknowledges-first":
                    self.acknowledge(event)

                self.apply(event)
                self.save()
                self.cursor = event["cursor"]

                count += 1
                is_due = count % BATCH_EVENTS == 0 or "subject" not in event
                if is_due and self.mistake != "never-acknowledges":
                    self.acknowledge(event)

    def apply(self, event: Json) -> None:
        if "subject" in event:
            self.unconfirmed.discard(event["subject"])
            if not self.skips(event):
                self.update(event)
        elif event["type"] == "vatra.reset" and self.mistake != "ignores-resets":
            self.event_ids.clear()
            self.unconfirmed = {row["id"] for row in self.rows}
        elif event["data"].get("caught_up"):
            self.rows = [row for row in self.rows if row["id"] not in self.unconfirmed]
            self.unconfirmed.clear()

    def skips(self, event: Json) -> bool:
        if event["id"] in self.event_ids and self.mistake != "inserts-repeats":
            return True
        self.event_ids.add(event["id"])

        alert, kind = event["subject"], event["type"].rsplit(".", 1)[1]
        if kind == "left":
            return self.mistake == "ignores-left"
        if kind == "retracted":
            self.changes.pop(alert, None)
            self.times.pop(alert, None)
            return self.mistake == "ignores-retractions"

        change = event["id"].split(".")[0]
        changes = self.changes.setdefault(alert, set())
        if self.mistake == "keeps-older-state" and change in changes:
            return True
        changes.add(change)

        latest = self.times.get(alert, "")
        self.times[alert] = max(latest, event["time"])
        return self.mistake == "skips-older-times" and event["time"] < latest

    def update(self, event: Json) -> None:
        is_insert = event["type"] == "vatra.alert.created"
        if not (is_insert and self.mistake == "inserts-repeats"):
            self.rows = [row for row in self.rows if row["id"] != event["subject"]]

        data = event["data"]
        if not event["type"].endswith(".left") and data.get("shown", True):
            self.rows.append({name: data[name] for name in ("id", "title", "severity")})

    def save(self) -> None:
        partial = self.path.with_suffix(".part")
        partial.write_text(json.dumps(self.rows))
        partial.replace(self.path)

    def acknowledge(self, event: Json) -> None:
        body = json.dumps({"cursor": event["cursor"]}).encode()
        self.request(f"subscriptions/{self.name}/acknowledge", body).close()

    def request(self, path: str, body: bytes | None = None) -> http.client.HTTPResponse:
        headers = {
            "Authorization": f"Bearer {os.environ['VATRA_TOKEN']}",
            "Content-Type": "application/json",
        }
        if self.cursor:
            headers["Last-Event-ID"] = self.cursor

        request = urllib.request.Request(
            f"{self.nodes[0]}/api/v1/{path}", body, headers
        )
        response: http.client.HTTPResponse = DIRECT.open(
            request, timeout=SILENCE_SECONDS
        )
        return response


if __name__ == "__main__":
    if sys.argv[1] not in MISTAKES:
        sys.exit(__doc__)
    Subscriber(sys.argv[1]).run()
