"""Measures what a large incident costs a desk that has it open in several consoles.

Usage: large_incident.py BASE_PORT CHROMIUM CHROMEDRIVER BINARY...

Thirteen members work on an incident with 5,000 indicators for three days. Prints one column for each binary.
"""

import contextlib
import http.client
import http.server
import itertools
import json
import os
import random
import socket
import socketserver
import statistics
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

from desk import Desk
from driver import Lab, wait_until

MEMBERS = "UA LT CA DE DK EE FR GB IT NL PL SE US".split()
INDICATORS = 5_000
HOURS = 72
PARTITION_HOURS = 12
COMMENTS_PER_DAY = 130
CONSOLES = 4
WEBHOOKS = 4
SUBSCRIBERS = 4
ROUNDS = 3
# Time without a large response after which a change has had all its effects.
QUIET_SECONDS = 2
SECONDS_MAX = 300


def in_background(function):
    threading.Thread(target=function, daemon=True).start()


def listen(handler):
    """Serves `handler` on a free port, and returns its URL."""
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler)
    server.daemon_threads = True
    in_background(server.serve_forever)
    return f"http://127.0.0.1:{server.server_address[1]}"


class Traffic:
    """Counts the bytes that a node sends to its consoles, and notes when it last sent anything large to anybody."""

    def __init__(self):
        self.console_bytes = 0
        self.busy_at = 0
        self.lock = threading.Lock()

    def note(self, size, is_for_console=False):
        with self.lock:
            self.console_bytes += size * is_for_console
            # A console polls the status every five seconds.
            if size > 20_000:
                self.busy_at = time.monotonic()

    def wait_until_quiet(self):
        self.busy_at = time.monotonic()
        wait_until(
            "silence",
            lambda: time.monotonic() - self.busy_at > QUIET_SECONDS,
            SECONDS_MAX,
        )

    def relay_to(self, node):
        """Returns the URL of a relay to the API of `node`."""
        traffic = self

        def copy(source, target, is_response):
            with contextlib.suppress(OSError):
                while data := source.recv(1 << 20):
                    if is_response:
                        traffic.note(len(data), is_for_console=True)
                    target.sendall(data)
                target.shutdown(socket.SHUT_WR)

        class Relay(socketserver.BaseRequestHandler):
            def handle(self):
                with socket.create_connection(("127.0.0.1", node.api_port)) as api:
                    in_background(lambda: copy(self.request, api, False))
                    copy(api, self.request, True)

        return listen(Relay)

    def add_receivers(self, node):
        traffic = self

        class Webhook(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                traffic.note(len(self.rfile.read(int(self.headers["Content-Length"]))))
                self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

        def subscribe():
            headers = {"Authorization": f"Bearer {node.token}"}
            url = f"{node.url}/api/v1/stream.ndjson?from=now"
            with contextlib.suppress(OSError, http.client.HTTPException):
                request = urllib.request.Request(url, headers=headers)
                for line in urllib.request.urlopen(request):
                    traffic.note(len(line))

        for number in range(WEBHOOKS):
            options = ["--url", listen(Webhook), "--allow-private", "--whole"]
            node.cli("sink", "add", "webhook", f"hook-{number}", *options)
        for _ in range(SUBSCRIBERS):
            in_background(subscribe)


class Incident:
    def __init__(self, owner):
        self.owner = owner
        self.random = random.Random(1)
        self.numbers = itertools.count()

        fields = {"body": self.text(3_000), "indicators": self.indicators(INDICATORS)}
        self.id = owner.publish("Wiper in the grid", kind="incident", **fields)
        self.path = f"/alerts/{self.id}"

    def text(self, length):
        return "".join(self.random.choices("abcdefghijklmnop  ", k=length)).strip()

    def indicators(self, count):
        def value(number):
            name = f"{self.random.randbytes(4).hex()}-{number}.example"
            return name if number % 2 else self.random.randbytes(32).hex()

        return [{"value": value(it)} for it in itertools.islice(self.numbers, count)]

    def comment(self, node):
        """Adds a comment, and returns a word by which to find it."""
        word = f"finding{next(self.numbers)}x"
        node.call("POST", f"{self.path}/comments", {"text": f"{word} {self.text(300)}"})
        return word

    def update(self):
        """Adds nine indicators and a timeline entry, and returns a word by which to find that."""
        word = f"step{next(self.numbers)}x"
        entry = {"at": "2026-01-05T03:00:00Z", "text": f"{word} {self.text(200)}"}
        patch = {"timeline": [entry], "indicators": {"add": self.indicators(9)}}
        self.owner.call("PATCH", self.path, patch)
        return word

    def work(self, nodes, hours):
        """Writes an update each hour, and comments in between. Returns the word of the last comment."""
        authors = itertools.cycle(nodes)
        for _ in range(hours):
            self.update()
            for _ in range(round(COMMENTS_PER_DAY / 24)):
                self.comment(next(authors))

        wait_for_replication(nodes)
        return self.comment(self.owner)


def wait_for_replication(nodes):
    wait_until(
        "equal digests",
        lambda: len({node.get("/status")["digest"] for node in nodes}) == 1,
        SECONDS_MAX,
        interval=0.3,
    )


def cpu_seconds(node):
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")")[-1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(binary, stack):
    """Returns the figures of `binary` by their names."""
    os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
    lab = stack.enter_context(Lab(binary, int(base_port)))
    lab.create(dict.fromkeys(MEMBERS, 1))
    nodes = list(lab.nodes.values())
    for node in nodes:
        node.start()

    owner, watched, *rest = nodes
    incident = Incident(owner)
    wait_for_replication(nodes)
    incident.work(nodes, HOURS)
    wait_for_replication(nodes)

    traffic = Traffic()
    url = traffic.relay_to(watched)
    desks = [Desk(browser, url, watched.token) for _ in range(CONSOLES)]
    for desk in desks:
        stack.callback(desk.browser.quit)
        desk.sign_in()
        desk.go(f"#/alert/{incident.id}")
        desk.find(".history li")

    def cost(change):
        """Returns the kilobytes to each console and the CPU seconds of the node, until every console shows `change`."""
        traffic.wait_until_quiet()
        bytes_before, cpu_before = traffic.console_bytes, cpu_seconds(watched)

        shows = f"return document.body.textContent.includes({json.dumps(change())})"
        for desk in desks:
            wait_until("the change", lambda d=desk: d.run(shows), SECONDS_MAX, 0.3)
        traffic.wait_until_quiet()

        kilobytes = (traffic.console_bytes - bytes_before) / CONSOLES / 1e3
        return kilobytes, cpu_seconds(watched) - cpu_before

    def heal_cost():
        others = [member for member in MEMBERS if member != "LT"]
        cut = {"members": others, "seconds": 3600, "reason": "Benchmark"}
        watched.call("POST", "/links/cut", cut)
        word = incident.work([owner, *rest], PARTITION_HOURS)
        return cost(lambda: watched.call("POST", "/links/heal") and word)

    comments = [cost(lambda: incident.comment(owner)) for _ in range(ROUNDS)]
    updates = [cost(incident.update) for _ in range(ROUNDS)]
    traffic.add_receivers(watched)
    heals = [heal_cost() for _ in range(ROUNDS)]

    return {
        "a comment: kB to each console": statistics.median(it[0] for it in comments),
        "a comment: CPU s of the node": statistics.median(it[1] for it in comments),
        "an update: kB to each console": statistics.median(it[0] for it in updates),
        # Heals differ twofold, with the order in which the changes arrive.
        "a heal: CPU s of the node": statistics.mean(it[1] for it in heals),
    }


base_port, *browser = sys.argv[1:4]
binaries = [Path(binary).resolve() for binary in sys.argv[4:]]

columns = []
for binary in binaries:
    print(f"column {len(columns) + 1}: {binary}", flush=True)
    with contextlib.ExitStack() as stack:
        columns.append(measure(binary, stack))

for name in columns[0]:
    print(f"{name:32}", *(f"{column[name]:10,.2f}" for column in columns))
