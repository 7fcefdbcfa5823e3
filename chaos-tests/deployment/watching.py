"""Tests the alerting rules and the dashboard in deploy/ against a real Prometheus and real nodes.

Starts three members, publishes alerts and kills one member. Prometheus must then have every metric that the rules and the
dashboard use, data for every dashboard query, and pending or firing alerts for the killed member.
"""

import argparse
import contextlib
import json
import pathlib
import re
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.error
import urllib.parse
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "support"))
from driver import Lab, wait_until

SITES = ["UA", "LT", "PL"]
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


def is_linked(node):
    states = [member["reachability"] for member in node.get("/status")["members"]]
    return states.count("linked") == len(SITES) - 1


class Prometheus:
    """A Prometheus server that scrapes each node with a separate token, as docs/operations/monitoring.md describes."""

    def __init__(self, nodes):
        # Sink metrics are exported only if a sink exists.
        nodes[0].cli("sink", "add", "syslog", "log", "--url", "tls://localhost:1")

        jobs = []
        for index, node in enumerate(nodes):
            token = node.add_subscriber("prometheus")
            target = {
                "targets": [f"127.0.0.1:{node.api_port}"],
                "labels": {"job": "vatra", "instance": node.name},
            }
            jobs.append(
                {
                    "job_name": f"vatra-{index}",
                    "authorization": {"credentials": token},
                    "static_configs": [target],
                }
            )

        config = pathlib.Path("prometheus.json")  # JSON is YAML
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
        command = [
            "prometheus",
            f"--config.file={config}",
            "--storage.tsdb.path=tsdb",
            f"--web.listen-address={address}",
        ]
        self.process = subprocess.Popen(command, stderr=subprocess.DEVNULL)

    def close(self):
        self.process.kill()
        self.process.wait()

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


def watch(prometheus, nodes):
    wait_until("Prometheus is ready", prometheus.is_ready)
    wait_until(
        "all nodes are scraped",
        lambda: len(prometheus.query('up{job="vatra"} == 1')) == len(SITES),
    )

    # rate() needs a sample of the counter from before the increase.
    nodes[0].publish("Abnormal traffic at substation 0")
    wait_until(
        "the first alert is counted",
        lambda: prometheus.query(
            'vatra_api_answer_seconds_count{route="/api/v1/alerts"}'
        ),
    )

    for number in range(1, 20):
        nodes[0].publish(f"Abnormal traffic at substation {number}")

    nodes[-1].stop(signal.SIGKILL)

    def active_alerts():
        return {
            active["labels"]["alertname"]
            for active in prometheus.request("alerts")["alerts"]
        }

    wait_until(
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
    binary = pathlib.Path(parser.parse_args().vatra).resolve()

    with (
        tempfile.TemporaryDirectory() as home,
        contextlib.chdir(home),
        Lab(binary, free_ports(2 * len(SITES))) as lab,
    ):
        lab.create(dict.fromkeys(SITES, 1))
        nodes = list(lab.nodes.values())
        for node in nodes:
            node.start()
        wait_until("all nodes are linked", lambda: is_linked(nodes[0]))

        with contextlib.closing(Prometheus(nodes)) as prometheus:
            watch(prometheus, nodes)


if __name__ == "__main__":
    main()
