"""Writes the history, keys, expected records and backup of a new generation of the frozen corpus.

Usage: corpus.py VATRA DIRECTORY

Real nodes play the history in corpus_history.py. Keys and times differ in every run, so a generation that has been
released is never written again. docs/reference/corpus.md describes the files. Requires age-keygen.
"""

import hashlib
import json
import shutil
import subprocess
import tomllib
from pathlib import Path

from corpus_history import MEMBERS, History
from corpus_lab import generation, keys_of, wait_until

# The member whose sealing keys give the expected records.
READER = "UA"

# The fields of a view that section 10.1 of the protocol specification declares not normative.
NOT_NORMATIVE = [
    "claim",
    "code",
    "conflict_writers",
    "expired",
    "forked",
    "merged",
    "newer_than_node",
    "received_at",
    "record",
]
PARAGRAPH_FIELDS = ["body", "constituency", "holidays", "note"]


def without_empty(value):
    """Removes the members of objects that are null, false or empty. Items of lists are kept."""
    if isinstance(value, list):
        return [without_empty(item) for item in value]
    if not isinstance(value, dict):
        return value

    members = {name: without_empty(member) for name, member in value.items()}
    return {name: member for name, member in members.items() if is_kept(name, member)}


def is_kept(name, member):
    # An absent `to_ids` means true.
    if member is False:
        return name == "to_ids"

    return member not in (None, "", [], {})


def normative(view):
    """Reduces a view to what every implementation must derive."""
    conflicts = view.get("conflicts", {})
    concurrent = [*conflicts, *view.get("merged", {})]
    view["unspecified"] = [name for name in PARAGRAPH_FIELDS if name in concurrent]
    for name in view["unspecified"]:
        view.pop(name, None)
        conflicts.pop(name, None)

    for name in NOT_NORMATIVE:
        view.pop(name, None)

    responses = view.get("responses", {}).values()
    for part in [*responses, *view.get("translations", {}).values()]:
        part.pop("outdated", None)

    for section in [view, *responses]:
        if "modified_at" in section:
            milliseconds = section["modified_at"][: len("2026-01-01T00:00:00.000")]
            section["modified_at"] = f"{milliseconds}Z"

    return without_empty(view)


def items(node, path):
    page = node.get(f"{path}limit=1000")
    assert not page.get("next"), f"{path} has more than one page"
    return page["items"]


def records_at(node):
    alerts = []
    files = []
    notes = items(node, "/alerts?kind=note&")
    for listed in items(node, "/alerts?realm=ops,exercise&") + notes:
        path = f"/alerts/{listed['id']}"
        view = node.get(path)
        view["indicators"] = items(node, f"{path}/indicators?")
        alerts.append(normative(view))

        for attachment in view.get("attachments", []):
            sha256 = attachment["sha256"]
            _, content = node.send("GET", f"{path}/attachments/{sha256}")
            if hashlib.sha256(content).hexdigest() == sha256:
                files.append({"alert": view["id"], "sha256": sha256})

    listed = items(node, "/contacts?status=active,left,expired&")
    contacts = [normative(view) for view in listed]
    return {
        "alerts": sorted(alerts, key=lambda view: view["id"]),
        "contacts": sorted(contacts, key=lambda view: view["id"]),
        "files": sorted(files, key=lambda file: file["alert"]),
    }


def write_bundles(history, out):
    """Exports the history at a node that cannot read all of it."""
    exporter = history.pl
    exporter.cli("bundle", "export", "history.bundle", "--unencrypted")
    exporter.cli("bundle", "export", "sealed.bundle", "--sealed", "--to", READER)

    shutil.copy("history.bundle", out)
    shutil.copy("sealed.bundle", out)
    shutil.copy("revoked.bundle", out)
    shutil.copy(exporter.dir / "charter.vatra", out)


def write_keys(history, out):
    for member in MEMBERS:
        directory = out / "keys" / member.lower()
        directory.mkdir(parents=True)
        for path in [*keys_of(member).glob("*.key"), keys_of(member) / "member.toml"]:
            shutil.copyfile(path, directory / path.name)

    config = tomllib.loads((history.pl.dir / "node.toml").read_text())
    key_file = history.pl.dir / config["node"]["key_file"]
    shutil.copyfile(key_file, out / "keys/exporter.key")


def write_records(history, out):
    """Writes the records of a node that took part, after checking that a new node derives them from the bundle."""
    records = records_at(history.ua)
    status = history.ua.get("/status")
    for kind in "alerts", "contacts":
        assert len(records[kind]) == status[kind], f"some {kind} are not listed"

    shown = {view["id"] for view in records["alerts"] + records["contacts"]}
    assert shown.isdisjoint(history.absent), shown.intersection(history.absent)

    reader = history.lab.replace_with_reader(READER, out / "charter.vatra")
    reader.cli("bundle", "import", "history.bundle", "--receipt", "history.receipt")
    wait_until("the same records at a new node", lambda: records_at(reader) == records)

    expected = {"member": READER, "absent": history.absent, **records}
    text = json.dumps(expected, ensure_ascii=False, indent=1, sort_keys=True)
    (out / "records.json").write_text(f"{text}\n", encoding="utf-8")
    shutil.copy("history.receipt", out)


def write_backup(history, out):
    """Backs up one of the three nodes of a site that has every kind of site state."""
    node = history.ua

    def has_three_voters():
        group = node.get("/status")["site_group"]
        voters = [member for member in group["members"] if member["votes"]]
        return group["has_quorum"] and len(voters) == 3

    wait_until("the site's group", has_three_voters)

    token = node.cli("token", "add", "--name", "siem", "--role", "subscriber")
    (out / "site.token").write_text(token)

    node.cli("token", "add", "--name", "retired", "--role", "subscriber")
    node.cli("token", "remove", "retired")
    node.cli("subscription", "add", "siem", "--for", "siem", "--filter", "owner=LT")
    node.cli(
        *["sink", "add", "webhook", "soar", "--url", "https://soar.example/hook"],
        *["--filter", "min_severity=severe", "--proxy", "none"],
    )
    node.cli(
        *["source", "add", "kev", "catalogue"],
        *["--url", "https://feeds.example/kev.json", "--proxy", "none"],
    )
    node.cli("quarantine", "add", "PL", "--reason", "Flood of false alerts")

    subprocess.run(["age-keygen", "-o", "identity"], check=True, capture_output=True)
    recipient = subprocess.check_output(["age-keygen", "-y", "identity"], text=True)
    with open(node.dir / "node.toml", "a") as config:
        config.write(f'\n[backup]\nrecipients = ["{recipient.strip()}"]\n')

    node.cli("node", "backup", "--to", "site.age", "--verify")
    shutil.copyfile("site.age", out / "site.age")

    notice = "# TEST KEY: decrypts site.age, which contains only lab keys.\n"
    (out / "site.identity").write_text(notice + Path("identity").read_text())


def main():
    with generation(__doc__, MEMBERS) as (lab, out, directory):
        history = History(lab)
        history.play()

        write_bundles(history, out)
        write_keys(history, out)
        write_backup(history, out)
        write_records(history, out)

        # The names of sealing keys differ in every run. The directory's other files are not this program's.
        shutil.rmtree(directory / "keys", ignore_errors=True)
        shutil.copytree(out, directory, dirs_exist_ok=True)


if __name__ == "__main__":
    main()
