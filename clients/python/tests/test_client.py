"""What the client sends to a node, which is scripted here. The process tests in chaos-tests/ use real ones."""

import hashlib
import http.server
import json
import pathlib
import tempfile
import threading
import unittest
from unittest import mock

from vatra import Mirror, Refused, Site


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def setup(self):
        super().setup()
        self.server.connections += 1

    def do_GET(self):
        node = self.server
        if "stream" in self.path:
            node.streams.append((self.path, self.headers["Last-Event-ID"]))
            events = node.scripts.pop(0) if node.scripts else node.events
            self.reply(200, "".join(json.dumps(it) + "\n" for it in events))
        elif "on-call" in self.path:
            status, items = node.on_call.pop(0)
            self.reply(status, json.dumps({"items": items}))
        else:
            self.reply(200, "{}")

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.on_acknowledge(body["cursor"])
        self.server.conflicts -= 1
        self.reply(409 if self.server.conflicts >= 0 else 200, "{}")

    def reply(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", len(text))
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(text.encode())
        self.close_connection |= self.server.closes_silently

    def log_message(self, *_):
        pass


def put(key, record="alert"):
    data = {"record": record, "id": key}
    kind = f"vatra.{record}.created"
    return {"type": kind, "subject": key, "cursor": key, "data": data}


def checkpoint(cursor, caught_up=True, seconds=0):
    time = f"2026-01-01T00:{seconds // 60:02}:{seconds % 60:02}.000Z"
    data = {"caught_up": caught_up}
    return {"type": "vatra.checkpoint", "cursor": cursor, "time": time, "data": data}


def at_node(store, *events):
    return [{**it, "cursor": f"{store}.{it['cursor']}"} for it in events]


def on_shift(person, until):
    people = [{"contact": person, "until": f"2026-01-01T{until}.000Z"}]
    return [{"member": "UA", "people": people}]


class ClientTest(unittest.TestCase):
    def setUp(self):
        self.acknowledged = []
        self.node = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.node.connections, self.node.streams = 0, []
        self.node.closes_silently = False
        self.node.scripts, self.node.conflicts = [], 0
        self.node.on_acknowledge = self.acknowledged.append
        threading.Thread(target=self.node.serve_forever, args=[0.01]).start()
        self.addCleanup(self.node.server_close)
        self.addCleanup(self.node.shutdown)

        self.site = Site([f"http://127.0.0.1:{self.node.server_port}"], "token")
        self.addCleanup(self.site.close)
        self.site._fail_over = lambda error: self.fail(error)

        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = pathlib.Path(directory.name, "mirror")

        # No interval passes, however slow the machine is.
        clock = mock.patch("time.monotonic", return_value=1000)
        clock.start()
        self.addCleanup(clock.stop)

    def test_requests_share_a_connection_and_its_loss_is_no_failure(self):
        for _ in range(3):
            self.site.get("a")
        self.assertEqual(self.node.connections, 1)

        self.node.closes_silently = True
        for _ in range(3):
            self.site.get("a")
        self.assertEqual(self.node.connections, 3)

    def test_follow_yields_checkpoints_on_request(self):
        self.node.events = [checkpoint("1"), put("a")]
        self.assertEqual(next(self.site.follow("siem"))["cursor"], "a")
        events = self.site.follow("siem", checkpoints=True)
        self.assertEqual(next(events)["cursor"], "1")
        self.assertEqual(self.acknowledged, [])

    def test_follow_combines_acknowledgements_and_omits_the_unprocessed_event(self):
        self.node.events = [*map(put, "abc"), checkpoint("1"), *map(put, "def")]
        for event in self.site.follow("siem", acknowledge=True):
            if event["subject"] == "f":
                break
        self.assertEqual(self.acknowledged, ["a", "1", "e"])

    def test_named_mirror_saves_before_it_acknowledges_and_resets_until_complete(self):
        def mirror(**options):
            return Mirror(self.site, self.path, name="siem", **options)

        def crash_at_c(alert):
            if alert["id"] == "c":
                raise KeyboardInterrupt

        saved = {}
        self.node.on_acknowledge = lambda it: saved.update({it: set(mirror().alerts)})
        first = [put("a"), put("b"), checkpoint("1", False)]
        self.node.events = at_node("x", *first, put("c"), checkpoint("2"))
        self.assertRaises(KeyboardInterrupt, mirror(on_update=crash_at_c).run)
        self.assertEqual(saved, {"x.a": {"a"}, "x.1": {"a", "b"}})

        stale = mirror()
        mirror().catch_up()
        mirror().catch_up()
        stale.catch_up()
        resets = ["reset=true" in path for path, _ in self.node.streams]
        self.assertEqual(resets, [True, True, False, True])

    def test_first_load_continues_on_its_node_and_restarts_on_another(self):
        self.site._fail_over = lambda error: None
        self.node.scripts = [
            at_node("x", put("a")),
            at_node("x", put("b")),
            at_node("y", checkpoint("1")),
            at_node("y", put("c"), checkpoint("2")),
        ]
        Mirror(self.site, self.path, name="siem").catch_up()
        resets = ["reset=true" in path for path, _ in self.node.streams]
        self.assertEqual(resets, [True, False, False, True])

    def test_acknowledgement_is_repeated_on_new_connections_and_then_reported(self):
        self.node.events, self.node.conflicts = [put("a")], 2
        events = self.site.follow("siem")
        self.assertTrue(self.site.acknowledge("siem", next(events)))
        self.assertEqual(self.node.connections, 4)

        self.node.conflicts = 1000
        events = self.site.follow("siem")
        with self.assertLogs("vatra", "WARNING") as logs:
            for _ in range(3):
                self.assertFalse(self.site.acknowledge("siem", next(events)))
        self.assertEqual(len(logs.output), 1)

    def test_mirror_reports_that_it_waits_for_its_node(self):
        self.node.events = [checkpoint(str(it), it == 4) for it in range(5)]
        with self.assertLogs("vatra", "WARNING") as logs:
            Mirror(self.site, self.path).catch_up()
        self.assertEqual(len(logs.output), 1)

    def test_mirror_refuses_other_parameters_and_asks_for_the_upgrade_of_a_node(self):
        for key in ("name", "text", "grouped"):
            with self.assertRaisesRegex(ValueError, key):
                Mirror(self.site, self.path, {key: "true"})

        refusal = Refused(400, {"detail": 'unknown parameter "reset"'})
        self.site._open_stream = mock.Mock(side_effect=refusal)
        with self.assertRaisesRegex(Refused, "upgrade"):
            Mirror(self.site, self.path, name="siem").catch_up()

    def test_mirror_resumes_from_the_file_of_an_earlier_version_and_then_appends(self):
        selection = [{}, hashlib.sha256(b"token").hexdigest()[:16]]
        alerts = {"a": put("a")["data"]}
        old = {"selection": selection, "cursor": "a", "alerts": alerts}
        self.path.write_text(json.dumps({**old, "unconfirmed": []}))

        self.node.events = [checkpoint("1")]
        Mirror(self.site, self.path).catch_up()
        converted = self.path.read_bytes()
        inode = self.path.stat().st_ino

        self.node.events = [put("b"), checkpoint("2")]
        Mirror(self.site, self.path).catch_up()
        self.assertEqual([cursor for _, cursor in self.node.streams], ["a", "1"])
        self.assertEqual(set(Mirror(self.site, self.path).alerts), {"a", "b"})
        self.assertTrue(self.path.read_bytes().startswith(converted))
        self.assertEqual(self.path.stat().st_ino, inode)

    def test_on_call_is_read_at_the_first_checkpoint_of_a_shift_and_every_minute(self):
        day, night = on_shift("day", "00:00:07"), on_shift("night", "12:00:00")
        self.node.on_call = [(200, day), (200, night), (200, [])]
        self.node.events = [checkpoint(str(it), it == 75, it) for it in range(0, 80, 5)]

        times = []
        mirror = Mirror(
            self.site,
            self.path,
            {"record": "contact"},
            on_call_update=lambda _: times.append(mirror.on_call_at[14:19]),
        )
        mirror.catch_up()
        self.assertEqual(times, ["00:00", "00:10", "01:10"])
        self.assertIn("record=contact", self.node.streams[0][0])

    def test_erased_contact_leaves_the_on_call_list_although_the_refresh_fails(self):
        erasure = {**put("erased"), "data": {"shown": False}}
        self.node.on_call = [(200, on_shift("erased", "12:00:00")), (503, [])]
        first = [put("erased", "contact"), checkpoint("1", False)]
        self.node.events = [*first, erasure, checkpoint("2")]

        mirror = Mirror(self.site, self.path, {"record": "contact"})
        with self.assertLogs("vatra", "WARNING"):
            mirror.catch_up()
        self.assertEqual((mirror.contacts, mirror.on_call), ({}, []))
        self.assertNotIn("people", self.path.read_text())
