"""Runs the real nodes that write the frozen corpus, through their CLI and HTTP API only. Imported by its generators."""

import argparse
import contextlib
import functools
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
import driver

wait_until = functools.partial(
    driver.wait_until, seconds=120, interval=0.25, retry_on=ConnectionError
)


@contextlib.contextmanager
def generation(description, members):
    """Parses a generator's arguments. Yields a temporary lab, a scratch directory, and the directory to write."""
    parser = argparse.ArgumentParser(description=description.splitlines()[0])
    parser.add_argument("vatra", type=Path, help="the program that writes the formats")
    parser.add_argument("directory", type=Path, help="such as chaos-tests/corpus/2")
    parser.add_argument("--base-port", type=int, default=9400)
    arguments = parser.parse_args()

    binary = arguments.vatra.resolve()
    directory = arguments.directory.resolve()

    with (
        tempfile.TemporaryDirectory(prefix="corpus-") as scratch,
        contextlib.chdir(scratch),
        Lab(binary, arguments.base_port, Node) as lab,
    ):
        out = Path("out")
        out.mkdir()

        lab.create(members)
        yield lab, out, directory


class Lab(driver.Lab):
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

    def converge(self, nodes=None):
        """Waits until the nodes, by default all that run, have the same charter, entries and views."""
        nodes = nodes or self.running()

        def has_converged():
            states = set()
            audiences = {}
            for node in nodes:
                status = node.get("/status")
                frontier = status["frontier"]["hash"]
                states.add((status["charter_hash"], frontier, status["digest"]))

                for audience in node.get("/audiences")["items"]:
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
        draft = f"epoch-{node.get('/status')['charter_epoch'] + 1}.draft"
        node.cli("charter", "new", "--out", draft)
        for command, *arguments in edits:
            node.cli("charter", command, draft, *arguments)

        for member in signers:
            self.vatra("charter", "sign", draft, "--member", keys_of(member))
        node.cli("charter", "apply", draft)


def keys_of(member):
    return Path("lab/members") / member.lower()


class Node(driver.LabNode):
    ALERT = driver.Node.ALERT | {"kind": "incident", "severity": "moderate"}
    # The nodes on its side of a partition.
    group = ()

    def is_cut_off(self):
        links = self.get("/status")["links"]
        linked = {link["name"] for link in links if link["state"] == "up"}
        return linked <= {node.name for node in self.group}

    def call(self, method, path, body=None):
        result = super().call(method, path, body)

        # Timestamps count milliseconds. This keeps the order of writes at different nodes the same in every run.
        time.sleep(0.002)
        return result

    def mirror(self, external_id, title, **fields):
        """Imports the state of an alert at its source, which makes automatic changes."""
        path = f"/alerts/by-external-id/{external_id}"
        return self.call("PUT", path, self.alert(title, **fields))["id"]

    def edit(self, record, **fields):
        self.call("PATCH", f"/alerts/{record}", fields)

    def end(self, record, verb):
        self.call("POST", f"/alerts/{record}/{verb}", {"reason": f"By {self.name}"})

    def respond(self, record, **fields):
        self.call("PUT", f"/alerts/{record}/response", fields)

    def comment(self, record, text, **fields):
        self.call("POST", f"/alerts/{record}/comments", {"text": text, **fields})

    def readdress(self, record, **fields):
        return self.call("POST", f"/alerts/{record}/readdress", fields)["id"]

    def add_contact(self, name, **fields):
        return self.call("POST", "/contacts", {"name": name, **fields})["id"]

    def edit_contact(self, record, **fields):
        self.call("PATCH", f"/contacts/{record}", fields)

    def erase(self, record, *options):
        self.cli("erase", record, "--reason", "Personal data", *options)
