"""The alarms and the board of deploy/ with the real Prometheus and real nodes.

Three members publish, and one of them goes away. Then Prometheus has to have every metric that a rule or the board asks for,
data for every question of the board, and alarms on their way for the member that is gone.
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

from beside_nats import SITES, Vatra, end, free_ports, run, until

DEPLOY = pathlib.Path(__file__).parents[2] / "deploy"
RULES = DEPLOY / "vatra.rules.yml"
# What Grafana puts in the place of its variables.
VARIABLES = {"$node": ".*", "$__rate_interval": "1m"}
# What a member that went away sets off first.
EXPECTED = {"VatraNodeDown", "VatraMemberUnreachable"}


class Prometheus:
    """Asks each node with a token of its own, as docs/operations.md describes."""

    def __init__(self, home, vatra, lab):
        # Sinks have metrics only where there is one.
        sink = [vatra, "sink", "add", "syslog", "log", "--url", "tls://localhost:1", "--dir", lab.nodes[0]]
        subprocess.run(sink, check=True, capture_output=True)
        jobs = []
        for index, node in enumerate(lab.nodes):
            token = subprocess.run([vatra, "token", "add", "--name", "prometheus", "--role", "subscriber", "--dir", node],
                                   check=True, capture_output=True, text=True).stdout.strip()
            target = {"targets": [f"127.0.0.1:{lab.port + 2 * index + 1}"],
                      "labels": {"job": "vatra", "instance": pathlib.Path(node).name}}
            jobs.append({"job_name": f"vatra-{index}", "authorization": {"credentials": token}, "static_configs": [target]})
        config = pathlib.Path(home, "prometheus.json")  # JSON is YAML
        config.write_text(json.dumps({"global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                                      "rule_files": [str(RULES)], "scrape_configs": jobs}))
        address = f"127.0.0.1:{free_ports(1)}"
        self.url = f"http://{address}"
        run("prometheus", f"--config.file={config}", f"--storage.tsdb.path={home}/tsdb", f"--web.listen-address={address}")
        until("Prometheus is ready", self.is_ready)

    def is_ready(self):
        try:
            return urllib.request.urlopen(f"{self.url}/-/ready").status == 200
        except OSError:
            return False

    def ask(self, path, **parameters):
        try:
            with urllib.request.urlopen(f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}") as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            raise SystemExit(f"Prometheus refuses {parameters or path}: {error.read().decode()}") from error

    def query(self, expression):
        """The answers that are numbers."""
        return [found for found in self.ask("query", query=expression)["result"] if found["value"][1] != "NaN"]


def questions_of_the_board():
    """Each with the title of its panel."""
    board = json.loads((DEPLOY / "grafana.json").read_text())
    for panel in board["panels"]:
        for target in panel["targets"]:
            expression = target["expr"]
            for name, value in VARIABLES.items():
                expression = expression.replace(name, value)
            yield panel["title"], expression


def watch(prometheus, lab):
    until("all nodes are asked", lambda: len(prometheus.query('up{job="vatra"} == 1')) == len(SITES))
    # A rate needs a count before it grows.
    lab.publish(0)
    until("the first alert is counted", lambda: prometheus.query('vatra_api_answer_seconds_count{route="/api/v1/alerts"}'))
    for number in range(1, 20):
        lab.publish(number)
    end(lab.processes[-1])

    def alarms():
        return {alarm["labels"]["alertname"] for alarm in prometheus.ask("alerts")["alerts"]}

    until(f"alarms for the member that is gone: {EXPECTED}", lambda: EXPECTED <= alarms())

    rules = [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]
    broken = [f"{rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]
    questions = list(questions_of_the_board())
    known = set(prometheus.ask("label/__name__/values"))
    asked = " ".join([rule["query"] for rule in rules] + [expression for _, expression in questions])
    unknown = set(re.findall(r"\b(?:vatra|process)_\w+", asked)) - known
    silent = [f"{title}: {expression}" for title, expression in questions if not prometheus.query(expression)]
    for what, found in [("rules that fail", broken), ("metrics that no node has", unknown), ("panels without data", silent)]:
        if found:
            raise SystemExit("\n  ".join([f"{what}:", *sorted(found)]))
    print(f"{len(rules)} rules are in force, and {len(questions)} questions of the board have data")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--vatra", required=True, help="the program of Vatra")
    order = parser.parse_args()
    subprocess.run(["promtool", "check", "rules", RULES], check=True)
    subprocess.run(["promtool", "test", "rules", DEPLOY / "vatra.rules.test.yml"], check=True)
    # Removed last, when all that runs there has ended.
    home = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, home)
    lab = Vatra(order.vatra, home)
    watch(Prometheus(home, order.vatra, lab), lab)


if __name__ == "__main__":
    main()
