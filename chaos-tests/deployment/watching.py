"""Tests the alerting rules and the dashboard in deploy/ against a real Prometheus and real nodes.

Starts three members, publishes alerts and kills one member. Prometheus must then have every metric that the rules and the
dashboard use, data for every dashboard query, and pending or firing alerts for the killed member.
"""

import argparse
import atexit
import json
import pathlib
import re
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request

SITES = ["UA", "LT", "PL"]
WAIT_SECONDS = 30
DEPLOY = pathlib.Path(__file__).parents[2] / "deploy"
RULES = DEPLOY / "vatra.rules.yml"
# Values to substitute for Grafana's template variables.
VARIABLES = {"$node": ".*", "$__rate_interval": "1m"}
# The first rules that a member outage triggers.
EXPECTED = {"VatraNodeDown", "VatraMemberUnreachable"}


def free_ports(count):
    """Returns the first of `count` consecutive free ports."""
    for first in range(21_000, 32_000, 100):
        try:
            for port in range(first, first + count):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
            return first
        except OSError:
            continue

    raise SystemExit("no free port range found")


def until(description, condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for: {description}")
        time.sleep(0.02)


def run(*command):
    process = subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    atexit.register(kill, process)
    return process


def kill(process):
    process.kill()
    process.wait()


class Lab:
    """One running node for each of `SITES`."""

    def __init__(self, vatra, home):
        self.port = free_ports(2 * len(SITES))
        create = [vatra, "lab", "new", "--members", ",".join(SITES)]
        create += ["--dir", f"{home}/lab", "--base-port", str(self.port)]
        subprocess.run(create, check=True, capture_output=True)

        self.nodes = [f"{home}/lab/{site.lower()}-1" for site in SITES]
        self.processes = [
            run(vatra, "node", "run", "--dir", node) for node in self.nodes
        ]
        until("all nodes are linked", self.is_linked)

    def request(self, path, body=None):
        """Sends a request to the first node, and returns the response."""
        token = pathlib.Path(self.nodes[0], "admin.token").read_text().strip()
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.port + 1}/api/v1/{path}",
            body and json.dumps(body).encode(),
            {"Authorization": f"Bearer {token}", "Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS) as response:
            return json.load(response)

    def is_linked(self):
        try:
            members = self.request("status")["members"]
        except OSError:
            return False

        states = [member["reachability"] for member in members]
        return states.count("linked") == len(SITES) - 1

    def publish(self, number):
        alert = {
            "title": f"Abnormal traffic at substation {number}",
            "severity": "severe",
            "kind": "outage",
            "sectors": ["energy"],
            "tlp": "green",
        }
        self.request("alerts", alert)


class Prometheus:
    """A Prometheus server that scrapes each node with a separate token, as docs/operations/monitoring.md describes."""

    def __init__(self, home, vatra, lab):
        # Sink metrics are exported only if a sink exists.
        sink = [
            vatra,
            "sink",
            "add",
            "syslog",
            "log",
            "--url",
            "tls://localhost:1",
            "--dir",
            lab.nodes[0],
        ]

        subprocess.run(sink, check=True, capture_output=True)
        jobs = []
        for index, node in enumerate(lab.nodes):
            token = subprocess.run(
                [
                    vatra,
                    "token",
                    "add",
                    "--name",
                    "prometheus",
                    "--role",
                    "subscriber",
                    "--dir",
                    node,
                ],
                check=True,
                capture_output=True,
                text=True,
            ).stdout.strip()

            target = {
                "targets": [f"127.0.0.1:{lab.port + 2 * index + 1}"],
                "labels": {"job": "vatra", "instance": pathlib.Path(node).name},
            }
            jobs.append(
                {
                    "job_name": f"vatra-{index}",
                    "authorization": {"credentials": token},
                    "static_configs": [target],
                }
            )

        config = pathlib.Path(home, "prometheus.json")  # JSON is YAML
        config.write_text(
            json.dumps(
                {
                    "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                    "rule_files": [str(RULES)],
                    "scrape_configs": jobs,
                }
            )
        )

        address = f"127.0.0.1:{free_ports(1)}"
        self.url = f"http://{address}"
        run(
            "prometheus",
            f"--config.file={config}",
            f"--storage.tsdb.path={home}/tsdb",
            f"--web.listen-address={address}",
        )
        until("Prometheus is ready", self.is_ready)

    def is_ready(self):
        try:
            return urllib.request.urlopen(f"{self.url}/-/ready").status == 200
        except OSError:
            return False

    def request(self, path, **parameters):
        try:
            with urllib.request.urlopen(
                f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
            ) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            raise SystemExit(
                f"Prometheus rejected {parameters or path}: {error.read().decode()}"
            ) from error

    def query(self, expression):
        """Runs an instant query and returns the samples that are not NaN."""
        return [
            found
            for found in self.request("query", query=expression)["result"]
            if found["value"][1] != "NaN"
        ]


def dashboard_queries():
    """Yields the panel title and PromQL expression of each dashboard query."""
    dashboard = json.loads((DEPLOY / "grafana.json").read_text())
    for panel in dashboard["panels"]:
        for target in panel["targets"]:
            expression = target["expr"]
            for name, value in VARIABLES.items():
                expression = expression.replace(name, value)
            yield panel["title"], expression


def watch(prometheus, lab):
    until(
        "all nodes are scraped",
        lambda: len(prometheus.query('up{job="vatra"} == 1')) == len(SITES),
    )

    # rate() needs a sample of the counter from before the increase.
    lab.publish(0)
    until(
        "the first alert is counted",
        lambda: prometheus.query(
            'vatra_api_answer_seconds_count{route="/api/v1/alerts"}'
        ),
    )

    for number in range(1, 20):
        lab.publish(number)

    kill(lab.processes[-1])

    def active_alerts():
        return {
            active["labels"]["alertname"]
            for active in prometheus.request("alerts")["alerts"]
        }

    until(
        f"alerts for the killed member: {EXPECTED}", lambda: EXPECTED <= active_alerts()
    )

    rules = [
        rule
        for group in prometheus.request("rules")["groups"]
        for rule in group["rules"]
    ]
    broken = [
        f"{rule['name']}: {rule.get('lastError')}"
        for rule in rules
        if rule["health"] != "ok"
    ]
    queries = list(dashboard_queries())
    known = set(prometheus.request("label/__name__/values"))
    expressions = " ".join(
        [rule["query"] for rule in rules] + [expression for _, expression in queries]
    )
    unknown = set(re.findall(r"\b(?:vatra|process)_\w+", expressions)) - known
    empty = [
        f"{title}: {expression}"
        for title, expression in queries
        if not prometheus.query(expression)
    ]

    for label, found in [
        ("failing rules", broken),
        ("metrics that no node exports", unknown),
        ("panels without data", empty),
    ]:
        if found:
            raise SystemExit("\n  ".join([f"{label}:", *sorted(found)]))

    print(
        f"{len(rules)} rules are loaded, and {len(queries)} dashboard queries return data"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--vatra", required=True, help="path to the vatra binary")
    args = parser.parse_args()

    # atexit handlers run in reverse order, so the directory is removed after all processes have exited.
    home = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, home)
    lab = Lab(args.vatra, home)
    watch(Prometheus(home, args.vatra, lab), lab)


if __name__ == "__main__":
    main()
