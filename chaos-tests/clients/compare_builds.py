"""Benchmarks two builds of Vatra in alternating runs, with the same alerts, client and host.

Run it with `make bench-compare BASE=<commit>`. Each ratio is the current build divided by the base build. The alerts and the
clients are those of the comparison with NATS JetStream. `docs/internals/performance.md` describes the scenarios.
"""

import argparse
import contextlib
import functools
import http.client
import pathlib
import re
import shutil
import subprocess
import tempfile
import time

from beside_nats import (
    SITES,
    Vatra,
    alert,
    compare,
    cpu_seconds,
    kill,
    measure,
    measure_bulk,
    on_fresh,
    peak_bytes,
    until,
)

PUBLISHERS = 32
PUBLISH_SECONDS = 4
LATENCY_ALERTS = 300
MEMBERS = [f"M{letter}{other}" for letter in "ABCDEF" for other in "ABCDEF"]
MEMBERS_ALERTS = 60
MEMBERS_PER_SECOND = 10
# Time for the nodes to exchange their first beacons, and to prune redundant links from the broadcast tree.
SETTLE_SECONDS = 2
PARTITION_SECONDS = 3
PARTITION_ALERTS = 2_000
# Timeout for importing, indexing or replicating the alerts of the catch-up scenario.
LOAD_SECONDS = 1_200


def total_cpu(mesh):
    return sum(map(cpu_seconds, mesh.processes))


def driver_cpu(mesh):
    """Returns the CPU time of all driver threads, in seconds."""
    total = 0
    for task in (
        task
        for process in mesh.processes
        for task in pathlib.Path(f"/proc/{process.pid}/task").iterdir()
    ):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (task / "comm").read_text().startswith("vatra-driver"):
                total += int((task / "schedstat").read_text().split()[0])

    return total / 1e9


def status(client):
    return client.request("GET", "/api/v1/status")


def bulk(binary, args):
    def unsealed(mesh):
        before = total_cpu(mesh), driver_cpu(mesh)
        figures = measure_bulk(mesh, args.bulk)
        cpu = total_cpu(mesh) - before[0]
        driver = driver_cpu(mesh) - before[1]

        return figures | {
            ("CPU time per alert, all sites", "us"): cpu / args.bulk * 1e6,
            ("driver threads' share of that time", "%"): driver / cpu * 100,
        }

    def sealed(mesh):
        return measure_bulk(mesh, args.bulk, audience=("@all",))

    def run_once():
        start = functools.partial(Vatra, binary)
        plain = on_fresh(start, unsealed)()
        restricted = on_fresh(start, sealed)()

        rate = next(iter(plain))
        return plain | {
            ("throughput, sealed", "k/s"): restricted[rate],
            ("throughput, sealed / unsealed", ""): restricted[rate] / plain[rate],
        }

    return run_once


def catch_up(binary, args):
    """Loads one node of two. Each run then starts the other with an empty store."""
    home = args.cleanup.enter_context(tempfile.TemporaryDirectory())
    mesh = Vatra(binary, home, SITES[:2])
    args.cleanup.callback(kill, mesh.processes[0])
    kill(mesh.processes[1])

    empty = shutil.copytree(mesh.nodes[1], f"{home}/empty")
    mesh.prepare_bulk(0, range(args.catch_up))()

    # Indexing would compete with the measurement.
    imported = time.perf_counter()
    until("the source is idle", lambda: is_idle(mesh.processes[0]), LOAD_SECONDS)

    print(
        f"{binary}: idle {time.perf_counter() - imported:.0f} s after the import, including search indexing"
    )

    def run_once():
        shutil.rmtree(mesh.nodes[1])
        shutil.copytree(empty, mesh.nodes[1])
        process = mesh.start(1)
        client = mesh.connect(1)
        samples = []

        def is_complete():
            samples.append((status(client)["alerts"], time.perf_counter()))
            return samples[-1][0] == args.catch_up

        until("the empty node has all alerts", is_complete, LOAD_SECONDS)
        kill(process)

        def sample_at(share):
            count = max(1, share * args.catch_up)
            return next(sample for sample in samples if sample[0] >= count)

        def rate(start, end):
            first = sample_at(start)
            last = sample_at(end)

            return (last[0] - first[0]) / (last[1] - first[1])

        return {
            ("throughput", "k/s"): rate(0, 1) / 1e3,
            ("last tenth / first tenth", ""): rate(0.9, 1) / rate(0, 0.1),
        }

    return run_once


def is_idle(process):
    """Returns whether `process` uses less than 5% of a core during the next second."""
    before = cpu_seconds(process)
    time.sleep(1)
    return cpu_seconds(process) - before < 0.05


def publishers(binary, _args):
    def run(mesh):
        script = pathlib.Path(mesh.nodes[0], "publish.lua")
        script.write_text(
            f'wrk.method = "POST"\nwrk.body = [=[{alert(1).decode()}]=]\n'
        )
        report = subprocess.check_output(
            [
                "wrk",
                "-t1",
                f"-c{PUBLISHERS}",
                f"-d{PUBLISH_SECONDS}s",
                "-s",
                script,
                "-H",
                "Content-Type: application/json",
                "-H",
                f"Authorization: Bearer {mesh.token(0)}",
                f"http://127.0.0.1:{mesh.port + 1}/api/v1/alerts",
            ],
            text=True,
        )

        if "Non-2xx" in report:
            raise SystemExit(f"the node rejected requests:\n{report}")

        return {
            ("throughput", "k/s"): float(re.search(r"Requests/sec:\s*(\S+)", report)[1])
            / 1e3
        }

    return on_fresh(lambda home: Vatra(binary, home, SITES[:1]), run)


def members(binary, _args):
    def cpu_per_alert(mesh):
        def publish(count):
            begin = time.perf_counter()
            total = status(mesh.clients[0])["alerts"] + count

            for number in range(count):
                time.sleep(
                    max(0, begin + number / MEMBERS_PER_SECOND - time.perf_counter())
                )
                mesh.clients[number % len(SITES)].request(
                    "POST", "/api/v1/alerts", alert(number)
                )

            time.sleep(1 / MEMBERS_PER_SECOND)
            cpu = total_cpu(mesh)
            until(
                "all alerts arrive",
                lambda: all(
                    status(client)["alerts"] == total for client in mesh.clients
                ),
            )

            return cpu

        publish(SETTLE_SECONDS * MEMBERS_PER_SECOND)
        before = total_cpu(mesh)
        return (
            (publish(MEMBERS_ALERTS) - before) / MEMBERS_ALERTS / len(mesh.sites) * 1e3
        )

    def measure(sites):
        start = functools.partial(Vatra, binary, sites=sites)
        return on_fresh(start, cpu_per_alert)()

    def run_once():
        few = measure(SITES)
        many = measure(MEMBERS)
        return {
            ("CPU time per alert and node, 3 members", "ms"): few,
            ("CPU time per alert and node, 36 members", "ms"): many,
            ("36 members / 3 members", ""): many / few,
        }

    return run_once


def heal(binary, _args):
    def run(mesh):
        isolated = mesh.clients[0]
        begin = time.perf_counter()
        isolated.request(
            "POST",
            "/api/v1/links/cut",
            b'{"members": "all", "seconds": 120, "reason": "benchmark"}',
        )
        until(
            "the links are down",
            lambda: all(link["state"] != "up" for link in status(isolated)["links"]),
        )

        # Publish individually, so that each alert is a signed entry of its own.
        for number in range(2 * PARTITION_ALERTS):
            mesh.clients[number % 2].request("POST", "/api/v1/alerts", alert(number))

        time.sleep(max(0, begin + PARTITION_SECONDS - time.perf_counter()))
        begin = time.perf_counter()
        isolated.request("POST", "/api/v1/links/heal")
        until(
            "equal digests",
            lambda: len({status(client)["digest"] for client in mesh.clients}) == 1,
            interval=0.01,
        )

        return {
            ("end of the partition to equal digests", "s"): time.perf_counter() - begin
        }

    return on_fresh(functools.partial(Vatra, binary), run)


def latency(binary, _args):
    return on_fresh(
        functools.partial(Vatra, binary), lambda mesh: measure(mesh, LATENCY_ALERTS)
    )


# Each scenario takes a binary and the options, and returns a function that makes one run and returns its figures.
def blocklist(binary, args):
    def listing(number):
        names = [
            f"h{index}.n{number * 7919 % 10_000_019}.example" for index in range(4)
        ]
        return alert(number, "minor", indicators=[{"value": name} for name in names])

    def request(mesh, method, path, body=None):
        connection = http.client.HTTPConnection("127.0.0.1", mesh.port + 1)
        headers = {
            "Authorization": f"Bearer {mesh.token(0)}",
            "Content-Type": "application/x-ndjson",
        }
        connection.request(method, path, body, headers)
        return connection.getresponse().read()

    def download(mesh, alerts):
        """Returns the seconds until the list is complete, and the growth of resident memory in MB."""
        process = mesh.processes[0]
        pathlib.Path(f"/proc/{process.pid}/clear_refs").write_text("5")
        before = peak_bytes(process)
        begin = time.perf_counter()

        path = "/feeds/indicators/domain.txt"
        until(
            "the complete list",
            lambda: request(mesh, "GET", path).count(b"\n") == 4 * alerts + 1,
            LOAD_SECONDS,
        )
        return time.perf_counter() - begin, (peak_bytes(process) - before) / 1e6

    def after_one_change(mesh):
        # A build without budgets rejects the setting, and keeps its configuration.
        with pathlib.Path(mesh.nodes[0], "node.toml").open("a") as config:
            config.write("\n[blocklists]\nbudget_values = 0\n")
        subprocess.run(
            [binary, "node", "reload", "--dir", mesh.nodes[0]], capture_output=True
        )

        numbers = range(args.blocklist)
        for first in numbers[::5_000]:
            body = b"\n".join(map(listing, numbers[first : first + 5_000]))
            request(mesh, "POST", "/api/v1/alerts/bulk", body)
        until(
            "the search index",
            lambda: (
                b'"index_behind":true'
                not in request(mesh, "GET", "/api/v1/alerts?text=absent")
            ),
            LOAD_SECONDS,
        )

        first = download(mesh, args.blocklist)
        request(mesh, "POST", "/api/v1/alerts/bulk", listing(args.blocklist))
        second = download(mesh, args.blocklist + 1)
        return {
            ("first list", "s"): first[0],
            ("first list, additional memory", "MB"): first[1],
            ("list after one change", "s"): second[0],
            ("list after one change, additional memory", "MB"): second[1],
        }

    return on_fresh(lambda home: Vatra(binary, home, SITES[:1]), after_one_change)


SCENARIOS = {
    "blocklist": blocklist,
    "bulk": bulk,
    "catch-up": catch_up,
    "publishers": publishers,
    "members": members,
    "heal": heal,
    "latency": latency,
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--base", required=True, help="path to the vatra binary to compare against"
    )
    parser.add_argument(
        "--vatra", required=True, help="path to the current vatra binary"
    )
    parser.add_argument("--runs", type=int, default=5, help="number of runs per build")
    parser.add_argument(
        "--scenario",
        action="append",
        choices=SCENARIOS,
        help="scenario to run (default: all)",
    )
    parser.add_argument(
        "--bulk", type=int, default=100_000, help="alerts per bulk import"
    )
    parser.add_argument(
        "--blocklist", type=int, default=200_000, help="alerts in the blocklist"
    )
    parser.add_argument(
        "--catch-up",
        type=int,
        default=1_000_000,
        help="alerts that the empty node must fetch",
    )

    args = parser.parse_args()
    selected = args.scenario or list(SCENARIOS)
    if "publishers" in selected and not shutil.which("wrk"):
        parser.error(
            "the publishers scenario requires wrk; on Debian: apt-get install wrk"
        )

    for name in selected:
        with contextlib.ExitStack() as args.cleanup:
            builds = {"base": args.base, "current": args.vatra}
            compare(
                name,
                args.runs,
                {
                    build: SCENARIOS[name](binary, args)
                    for build, binary in builds.items()
                },
            )


if __name__ == "__main__":
    main()
