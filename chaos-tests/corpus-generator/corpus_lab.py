"""Runs the real nodes that write the frozen corpus, through their CLI and HTTP API only. Imported by its generators."""

import contextlib
import http.client
import json
import shutil
import subprocess
import time
from pathlib import Path

TIMEOUT_SECONDS = 120


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            if condition():
                return
        time.sleep(0.25)

    raise TimeoutError(f"timed out waiting for {description}")


class Lab:
    """A federation in the current directory. All paths are relative, because audit logs record them."""

    def __init__(self, binary, base_port):
        self.binary = binary
        self.base_port = base_port
        self.nodes = {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in self.running():
            node.process.kill()
            node.process.wait()

    def create(self, sizes):
        """Creates the nodes. `sizes` maps each member to its number of nodes."""
        nodes_max = max(sizes.values())
        self.vatra(
            *["lab", "new", "--dir", "lab", "--members", ",".join(sizes)],
            *["--nodes-per-site", nodes_max, "--base-port", self.base_port],
        )

        for member, size in sizes.items():
            for number in range(1, nodes_max + 1):
                node = self.adopt(f"{member.lower()}-{number}")
                if number > size:
                    shutil.rmtree(node.dir)

    def adopt(self, name):
        """Adds a node with the next pair of ports."""
        self.nodes[name] = Node(self, name, self.base_port + 2 * len(self.nodes))
        return self.nodes[name]

    def replace_with_reader(self, member, charter):
        """Stops all nodes, and starts a new one of `member` that has no peers."""
        for node in self.running():
            node.stop()

        reader = self.adopt("reader")
        reader.cli(
            *["node", "init", "--member", keys_of(member), "--site", "archive"],
            *["--node", reader.name, "--charter", charter],
            *["--mesh", f"127.0.0.1:{reader.mesh_port}"],
            *["--api", f"127.0.0.1:{reader.api_port}"],
        )
        reader.start()
        return reader

    def vatra(self, *arguments):
        command = [self.binary, *map(str, arguments)]
        result = subprocess.run(
            command,
            check=False,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if result.returncode != 0:
            raise RuntimeError(f"{command} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def running(self):
        return [node for node in self.nodes.values() if node.process]

    def converge(self, nodes=None):
        """Waits until the nodes, by default all that run, have the same charter, entries and views."""
        nodes = nodes or self.running()

        def has_converged():
            states = set()
            audiences = {}
            for node in nodes:
                status = node.get("status")
                frontier = status["frontier"]["hash"]
                states.add((status["charter_hash"], frontier, status["digest"]))

                for audience in node.get("audiences")["items"]:
                    name = tuple(audience["audience"])
                    audiences.setdefault(name, set()).add(audience["digest"])

            digests = [states, *audiences.values()]
            return all(len(distinct) == 1 for distinct in digests)

        wait_until("convergence", has_converged)

    @contextlib.contextmanager
    def partition(self, *groups):
        """Separates the groups of nodes from each other and from the rest, and heals the lab afterwards."""
        self.converge()

        rest = [node for node in self.running() if not any(node in it for it in groups)]
        for group in [*groups, rest]:
            for node in group:
                node.group = group

        names = [",".join(node.name for node in group) for group in groups]
        self.vatra("lab", "partition", "--dir", "lab", *names)
        wait_until("the partition", lambda: all(map(Node.is_cut_off, self.running())))

        yield

        self.vatra("lab", "heal", "--dir", "lab")
        self.converge()

    def amend_charter(self, node, signers, *edits):
        """Installs an epoch at `node`. Each edit is a subcommand of `vatra charter` and its arguments."""
        draft = f"epoch-{node.get('status')['charter_epoch'] + 1}.draft"
        node.cli("charter", "new", "--out", draft)
        for command, *arguments in edits:
            node.cli("charter", command, draft, *arguments)

        for member in signers:
            self.vatra("charter", "sign", draft, "--member", keys_of(member))
        node.cli("charter", "verify", draft)


def keys_of(member):
    return Path("lab/members") / member.lower()


class Node:
    def __init__(self, lab, name, mesh_port):
        self.lab = lab
        self.name = name
        self.dir = Path("lab") / name
        self.mesh_port = mesh_port
        self.api_port = mesh_port + 1
        self.process = None
        self.group = []

    def start(self):
        command = [self.lab.binary, "node", "run", "--dir", self.dir]
        with open(f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        wait_until(f"the start of {self.name}", lambda: self.get("status"))

    def stop(self):
        self.process.terminate()
        self.process.wait()
        self.process = None

    def is_cut_off(self):
        links = self.get("status")["links"]
        linked = {link["name"] for link in links if link["state"] == "up"}
        return linked <= {node.name for node in self.group}

    def cli(self, *arguments):
        return self.lab.vatra(*arguments, "--dir", self.dir)

    def send(self, method, path, body=None):
        """Sends a request to a path below /api/v1/, and returns the status and the body of the response."""
        token = (self.dir / "admin.token").read_text().strip()
        headers = {
            "Authorization": f"Bearer {token}",
            "Content-Type": "application/json",
        }
        content = None if body is None else json.dumps(body)

        connection = http.client.HTTPConnection("127.0.0.1", self.api_port)
        with contextlib.closing(connection):
            connection.request(method, f"/api/v1/{path}", content, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, method, path, body=None):
        status, content = self.send(method, path, body)
        if status >= 300:
            raise RuntimeError(f"{self.name}: {method} {path}: {status} {content}")

        # Timestamps count milliseconds. This keeps the order of writes at different nodes the same in every run.
        time.sleep(0.002)
        return json.loads(content or "null")

    def get(self, path):
        return self.request("GET", path)

    def publish(self, title, **fields):
        return self.request("POST", "alerts", alert(title, **fields))["id"]

    def mirror(self, external_id, title, **fields):
        """Imports the state of an alert at its source, which makes automatic changes."""
        path = f"alerts/by-external-id/{external_id}"
        return self.request("PUT", path, alert(title, **fields))["id"]

    def edit(self, record, **fields):
        self.request("PATCH", f"alerts/{record}", fields)

    def end(self, record, verb):
        self.request("POST", f"alerts/{record}/{verb}", {"reason": f"By {self.name}"})

    def respond(self, record, **fields):
        self.request("PUT", f"alerts/{record}/response", fields)

    def comment(self, record, text, **fields):
        self.request("POST", f"alerts/{record}/comments", {"text": text, **fields})

    def readdress(self, record, **fields):
        return self.request("POST", f"alerts/{record}/readdress", fields)["id"]

    def add_contact(self, name, **fields):
        return self.request("POST", "contacts", {"name": name, **fields})["id"]

    def edit_contact(self, record, **fields):
        self.request("PATCH", f"contacts/{record}", fields)

    def erase(self, record, *options):
        self.cli("erase", record, "--reason", "Personal data", *options)


def alert(title, **fields):
    return {
        "kind": "incident",
        "title": title,
        "severity": "moderate",
        "sectors": ["energy"],
        "tlp": "green",
        **fields,
    }
