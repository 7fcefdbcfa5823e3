"""Vatra beside NATS JetStream: the same alerts by the same client on the same machine, in turns.

Three sites each. A client publishes at the first one after the other and waits for each answer; another one follows at the
second. NATS runs with `sync_interval: always`, the only setting whose answers survive a power cut: leaf nodes, each site
with a stream of its own that the others take as a source.

Then all three sites import in bulk at the same time, until each holds everything. Here NATS runs as it comes, without any
fsync before its answers; Vatra has no such setting.
"""

import argparse
import atexit
import concurrent.futures
import http.client
import json
import os
import pathlib
import socket
import statistics
import subprocess
import tempfile
import threading
import time

SITES = ["UA", "LT", "PL"]
PER_SECOND = 50
WARM_UP = 100
WAIT_SECONDS = 30
# Alerts of one bulk request, and those that a client of NATS sends before it waits for their answers.
BULK_REQUEST = 5_000
NATS_WINDOW = 500


def alert(number, severity="severe"):
    """About 700 bytes of JSON; the text differs from alert to alert."""
    words = " ".join(f"{word}-{number * 7919 % (word + 97)}" for word in range(120))
    return json.dumps({"title": title(number), "severity": severity, "kind": "outage", "sectors": ["energy"],
                       "tlp": "green", "body": words[:540]}).encode()


def title(number):
    return f"Abnormal traffic at substation {number}"


def in_groups(numbers, size):
    """Alerts of a bulk import as JSON, so many together. One in a hundred is severe."""
    texts = [alert(number, "minor" if number % 100 else "severe") for number in numbers]
    return [texts[first:first + size] for first in range(0, len(texts), size)]


def free_ports(count):
    """The first of so many free ports in a row."""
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
    raise SystemExit("there are no free ports")


def until(what, holds):
    end = time.monotonic() + WAIT_SECONDS
    while not holds():
        if time.monotonic() > end:
            raise SystemExit(f"not within {WAIT_SECONDS} s: {what}")
        time.sleep(0.02)


def run(*command):
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    atexit.register(end, process)
    return process


def end(process):
    process.kill()
    process.wait()


def cpu_seconds(process):
    times = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return sum(map(int, times)) / os.sysconf("SC_CLK_TCK")


def peak_bytes(process):
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def connect(port):
    connection = socket.create_connection(("127.0.0.1", port), WAIT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection, connection.makefile("rb")


class HttpClient:
    """As much of HTTP as it takes: the library of Python spends more time on an answer than a node does."""

    def __init__(self, port, token):
        self.socket, self.lines = connect(port)
        self.fixed = f"Host: node\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n"

    def send(self, method, path, body=b""):
        head = f"{method} {path} HTTP/1.1\r\n{self.fixed}Content-Length: {len(body)}\r\n\r\n"
        self.socket.sendall(head.encode() + body)
        status, length = self.lines.readline().split()[1], 0
        while (line := self.lines.readline()) != b"\r\n":
            if line.lower().startswith(b"content-length:"):
                length = int(line.split()[1])
        return status, length

    def ask(self, method, path, body=b""):
        status, length = self.send(method, path, body)
        answer = json.loads(self.lines.read(length))
        if status not in (b"200", b"201"):
            raise SystemExit(f"the node answered {status}: {answer}")
        return answer


class Vatra:
    def __init__(self, program, home):
        self.port = free_ports(2 * len(SITES))
        subprocess.run([program, "lab", "new", "--members", ",".join(SITES), "--dir", f"{home}/lab",
                        "--base-port", str(self.port)], check=True, stdout=subprocess.DEVNULL,
                       stderr=subprocess.DEVNULL)
        self.nodes = [f"{home}/lab/{site.lower()}-1" for site in SITES]
        self.processes = [run(program, "node", "run", "--dir", node) for node in self.nodes]
        self.publisher = [self.connect(index) for index in range(len(SITES))][0]

    def token(self, index):
        return pathlib.Path(self.nodes[index], "admin.token").read_text().strip()

    def connect(self, index):
        client = None

        def is_up():
            nonlocal client
            try:
                client = client or HttpClient(self.port + 2 * index + 1, self.token(index))
            except OSError:
                return False
            members = client.ask("GET", "/api/v1/status")["members"]
            return sum(member["standing"] == "linked" for member in members) == len(SITES) - 1

        until("all nodes are linked", is_up)
        return client

    def publish(self, text):
        self.publisher.ask("POST", "/api/v1/alerts", text)

    def prepare_bulk(self, index, numbers):
        """What imports these alerts at a site when it is called."""
        bodies = [b"\n".join(group) for group in in_groups(numbers, BULK_REQUEST)]
        headers = {"Authorization": f"Bearer {self.token(index)}", "Content-Type": "application/x-ndjson"}

        def send():
            connection = http.client.HTTPConnection("127.0.0.1", self.port + 2 * index + 1, timeout=WAIT_SECONDS)
            for body in bodies:
                connection.request("POST", "/api/v1/alerts/bulk", body, headers)
                connection.getresponse().read()

        return send

    def held(self, index):
        return HttpClient(self.port + 2 * index + 1, self.token(index)).ask("GET", "/api/v1/status")["alerts"]

    def follow(self, arrived):
        client = self.connect(1)
        client.send("GET", "/api/v1/stream?from=now")

        def read():
            for line in client.lines:
                if line.startswith(b"data:"):
                    at = time.perf_counter()
                    arrived.setdefault(json.loads(line[5:]).get("data", {}).get("title"), at)

        threading.Thread(target=read, daemon=True).start()


class NatsClient:
    """As much of the protocol of NATS as it takes."""

    def __init__(self, port):
        self.socket, self.lines = connect(port)
        # Leaf nodes pass subjects on: each client needs one of its own.
        self.answers = b"answers.%d" % id(self)
        self.socket.sendall(b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\nSUB %s 1\r\n' % self.answers)

    def send(self, subject, payload, answer_to=b""):
        head = b"PUB " + subject.encode() + b" " + answer_to
        self.socket.sendall(b"%s %d\r\n%s\r\n" % (head, len(payload), payload))

    def receive(self):
        while True:
            line = self.lines.readline()
            if line.startswith((b"MSG ", b"HMSG ")):
                sizes = line.split()
                payload = self.lines.read(int(sizes[-1]) + 2)[:-2]
                return payload[int(sizes[-2]):] if line.startswith(b"H") else payload
            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
            elif not line or line.startswith(b"-ERR"):
                raise SystemExit(f"NATS: {line!r}")

    def ask(self, subject, question=b""):
        self.send(subject, question, self.answers)
        return json.loads(self.receive() or b"null")


class Nats:
    def __init__(self, program, home, sync="always"):
        self.port = free_ports(len(SITES) + 1)
        hub = f"127.0.0.1:{self.port + len(SITES)}"
        self.processes = []
        for index, site in enumerate(SITES):
            leaf = f'listen: "{hub}"' if index == 0 else f'remotes: [ {{ url: "nats://{hub}" }} ]'
            config = pathlib.Path(home, f"{site}.conf")
            config.write_text(
                f'server_name: {site}\nlisten: "127.0.0.1:{self.port + index}"\nleafnodes {{ {leaf} }}\n'
                f'jetstream {{ domain: {site}, store_dir: "{home}/{site}", sync_interval: "{sync}" }}\n')
            self.processes.append(run(program, "-c", config))
        self.clients = [self.connect(index) for index in range(len(SITES))]
        for site, client in zip(SITES, self.clients):
            self.make(client, {"name": "own", "subjects": [f"alerts.{site}"]})
        for client in self.clients:
            until("the sites reach each other", lambda: all(client.ask(f"$JS.{site}.API.INFO") for site in SITES))
        for site, client in zip(SITES, self.clients):
            others = [other for other in SITES if other != site]
            sources = [{"name": "own", "external": {"api": f"$JS.{other}.API", "deliver": ""}} for other in others]
            self.make(client, {"name": "others", "sources": sources})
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

        until("the servers of NATS listen", is_up)
        return client

    def make(self, client, stream):
        fixed = {"storage": "file", "retention": "limits", "discard": "old", "max_consumers": -1, "max_msgs": -1,
                 "max_bytes": -1, "max_age": 0, "num_replicas": 1}
        answer = client.ask(f"$JS.API.STREAM.CREATE.{stream['name']}", json.dumps(fixed | stream).encode())
        if "error" in answer:
            raise SystemExit(f"NATS: {answer['error']}")

    def publish(self, text):
        answer = self.publisher.ask(f"alerts.{SITES[0]}", text)
        if "error" in answer:
            raise SystemExit(f"NATS: {answer['error']}")

    def prepare_bulk(self, index, numbers):
        """What imports these alerts at a site when it is called."""
        client = NatsClient(self.port + index)
        head = b"PUB alerts.%s %s " % (SITES[index].encode(), client.answers)
        groups = [(len(group), b"".join(b"%s%d\r\n%s\r\n" % (head, len(text), text) for text in group))
                  for group in in_groups(numbers, NATS_WINDOW)]

        def send():
            unanswered = 0
            for count, messages in groups:
                client.socket.sendall(messages)
                unanswered += count
                # Each answer ends a JSON object. The next group is on its way before the last is answered.
                while unanswered > NATS_WINDOW:
                    unanswered -= client.lines.read1(1 << 16).count(b"}")

        return send

    def held(self, index):
        streams = (self.clients[index].ask(f"$JS.API.STREAM.INFO.{name}") for name in ("own", "others"))
        return sum(stream["state"]["messages"] for stream in streams)

    def follow(self, arrived):
        client = NatsClient(self.port + 1)
        consumer = {"deliver_subject": "arrivals", "deliver_policy": "new", "ack_policy": "none"}
        question = json.dumps({"stream_name": "others", "config": consumer}).encode()
        answer = client.ask("$JS.API.CONSUMER.CREATE.others", question)
        if "error" in answer:
            raise SystemExit(f"NATS: {answer['error']}")
        client.socket.sendall(b"SUB arrivals 2\r\n")

        def read():
            while True:
                message = client.receive()
                at = time.perf_counter()
                arrived.setdefault(json.loads(message).get("title"), at)

        threading.Thread(target=read, daemon=True).start()


def measure(system, alerts):
    arrived, sent, answered = {}, {}, []
    system.follow(arrived)
    # Made before the clock starts: the client's work is not the servers'.
    texts = [alert(number) for number in range(WARM_UP + alerts + 1)]
    system.publish(texts[0])
    until("the first alert arrives", lambda: title(0) in arrived)
    due = time.perf_counter()
    for number in range(1, WARM_UP + alerts + 1):
        if number == WARM_UP + 1:
            cpu = sum(map(cpu_seconds, system.processes))
        due += 1 / PER_SECOND
        time.sleep(max(0, due - time.perf_counter()))
        begin = time.perf_counter()
        system.publish(texts[number])
        if number > WARM_UP:
            answered.append(time.perf_counter() - begin)
            sent[title(number)] = begin
    until("all alerts arrive", lambda: all(key in arrived for key in sent))
    cpu = sum(map(cpu_seconds, system.processes)) - cpu
    delivered = [arrived[key] - begin for key, begin in sent.items()]
    return {
        ("published until acknowledged, p50", "ms"): statistics.median(answered) * 1e3,
        ("published until delivered at another site, p50", "ms"): statistics.median(delivered) * 1e3,
        ("published until delivered at another site, p99", "ms"): statistics.quantiles(delivered, n=100)[98] * 1e3,
        ("processor for each alert, all sites", "ms"): cpu / alerts * 1e3,
    }


def measure_bulk(system, alerts):
    sites = range(len(SITES))
    senders = [system.prepare_bulk(index, range(index, alerts, len(SITES))) for index in sites]
    begin = time.perf_counter()
    with concurrent.futures.ThreadPoolExecutor(len(SITES)) as threads:
        for sent in [threads.submit(send) for send in senders]:
            sent.result()
    until("every site holds all alerts", lambda: all(system.held(index) == alerts for index in sites))
    return {
        ("held by all three sites", "k/s"): alerts / (time.perf_counter() - begin) / 1e3,
        ("peak memory of a site", "MB"): max(map(peak_bytes, system.processes)) / 1e6,
    }


def compare(title, runs, starts, measure):
    """Measures NATS and Vatra in turns, each time anew, and prints the medians."""
    results = {name: [] for name in starts}
    for run in range(1, runs + 1):
        for name, start in starts.items():
            print(f"run {run} of {runs}: {name}", flush=True)
            with tempfile.TemporaryDirectory() as home:
                system = start(home)
                results[name].append(measure(system))
                for process in system.processes:
                    end(process)
    print(f"\nMedians of {runs} runs, {title}")
    print(f"{'':48}{'NATS':>7}{'Vatra':>11}{'ratio':>12}   ratios of the runs")
    for figure in results["Vatra"][0]:
        nats, ours = ([run[figure] for run in results[name]] for name in ("NATS", "Vatra"))
        ratios = [one / other for one, other in zip(ours, nats)]
        (what, unit), nats, ours = figure, statistics.median(nats), statistics.median(ours)
        print(f"{what:48}{nats:7.2f} {unit:3}{ours:7.2f} {unit:3}{ours / nats:7.2f}x   {min(ratios):.2f} to {max(ratios):.2f}")
    print()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--vatra", required=True, help="the program of Vatra, a release build")
    parser.add_argument("--nats", required=True, help="the server of NATS")
    parser.add_argument("--runs", type=int, default=3, help="how often each is measured")
    parser.add_argument("--alerts", type=int, default=1_000, help="single alerts of each run; 0 leaves them out")
    parser.add_argument("--bulk", type=int, default=100_000, help="alerts of each bulk import; 0 leaves it out")
    order = parser.parse_args()
    vatra = {"Vatra": lambda home: Vatra(order.vatra, home)}
    if order.alerts:
        compare(f"{PER_SECOND} alerts of 700 bytes a second, each durable before its answer", order.runs,
                {"NATS": lambda home: Nats(order.nats, home)} | vatra, lambda system: measure(system, order.alerts))
    if order.bulk:
        compare(f"{order.bulk:,} alerts in bulk, NATS without fsync", order.runs,
                {"NATS": lambda home: Nats(order.nats, home, sync="2m")} | vatra,
                lambda system: measure_bulk(system, order.bulk))


if __name__ == "__main__":
    main()
