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
import subprocess
import tempfile
import urllib.error
import urllib.parse
import urllib.request

from beside_nats import SITES, Vatra, alert, kill, free_ports, run, until

DEPLOY = pathlib.Path(__file__).parents[2] / "deploy"
RULES = DEPLOY / "vatra.rules.yml"
# Values to substitute for Grafana's template variables.
VARIABLES = {"$node": ".*", "$__rate_interval": "1m"}
# The first rules that a member outage triggers.
EXPECTED = {"VatraNodeDown", "VatraMemberUnreachable"}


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
    lab.publish(alert(0))
    until(
        "the first alert is counted",
        lambda: prometheus.query(
            'vatra_api_answer_seconds_count{route="/api/v1/alerts"}'
        ),
    )

    for number in range(1, 20):
        lab.publish(alert(number))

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
    lab = Vatra(args.vatra, home)
    watch(Prometheus(home, args.vatra, lab), lab)


if __name__ == "__main__":
    main()
