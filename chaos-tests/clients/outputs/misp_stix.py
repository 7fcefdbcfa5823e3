"""Tests that what a label withholds in MISP's own format is also withheld after conversion by the real misp-stix."""

import copy
import json
import logging
import pathlib
import sys
import uuid
import warnings

from misp_stix_converter import MISPtoSTIX20Parser, MISPtoSTIX21Parser
from node import ROOT, call, vatra

logging.disable(logging.CRITICAL)
warnings.simplefilter("ignore")

# Further arguments name additional events.
SAMPLES = [
    *sorted((ROOT / "crates/service/vatra-formats/data/misp").glob("*.json")),
    *map(pathlib.Path, sys.argv[5:]),
]
CONTROL = "open.example"

# Types and objects that the samples lack. Every value is unique.
ATTRIBUTES = {
    "AS": "AS64999",
    "campaign-name": "Hidden campaign",
    "domain|ip": "pair.example|198.51.100.1",
    "email-attachment": "invoice-17.docm",
    "email-dst": "victim@target.example",
    "email-src": "sender@phish.example",
    "email-subject": "Hidden subject",
    "filename|sha256": f"dropper.bin|{'ab' * 32}",
    "hostname|port": "relay.example|8443",
    "ip-dst|port": "198.51.100.2|8080",
    "ip-src": "2001:db8::3",
    "mac-address": "02:00:5e:10:00:04",
    "mutex": "HiddenMutex",
    "regkey|value": "HKCU\\Software\\Hidden|payload",
    "snort": "alert tcp any any -> 198.51.100.5 any (sid:5;)",
    "user-agent": "HiddenAgent/6.0",
    "vulnerability": "CVE-2026-70007",
    "x509-fingerprint-sha1": "cd" * 20,
    "yara": "rule hidden_rule { condition: true }",
}
OBJECTS = {
    "domain-ip": [
        ("domain", "domain", "joined.example"),
        ("ip", "ip-dst", "198.51.100.8"),
    ],
    "email": [
        ("from", "email-src", "from@object.example"),
        ("subject", "email-subject", "Object subject"),
    ],
    "file": [("filename", "filename", "object.dll"), ("md5", "md5", "ef" * 16)],
    "ip-port": [("ip", "ip-dst", "198.51.100.9"), ("dst-port", "port", "44999")],
    "network-connection": [
        ("ip-src", "ip-src", "198.51.100.10"),
        ("ip-dst", "ip-dst", "198.51.100.11"),
    ],
    "url": [
        ("url", "url", "https://object.example/path"),
        ("host", "hostname", "host.example"),
    ],
    "vulnerability": [("id", "vulnerability", "CVE-2026-70012")],
}


def attribute(kind, value, **fields):
    return {"type": kind, "value": value, "to_ids": True, **fields}


def examples():
    """Returns one attribute of each type, and one object of each template with each set of relations."""
    attributes = {kind: attribute(kind, value) for kind, value in ATTRIBUTES.items()}
    objects = {}
    for name, parts in OBJECTS.items():
        inside = [
            attribute(kind, value, object_relation=relation)
            for relation, kind, value in parts
        ]
        objects[name] = {"name": name, "meta-category": "misc", "Attribute": inside}

    for path in SAMPLES:
        event = json.loads(path.read_text())
        event = event.get("Event", event)
        for item in event.get("Attribute", []):
            attributes.setdefault(item["type"], attribute(item["type"], item["value"]))
        for item in event.get("Object", []):
            inside = [
                attribute(
                    part["type"], part["value"], object_relation=part["object_relation"]
                )
                for part in item["Attribute"]
            ]
            relations = sorted(part["object_relation"] for part in inside)
            example = {
                "name": item["name"],
                "meta-category": "misc",
                "Attribute": inside,
            }
            objects.setdefault((item["name"], *relations), example)

    return list(attributes.values()), list(objects.values())


def labelled_event(label, position):
    """Returns an event in which `label` was applied to every attribute, and to one attribute of every object.

    Also returns the values of those attributes.
    """
    attributes, objects = copy.deepcopy(examples())
    labelled = attributes + [
        item["Attribute"][position % len(item["Attribute"])] for item in objects
    ]
    for item in labelled:
        item.update(label)

    attributes.append(attribute("domain", CONTROL))
    for item in (
        attributes + objects + [part for item in objects for part in item["Attribute"]]
    ):
        item.update(uuid=str(uuid.uuid4()), timestamp="1790000000")

    event = {
        "uuid": str(uuid.uuid4()),
        "info": "Campaign",
        "date": "2026-09-21",
        "timestamp": "1790000000",
        "publish_timestamp": "1790000000",
        "published": True,
        "distribution": "3",
        "Orgc": {"name": "CERT", "uuid": str(uuid.uuid4())},
        "Tag": [{"name": "tlp:green"}],
        "Attribute": attributes,
        "Object": objects,
    }

    # Short parts, such as a port, also occur by chance.
    values = {
        part
        for item in labelled
        for part in item["value"].lower().split("|")
        if len(part) > 6
    }
    return {"Event": event}, values


def published(document):
    """Imports a document, and returns all text of the resulting alert in lower case."""
    known = {item["id"] for item in call("GET", "/alerts")["items"]}
    pathlib.Path("event.json").write_text(json.dumps(document))
    vatra("alert", "import", "event.json", code=None)

    def texts(value):
        if isinstance(value, dict):
            value = list(value.values())
        return "\n".join(map(texts, value)) if isinstance(value, list) else str(value)

    new = [
        item["id"]
        for item in call("GET", "/alerts")["items"]
        if item["id"] not in known
    ]
    return texts([call("GET", f"/alerts/{alert}") for alert in new]).lower()


def converted(event, parser):
    # Each import needs an alert of its own.
    event = copy.deepcopy(event)
    event["Event"]["uuid"] = str(uuid.uuid4())

    parser.parse_misp_event(event)
    return json.loads(parser.bundle.serialize())


def leaks(label, position):
    """Returns the values that MISP's format withholds and a STIX form publishes, with the version of that form."""
    event, values = labelled_event(label, position)
    native = published(event)
    withheld = {value for value in values if value not in native}
    assert CONTROL in native

    found = []
    for parser in MISPtoSTIX21Parser(), MISPtoSTIX20Parser():
        text = published(converted(event, parser))
        assert CONTROL in text
        found += [(type(parser).__name__, value) for value in withheld if value in text]

    return withheld, found


for label, position in [
    ({"Tag": [{"name": "tlp:red"}]}, 0),
    ({"Tag": [{"name": "tlp:amber+strict"}]}, 1),
    ({"Tag": [{"name": "tlp:amber"}], "to_ids": False}, 2),
]:
    withheld, found = leaks(label, position)
    assert len(withheld) > 20 and not found, (label, len(withheld), found)
