"""Drives real nodes through their CLI and HTTP API, for all Python tests. Needs only the standard library."""

import contextlib
import http.client
import json
import shutil
import signal
import subprocess
import time
from pathlib import Path

# Generous, for a loaded two-core host.
TIMEOUT_SECONDS = 30
START_SECONDS = 120


class ApiError(Exception):
    """A response whose status is not a success."""


def wait_until(
    description,
    condition,
    seconds=TIMEOUT_SECONDS,
    interval=0.03,
    retry_on=(),
    explain=lambda: "",
):
    """Polls `condition` and returns its first truthy result. `explain` returns details for the error of a timeout."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(retry_on):
            if result := condition():
                return result
        time.sleep(interval)

    raise AssertionError(f"timed out waiting for {description}\n{explain()}")


def run(*command, code=0):
    """Runs a command that must exit with `code`, if given. Returns its output, with standard error unless `code` is 0."""
    words = [str(word) for word in command]
    process = subprocess.run(
        words, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    assert code in (None, process.returncode), process
    return process.stdout if code == 0 else process.stdout + process.stderr


class Node:
    """A running node. Only its CLI needs `binary` and `directory`."""

    # The default fields of the alerts that it publishes.
    ALERT = {
        "kind": "outage",
        "severity": "severe",
        "sectors": ["energy"],
        "tlp": "green",
    }

    def __init__(self, url, token, binary=None, directory=None):
        self.url = url
        self.token = token
        self.binary = binary
        self.dir = directory

    def cli(self, *arguments, code=0):
        return run(self.binary, *arguments, "--dir", self.dir, code=code)

    def add_subscriber(self, name, *options):
        """Creates a token with the role `subscriber`, and returns it."""
        add = ["token", "add", "--name", name, "--role", "subscriber"]
        return self.cli(*add, *options).strip()

    def send(self, method, path, content=None, headers=None, root="/api/v1"):
        """Sends a request, and returns the status and the body of the response."""
        headers = {"Authorization": f"Bearer {self.token}", **(headers or {})}
        address = self.url.removeprefix("http://")

        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            connection.request(method, root + path, content, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def call(
        self, method, path, body=None, root="/api/v1", media_type="application/json"
    ):
        """Sends and returns JSON. Raises `ApiError` unless the request succeeds."""
        content = None if body is None else json.dumps(body)
        headers = {"Content-Type": media_type, "Accept": media_type}
        status, response = self.send(method, path, content, headers, root)
        if status >= 300:
            raise ApiError(f"{self.url}: {method} {path}: {status} {response}")

        return json.loads(response)

    def get(self, path):
        return self.call("GET", path)

    def alert(self, title, **fields):
        return {"title": title, **self.ALERT, **fields}

    def publish(self, title, **fields):
        return self.call("POST", "/alerts", self.alert(title, **fields))["id"]


class LabNode(Node):
    """A node whose process belongs to a `Lab`."""

    def __init__(self, binary, name, mesh_port):
        self.name = name
        self.mesh_port = mesh_port
        self.api_port = mesh_port + 1
        self.process = None

        url = f"http://127.0.0.1:{self.api_port}"
        super().__init__(url, None, binary, Path("lab") / name)

    def start(self):
        self.token = (self.dir / "admin.token").read_text().strip()
        command = [self.binary, "node", "run", "--dir", self.dir]
        with open(f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

        wait_until(
            f"the start of {self.name}",
            lambda: self.get("/status"),
            START_SECONDS,
            retry_on=(OSError, ApiError),
        )

    def stop(self, stop_signal=signal.SIGTERM):
        self.process.send_signal(stop_signal)
        self.process.wait()
        self.process = None


class Lab:
    """A federation in the current directory. All paths are relative, because audit logs record them."""

    def __init__(self, binary, base_port, node_class=LabNode):
        self.node_class = node_class
        self.binary = binary
        self.base_port = base_port
        self.nodes = {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in self.running():
            node.stop(signal.SIGKILL)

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
        mesh_port = self.base_port + 2 * len(self.nodes)
        self.nodes[name] = self.node_class(self.binary, name, mesh_port)
        return self.nodes[name]

    def vatra(self, *arguments):
        return run(self.binary, *arguments)

    def running(self):
        return [node for node in self.nodes.values() if node.process]
