"""What the trials of outputs share. Each is run as: PROGRAM VATRA NODE_DIR URL TOKEN, in a folder of its own."""

import json
import os
import pathlib
import subprocess
import sys
import time

import requests

VATRA, DIR, URL, TOKEN = sys.argv[1:5]
HERE = pathlib.Path(__file__).parent
ROOT = HERE.parents[2]

FULL = {
    "kind": "vulnerability", "title": "Gateways <at> risk & більше", "severity": "extreme", "tlp": "green",
    "sectors": ["energy", "state-registries"], "countries": ["EU", "UA"], "lang": "en", "confidence": 80,
    "body": "What is known.", "instruction": "Patch now.", "urgency": "immediate", "certainty": "observed",
    "effective": "2026-01-02T03:04:05.000Z", "onset": "2026-01-01T00:00:00.000Z", "expires": "2099-01-01T00:00:00.000Z",
    "translations": {"uk": {"title": "Шлюзи під загрозою", "body": "Що відомо."}},
    "classification": ["cwe:CWE-78"], "handling": ["pap:amber"], "actions": ["patch"],
    "references": [{"source": "CERT", "url": "https://cert.example/1"}], "vulnerabilities": ["CVE-2026-12345"],
    "timeline": [{"at": "2026-01-01T06:00:00.000Z", "author": "Desk", "text": "First seen."}],
    "indicators": [
        {"iid": "a", "type": "ipv4-addr", "value": "203.0.113.7", "to_ids": True},
        {"iid": "b", "type": "domain", "value": "bad.example", "to_ids": True},
        {"iid": "c", "type": "sha256", "value": "ab" * 32, "to_ids": False},
    ],
}


def ask(method, path, token=TOKEN, headers=None, **options):
    headers = {"Authorization": f"Bearer {token}", **(headers or {})}
    return requests.request(method, URL + path, headers=headers, allow_redirects=False, timeout=30, **options)


def call(method, path, body=None):
    answer = ask(method, "/api/v1" + path, json=body)
    assert answer.ok, answer.text
    return answer.json()


def publish(title="An outage", **fields):
    plain = {"kind": "outage", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "green"}
    return call("POST", "/alerts", plain | fields)["id"]


def vatra(*arguments, code=0):
    done = subprocess.run([VATRA, "--dir", DIR, *map(str, arguments)], capture_output=True, text=True)
    assert code in (None, done.returncode), done
    return done.stdout if code == 0 else done.stdout + done.stderr


def token(name, tlp):
    return vatra("token", "add", "--name", name, "--role", "subscriber", "--tlp", tlp).strip()


def until(what, found):
    deadline = time.monotonic() + 45
    while not (result := found()):
        assert time.monotonic() < deadline, f"no {what}:\n{vatra('sink', 'list')}"
        time.sleep(0.05)
    return result


def javascript(task, value):
    """What the packages of npm make of a value."""
    program = ["node", HERE / "packages.cjs", task]
    environment = os.environ | {"NODE_PATH": f"{sys.prefix}/node_modules"}
    return json.loads(subprocess.check_output(program, input=json.dumps(value), text=True, env=environment))
