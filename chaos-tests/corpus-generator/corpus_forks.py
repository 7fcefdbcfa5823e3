"""Writes the second history of the frozen corpus: forks, pinned cutoffs, a replaced root key and pruning.

Usage: corpus_forks.py VATRA DIRECTORY

docs/reference/corpus.md describes the files. The title of each record names the rule that it shows.
"""

import json
import shutil

from corpus import READER, records_at
from corpus_lab import generation, keys_of, wait_until

MEMBERS = {"UA": 1, "LT": 1, "PL": 1, "EE": 1}


class History:
    def __init__(self, lab):
        self.lab = lab
        # The records that UA must not show, with the reason.
        self.absent = {}
        self.ua, self.lt, self.pl, self.ee = lab.nodes.values()

    def play(self):
        for node in self.lab.nodes.values():
            node.start()

        self.pruning()
        self.rotation()
        self.revocation()
        self.replaced_root()

    def pruning(self):
        """Prunes an alert in the log that PL forks later, and ends the retention policy again."""
        ua, pl = self.ua, self.pl
        self.lab.amend_charter(ua, MEMBERS, ["retention", "2s"], ["grace", "1s"])

        pruned = pl.publish("Pruned")
        pl.publish("Pruning: an active alert between pruned entries, below a fork")
        pl.end(pruned, "resolve")
        self.absent[pruned] = "pruned"

        self.lab.converge()
        path = f"/alerts/{pruned}"
        wait_until("a checkpoint", lambda: ua.send("GET", path)[0] == 404)
        self.lab.amend_charter(ua, MEMBERS, ["retention"], ["grace", "14d"])

    def rotation(self):
        pl = self.pl
        self.fork(pl, "Rotation: a cutoff pins both branches")

        pl.stop()
        pl.cli("node", "rotate-key", "--force", "--member", keys_of("PL"))
        pl.start()
        pl.publish("Rotation: the new key")

    def revocation(self):
        ua, ee = self.ua, self.ee
        kept, dropped = self.fork(ee, "Revocation: a cutoff pins one branch")
        self.absent[dropped[0]] = "on a branch that the cutoff does not pin"
        ee.stop()

        change = ua.get(f"/alerts/{kept[-1]}/history")["items"][0]
        keep = ["--keep", f"{change['log']}:{change['seq']}"]
        self.lab.amend_charter(ua, ["UA", "LT", "PL"], ["revoke", ee.name, *keep])

    def replaced_root(self):
        ua, lt = self.ua, self.lt
        title = "Replaced root key: both branches of a trusted node, without a cutoff"
        self.fork(lt, title)

        keys = keys_of("LT-new")
        self.lab.vatra("member", "new", "--code", "LT", "--name", "LT", "--out", keys)
        self.lab.amend_charter(ua, ["UA", "PL", "EE"], ["add", keys / "member.toml"])
        self.lab.converge()
        lt.publish("Replaced root key: a trusted node continues")
        self.lab.converge()

    def fork(self, node, title):
        """Runs two copies of the disk of `node`. Returns the two alerts of the first and the one of the second."""
        node.publish(f"{title}; before the fork")
        self.lab.converge()

        running = self.lab.running()
        for other in running:
            other.stop()
        snapshot = shutil.copytree(node.dir, f"{node.name}.snapshot")

        branches = []
        witnesses = [other for other in running if other is not node]
        for name, length, witness in zip(["first", "second"], [2, 1], witnesses):
            shutil.rmtree(node.dir)
            shutil.copytree(snapshot, node.dir)
            node.start()
            witness.start()

            # A node continues its log only once a peer has confirmed that it has all of it.
            witness.publish(f"{title}; the witness of the {name} branch")
            self.lab.converge()

            titles = (f"{title}; {name} branch, alert {n + 1}" for n in range(length))
            branches.append([node.publish(title) for title in titles])
            self.lab.converge()
            node.stop()
            witness.stop()

        for other in running:
            other.start()
        self.lab.converge()

        paths = [f"/alerts/{record}" for branch in branches for record in branch]
        assert all(self.ua.get(path)["forked"] for path in paths)
        return branches


def write(history, out):
    """Exports the history, after checking that a new node derives the records of a node that took part."""
    history.ua.cli("bundle", "export", out / "history.bundle", "--unencrypted")
    shutil.copy(history.ua.dir / "charter.vatra", out)

    directory = out / "keys" / READER.lower()
    directory.mkdir(parents=True)
    for path in [*keys_of(READER).glob("*.key"), keys_of(READER) / "member.toml"]:
        shutil.copyfile(path, directory / path.name)

    records = records_at(history.ua)
    shown = {view["id"] for view in records["alerts"]}
    assert shown.isdisjoint(history.absent), shown.intersection(history.absent)

    reader = history.lab.replace_with_reader(READER, out / "charter.vatra")
    reader.cli("bundle", "import", out / "history.bundle", "--receipt", "receipt")
    wait_until("the same records at a new node", lambda: records_at(reader) == records)

    expected = {"member": READER, "absent": history.absent, **records}
    text = json.dumps(expected, ensure_ascii=False, indent=1, sort_keys=True)
    (out / "records.json").write_text(f"{text}\n", encoding="utf-8")


def main():
    with generation(__doc__, MEMBERS) as (lab, out, directory):
        history = History(lab)
        history.play()

        write(history, out)
        shutil.copytree(out, directory)


if __name__ == "__main__":
    main()
