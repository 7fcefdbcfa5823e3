"""Tests a TAXII source against medallion, over TLS with a private CA, with passwords and with two objects per page."""

import json
import logging
import pathlib
import subprocess
import threading
import uuid

import medallion
from node import call, until, vatra
from werkzeug.serving import make_server

logging.disable(logging.CRITICAL)
TAXII = "application/taxii+json;version=2.1"
GREEN = "marking-definition--34098fce-860f-48ae-8e50-ebd3cc5e41da"
COLLECTION = "91a7b528-80eb-42ed-a74d-c6fbd5a26116"
PATH = f"/root/collections/{COLLECTION}/"


def start_medallion():
    information = {
        "title": "Root",
        "versions": [TAXII],
        "max_content_length": 1_000_000,
    }
    collection = {
        "id": COLLECTION,
        "title": "All",
        "can_read": True,
        "can_write": True,
        "media_types": [],
        "objects": [],
        "manifest": [],
    }

    root = {"information": information, "status": [], "collections": [collection]}
    pathlib.Path("data.json").write_text(
        json.dumps({"/discovery": {"title": "Source"}, "root": root})
    )
    backend = {
        "module": "medallion.backends.memory_backend",
        "module_class": "MemoryBackend",
        "filename": "data.json",
    }
    pathlib.Path("medallion.json").write_text(
        json.dumps(
            {"backend": backend, "users": {"a": "b"}, "taxii": {"max_page_size": 2}}
        )
    )

    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    leaf = "-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for options in (
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        f"-subj /CN=taxii -keyout taxii.key -out taxii.pem {leaf}",
    ):
        subprocess.run(f"{new} {options}".split(), check=True, capture_output=True)

    app = medallion.load_app("medallion.json")
    server = make_server(
        "127.0.0.1", 0, app, threaded=True, ssl_context=("taxii.pem", "taxii.key")
    )
    threading.Thread(target=server.serve_forever, daemon=True).start()

    return app.test_client(), f"https://127.0.0.1:{server.server_port}{PATH}"


def stix(kind, number, day=1, **fields):
    times = {
        "created": "2026-01-01T00:00:00.000Z",
        "modified": f"2026-01-0{day}T00:00:00.000Z",
    }
    id = f"{kind}--{uuid.UUID(int=number, version=4)}"
    return (
        {"type": kind, "spec_version": "2.1", "id": id, "object_marking_refs": [GREEN]}
        | times
        | fields
    )


def indicator(number):
    pattern = f"[domain-name:value = 'bad{number}.example']"
    return stix(
        "indicator",
        number,
        pattern=pattern,
        pattern_type="stix",
        valid_from="2026-01-01T00:00:00Z",
    )


def report(day, numbers, **fields):
    references = [indicator(number)["id"] for number in numbers]
    return stix(
        "report",
        0,
        day,
        name=f"Day {day}",
        published="2026-01-01T00:00:00Z",
        object_refs=references,
        **fields,
    )


def post(*objects):
    response = client.post(
        PATH + "objects/",
        data=json.dumps({"objects": objects}),
        auth=("a", "b"),
        headers={"Accept": TAXII, "Content-Type": TAXII},
    )
    assert response.status_code == 202, response.text


def add(password, *options):
    pathlib.Path("password").write_text(f"a:{password}\n")
    vatra(
        "source",
        "add",
        "taxii",
        "partner",
        "--url",
        url,
        "--secret-file",
        "password",
        "--replace",
        *options,
    )

    return until(
        "the first poll",
        lambda: next(
            (item for item in call("GET", "/sources")["items"] if not item["pending"]),
            None,
        ),
    )


def counts(status=None):
    status = status or json.loads(vatra("source", "run", "partner", "--json"))
    assert "failing" not in status, status
    return {outcome: count for outcome, count in status["last_poll"].items() if count}


def alert():
    [item] = call("GET", "/alerts")["items"]
    values = sorted(
        found["value"]
        for found in call("GET", f"/alerts/{item['id']}/indicators")["items"]
    )
    return item["title"], item["status"], values


client, url = start_medallion()
post(report(1, range(1, 5)), *map(indicator, range(1, 5)))
assert "certificate" in add("b")["failing"]["reason"]
assert "401" in add("wrong", "--source-ca", "ca.pem")["failing"]["reason"]

# The report and its indicators are on three pages.
assert counts(add("b", "--source-ca", "ca.pem")) == {"new": 1}
assert alert() == (
    "Day 1",
    "active",
    [f"bad{number}.example" for number in range(1, 5)],
)
assert counts() == {}

# The new version refers to objects from before the cursor, and drops one.
post(report(2, range(2, 6)), indicator(5))
assert counts() == {"updated": 1}
assert alert() == (
    "Day 2",
    "active",
    [f"bad{number}.example" for number in range(2, 6)],
)

post(report(3, range(2, 6), revoked=True))
assert counts() == {"withdrawn": 1}
assert alert()[1] == "cancelled"
