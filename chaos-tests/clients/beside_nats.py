"""Benchmarks Vatra against NATS JetStream in alternating runs, with the same alerts, client and host.

Each system has three sites. For latency, one client publishes sequentially at the first site and waits for each
acknowledgement, while another subscribes at the second. NATS runs with `sync_interval: always`, the only setting under which
acknowledged messages survive a power loss. Its sites are leaf nodes, each with its own stream, which the others source.

For throughput, all three sites import in bulk concurrently until each stores every alert. Here NATS runs with its default
setting, which acknowledges without an fsync. Vatra has no such setting.

For fan-out, many clients subscribe at the publishing site, each on its own connection. Those of NATS are JetStream push
consumers without acknowledgements, or core subscriptions, which cannot resume.
"""

import argparse
import atexit
import concurrent.futures
import functools
import http.client
import json
import pathlib
import resource
import selectors
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time

SITES = ["UA", "LT", "PL"]
PER_SECOND = 50
WARM_UP = 100
FAN_OUT_ALERTS = 300
WAIT_SECONDS = 30
# Alerts per bulk request, and the number that a NATS client sends before it waits for acknowledgements.
BULK_REQUEST = 5_000
NATS_WINDOW = 500


def alert(number, severity="severe", **fields):
    """Returns an alert of about 700 bytes of JSON. The text varies with `number`."""
    words = " ".join(f"{word}-{number * 7919 % (word + 97)}" for word in range(120))
    return json.dumps(
        {
            "title": title(number),
            "severity": severity,
            "kind": "outage",
            "sectors": ["energy"],
            "tlp": "green",
            "body": words[:540],
        }
        | fields
    ).encode()


def title(number):
    return f"Abnormal traffic at substation {number}"


@functools.lru_cache(maxsize=8)
def alert_batches(numbers, size, **fields):
    """Returns JSON alerts for a bulk import in batches of `size`. One alert in a hundred is severe."""
    texts = [
        alert(number, "minor" if number % 100 else "severe", **fields)
        for number in numbers
    ]
    return [texts[first : first + size] for first in range(0, len(texts), size)]


def free_ports(count):
    """Returns the first of `count` consecutive free ports."""
    for first in range(21_000, 60_000, 100):
        probes = [socket.socket() for _ in range(count)]
        try:
            for port, probe in enumerate(probes, first):
                probe.bind(("127.0.0.1", port))
            return first
        except OSError:
            continue
        finally:
            for probe in probes:
                probe.close()

    raise SystemExit("no free port range found")


def until(description, condition, seconds=WAIT_SECONDS, interval=0.02):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out after {seconds} s waiting for: {description}")
        time.sleep(interval)


def run(*command):
    process = subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    atexit.register(kill, process)
    return process


def kill(process):
    process.kill()
    process.wait()


def cpu_seconds(process):
    # Linux encodes the CPU clock of a process in this way. It is more precise than the ticks in /proc.
    return time.clock_gettime(~process.pid << 3 | 2)


def peak_bytes(process):
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def connect(port):
    connection = socket.create_connection(("127.0.0.1", port), WAIT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection, connection.makefile("rb")


class HttpClient:
    """Minimal HTTP client. Python's standard client spends more time on a response than the node does."""

    def __init__(self, port, token):
        self.socket, self.lines = connect(port)
        self.fixed = f"Host: node\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n"

    def send(self, method, path, body=b""):
        head = f"{method} {path} HTTP/1.1\r\n{self.fixed}Content-Length: {len(body)}\r\n\r\n"
        self.socket.sendall(head.encode() + body)
        status = self.lines.readline().split()[1]
        length = 0

        while (line := self.lines.readline()) != b"\r\n":
            if line.lower().startswith(b"content-length:"):
                length = int(line.split()[1])

        return status, length

    def request(self, method, path, body=b""):
        status, length = self.send(method, path, body)
        response = json.loads(self.lines.read(length))
        if status not in (b"200", b"201"):
            raise SystemExit(f"the node returned {status}: {response}")
        return response


class Vatra:
    def __init__(self, binary, home, sites=SITES):
        self.binary = binary
        self.sites = sites
        self.port = free_ports(2 * len(sites))
        subprocess.run(
            [
                binary,
                "lab",
                "new",
                "--members",
                ",".join(sites),
                "--dir",
                f"{home}/lab",
                "--base-port",
                str(self.port),
            ],
            check=True,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

        self.nodes = [f"{home}/lab/{site.lower()}-1" for site in sites]
        self.processes = [self.start(index) for index in range(len(sites))]
        self.clients = [self.connect(index) for index in range(len(sites))]

    def start(self, index):
        return run(self.binary, "node", "run", "--dir", self.nodes[index])

    def token(self, index):
        return pathlib.Path(self.nodes[index], "admin.token").read_text().strip()

    def connect(self, index):
        client = None

        def is_up():
            nonlocal client
            try:
                client = client or HttpClient(
                    self.port + 2 * index + 1, self.token(index)
                )
            except OSError:
                return False

            members = client.request("GET", "/api/v1/status")["members"]

            # A large mesh does not link every pair of nodes.
            accepted = (
                ["linked"] if len(self.sites) <= len(SITES) else ["linked", "relayed"]
            )

            states = [member["reachability"] for member in members]
            return sum(state in accepted for state in states) == len(self.sites) - 1

        until("all nodes are linked", is_up)
        return client

    def publish(self, text):
        self.clients[0].request("POST", "/api/v1/alerts", text)

    def finish_deferred_work(self):
        """Makes every site bring its search index up to date."""
        for client in self.clients:
            client.request("GET", "/api/v1/alerts?text=absent&limit=1")

    def prepare_bulk(self, index, numbers, **fields):
        """Returns a function that imports the given alerts at site `index`."""
        bodies = [
            b"\n".join(group)
            for group in alert_batches(numbers, BULK_REQUEST, **fields)
        ]
        headers = {
            "Authorization": f"Bearer {self.token(index)}",
            "Content-Type": "application/x-ndjson",
        }

        def send():
            connection = http.client.HTTPConnection(
                "127.0.0.1", self.port + 2 * index + 1, timeout=WAIT_SECONDS
            )
            for body in bodies:
                connection.request("POST", "/api/v1/alerts/bulk", body, headers)
                connection.getresponse().read()

        return send

    def stored_count(self, index):
        return HttpClient(self.port + 2 * index + 1, self.token(index)).request(
            "GET", "/api/v1/status"
        )["alerts"]

    def subscribe(self, number):
        """Returns a socket that receives the alerts of the first site."""
        client = HttpClient(self.port + 1, self.token(0))
        status, _ = client.send("GET", "/api/v1/stream.ndjson")
        if status != b"200":
            raise SystemExit(f"the node refused subscriber {number} with {status}")
        return client.socket

    def follow(self, arrived):
        client = self.connect(1)
        client.send("GET", "/api/v1/stream?from=now")

        def read():
            for line in client.lines:
                if line.startswith(b"data:"):
                    at = time.perf_counter()
                    arrived.setdefault(
                        json.loads(line[5:]).get("data", {}).get("title"), at
                    )

        threading.Thread(target=read, daemon=True).start()


class NatsClient:
    """Minimal NATS protocol client."""

    def __init__(self, port):
        self.socket, self.lines = connect(port)

        # Leaf nodes forward subjects, so each client needs a unique reply subject.
        self.inbox = b"answers.%d" % time.monotonic_ns()
        self.socket.sendall(
            b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\nSUB %s 1\r\n'
            % self.inbox
        )

    def send(self, subject, payload, reply_to=b""):
        head = b"PUB " + subject.encode() + b" " + reply_to
        self.socket.sendall(b"%s %d\r\n%s\r\n" % (head, len(payload), payload))

    def receive(self):
        while True:
            line = self.lines.readline()
            if line.startswith((b"MSG ", b"HMSG ")):
                sizes = line.split()
                payload = self.lines.read(int(sizes[-1]) + 2)[:-2]
                return payload[int(sizes[-2]) :] if line.startswith(b"H") else payload

            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
            elif not line or line.startswith(b"-ERR"):
                raise SystemExit(f"NATS: {line!r}")

    def request(self, subject, payload=b""):
        self.send(subject, payload, self.inbox)
        return json.loads(self.receive() or b"null")


class Nats:
    def __init__(self, binary, home, sync):
        self.port = free_ports(len(SITES) + 1)
        hub = f"127.0.0.1:{self.port + len(SITES)}"
        self.processes = []

        for index, site in enumerate(SITES):
            leaf = (
                f'listen: "{hub}"'
                if index == 0
                else f'remotes: [ {{ url: "nats://{hub}" }} ]'
            )
            config = pathlib.Path(home, f"{site}.conf")
            config.write_text(
                f'server_name: {site}\nlisten: "127.0.0.1:{self.port + index}"\nleafnodes {{ {leaf} }}\n'
                f'jetstream {{ domain: {site}, store_dir: "{home}/{site}", sync_interval: "{sync}" }}\n'
            )
            self.processes.append(run(binary, "-c", config))

        self.clients = [self.connect(index) for index in range(len(SITES))]
        for site, client in zip(SITES, self.clients):
            self.create_stream(client, {"name": "own", "subjects": [f"alerts.{site}"]})

        for client in self.clients:
            until(
                "the sites reach each other",
                lambda: all(client.request(f"$JS.{site}.API.INFO") for site in SITES),
            )

        for site, client in zip(SITES, self.clients):
            others = [other for other in SITES if other != site]
            sources = [
                {"name": "own", "external": {"api": f"$JS.{other}.API", "deliver": ""}}
                for other in others
            ]
            self.create_stream(client, {"name": "others", "sources": sources})

        self.publisher = self.clients[0]

    def connect(self, index):
        client = None

        def is_up():
            nonlocal client
            try:
                client = NatsClient(self.port + index)
                return True
            except OSError:
                return False

        until("the NATS servers are listening", is_up)
        return client

    def create_stream(self, client, stream):
        fixed = {
            "storage": "file",
            "retention": "limits",
            "discard": "old",
            "max_consumers": -1,
            "max_msgs": -1,
            "max_bytes": -1,
            "max_age": 0,
            "num_replicas": 1,
        }

        response = client.request(
            f"$JS.API.STREAM.CREATE.{stream['name']}",
            json.dumps(fixed | stream).encode(),
        )
        if "error" in response:
            raise SystemExit(f"NATS: {response['error']}")

    def publish(self, text):
        response = self.publisher.request(f"alerts.{SITES[0]}", text)
        if "error" in response:
            raise SystemExit(f"NATS: {response['error']}")

    def finish_deferred_work(self):
        pass

    def prepare_bulk(self, index, numbers):
        """Returns a function that imports the given alerts at site `index`."""
        client = NatsClient(self.port + index)
        head = b"PUB alerts.%s %s " % (SITES[index].encode(), client.inbox)
        groups = [
            (
                len(group),
                b"".join(b"%s%d\r\n%s\r\n" % (head, len(text), text) for text in group),
            )
            for group in alert_batches(numbers, NATS_WINDOW)
        ]

        def send():
            unacknowledged = 0
            for count, messages in groups:
                client.socket.sendall(messages)
                unacknowledged += count
                # Count one closing brace per acknowledgement. The next batch is sent before the previous one is acknowledged.
                while unacknowledged > NATS_WINDOW:
                    unacknowledged -= client.lines.read1(1 << 16).count(b"}")

        return send

    def stored_count(self, index):
        streams = (
            self.clients[index].request(f"$JS.API.STREAM.INFO.{name}")
            for name in ("own", "others")
        )
        return sum(stream["state"]["messages"] for stream in streams)

    def consumer(self, index, stream, subject):
        """Returns a client at site `index` that receives the new messages of `stream` on `subject`."""
        client = NatsClient(self.port + index)
        consumer = {
            "deliver_subject": subject,
            "deliver_policy": "new",
            "ack_policy": "none",
            "mem_storage": True,
        }
        payload = json.dumps({"stream_name": stream, "config": consumer}).encode()
        response = client.request(f"$JS.API.CONSUMER.CREATE.{stream}", payload)

        if "error" in response:
            raise SystemExit(f"NATS: {response['error']}")

        client.socket.sendall(f"SUB {subject} 2\r\n".encode())
        return client

    def subscribe(self, number):
        """Returns a socket that receives the alerts of the first site."""
        return self.consumer(0, "own", f"arrivals.{number}").socket

    def follow(self, arrived):
        client = self.consumer(1, "others", "arrivals")

        def read():
            while True:
                message = client.receive()
                at = time.perf_counter()
                arrived.setdefault(json.loads(message).get("title"), at)

        threading.Thread(target=read, daemon=True).start()


class CoreNats(Nats):
    def subscribe(self, number):
        client = NatsClient(self.port)
        client.socket.sendall(f"SUB alerts.{SITES[0]} 2\r\n".encode())
        client.request("$JS.API.INFO")
        return client.socket


def measure(system, alerts):
    arrived = {}
    sent = {}
    ack_latencies = []
    system.follow(arrived)

    # Generate the alerts before timing starts, so that client work is not measured.
    texts = [alert(number) for number in range(WARM_UP + alerts + 1)]
    system.publish(texts[0])
    until("the first alert arrives", lambda: title(0) in arrived)

    due = time.perf_counter()
    for number in range(1, WARM_UP + alerts + 1):
        if number == WARM_UP + 1:
            system.finish_deferred_work()
            due = time.perf_counter()
            cpu = sum(map(cpu_seconds, system.processes))

        due += 1 / PER_SECOND
        time.sleep(max(0, due - time.perf_counter()))
        begin = time.perf_counter()
        system.publish(texts[number])

        if number > WARM_UP:
            ack_latencies.append(time.perf_counter() - begin)
            sent[title(number)] = begin

    until("all alerts arrive", lambda: all(key in arrived for key in sent))
    system.finish_deferred_work()
    cpu = sum(map(cpu_seconds, system.processes)) - cpu
    delivered = [arrived[key] - begin for key, begin in sent.items()]

    return {
        ("publish to acknowledgement, p50", "ms"): statistics.median(ack_latencies)
        * 1e3,
        ("publish to delivery at another site, p50", "ms"): statistics.median(delivered)
        * 1e3,
        ("publish to delivery at another site, p99", "ms"): statistics.quantiles(
            delivered, n=100
        )[98]
        * 1e3,
        ("CPU time per alert, all sites", "ms"): cpu / alerts * 1e3,
    }


def measure_bulk(system, alerts, **fields):
    sites = range(len(SITES))
    senders = [
        system.prepare_bulk(index, range(index, alerts, len(SITES)), **fields)
        for index in sites
    ]
    begin = time.perf_counter()

    with concurrent.futures.ThreadPoolExecutor(len(SITES)) as threads:
        for sent in [threads.submit(send) for send in senders]:
            sent.result()

    until(
        "every site stores all alerts",
        lambda: all(system.stored_count(index) == alerts for index in sites),
    )
    return {
        ("throughput, stored at all three sites", "k/s"): alerts
        / (time.perf_counter() - begin)
        / 1e3,
        ("peak memory per site", "MB"): max(map(peak_bytes, system.processes)) / 1e6,
    }


def measure_fan_out(system, subscribers):
    selector = selectors.DefaultSelector()
    for number in range(subscribers):
        selector.register(system.subscribe(number), selectors.EVENT_READ)

    def receive_until(due):
        """Counts the alerts that arrive, by a byte that occurs once in each."""
        count = 0
        while (left := due - time.perf_counter()) > 0:
            for key, _ in selector.select(left):
                count += key.fileobj.recv(1 << 16).count(b"~")
        return count

    figures = {}
    for severity, kind in [("moderate", "ordinary"), ("extreme", "flash")]:
        cpu = cpu_seconds(system.processes[0])
        missing = deliveries = FAN_OUT_ALERTS * subscribers
        due = time.perf_counter()
        for number in range(FAN_OUT_ALERTS):
            system.publish(alert(number, severity, instruction="~"))
            due += 1 / PER_SECOND
            missing -= receive_until(due)

        while missing > 0:
            if time.perf_counter() > due + WAIT_SECONDS:
                raise SystemExit(f"{missing} of {deliveries} deliveries are missing")
            missing -= receive_until(time.perf_counter() + 0.1)

        cpu = cpu_seconds(system.processes[0]) - cpu
        figures[f"CPU time per delivery, {kind} alerts", "us"] = cpu / deliveries * 1e6

    return figures


def on_fresh(start, measure):
    """Returns a function that applies `measure` to a new system, which `start` creates in a temporary directory."""

    def run_once():
        with tempfile.TemporaryDirectory() as home:
            system = start(home)
            figures = measure(system)
            for process in system.processes:
                kill(process)
            return figures

    return run_once


def compare(title, runs, measurements):
    """Runs two named measurements alternately. Prints their medians, and the ratio of the second to the first."""
    results = {name: [] for name in measurements}
    for run in range(1, runs + 1):
        for name, measure in measurements.items():
            print(f"run {run} of {runs}: {name}", file=sys.stderr, flush=True)
            results[name].append(measure())

    first, second = results
    print(f"\nMedians of {runs} runs, {title}")
    print(f"{'':48}{first:>7}{second:>11}{'ratio':>12}   range of ratios")

    for figure in results[second][0]:
        theirs = [run[figure] for run in results[first]]
        ours = [run[figure] for run in results[second]]
        ratios = [one / other for one, other in zip(ours, theirs)]
        label, unit = figure
        theirs = statistics.median(theirs)
        ours = statistics.median(ours)
        print(
            f"{label:48}{theirs:7.2f} {unit:3}{ours:7.2f} {unit:3}{ours / theirs:7.2f}x   {min(ratios):.2f} to {max(ratios):.2f}"
        )

    print(flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--vatra", required=True, help="path to a release build of vatra"
    )
    parser.add_argument("--nats", required=True, help="path to nats-server")
    parser.add_argument("--runs", type=int, default=3, help="number of runs per system")
    parser.add_argument(
        "--alerts",
        type=int,
        default=1_000,
        help="alerts per latency run; 0 skips the latency benchmark",
    )
    parser.add_argument(
        "--bulk",
        type=int,
        default=100_000,
        help="alerts per bulk import; 0 skips the bulk benchmark",
    )
    parser.add_argument(
        "--subscribers",
        type=int,
        default=1_000,
        help="subscribers of one node; 0 skips the fan-out benchmark",
    )

    args = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    def both(measure, sync, nats=Nats):
        return {
            "NATS": on_fresh(lambda home: nats(args.nats, home, sync), measure),
            "Vatra": on_fresh(lambda home: Vatra(args.vatra, home), measure),
        }

    if args.alerts:
        compare(
            f"{PER_SECOND} alerts/s of 700 bytes, each durable before it is acknowledged",
            args.runs,
            both(lambda system: measure(system, args.alerts), sync="always"),
        )

    if args.subscribers:
        fan_out = functools.partial(measure_fan_out, subscribers=args.subscribers)
        for kind, nats in [("JetStream consumers", Nats), ("core NATS", CoreNats)]:
            compare(
                f"{args.subscribers:,} subscribers at {PER_SECOND} alerts/s, {kind}",
                args.runs,
                both(fan_out, sync="always", nats=nats),
            )

    if args.bulk:
        compare(
            f"{args.bulk:,} alerts in bulk, NATS without fsync",
            args.runs,
            both(lambda system: measure_bulk(system, args.bulk), sync="2m"),
        )


if __name__ == "__main__":
    main()
