"""Reads the IntelMQ feed with IntelMQ's own JSON parser, which raises on any unknown key or invalid value."""

import base64
import importlib.resources
import sys
import types

from node import publish, send, token

# IntelMQ uses pkg_resources only to locate its harmonization.conf. The setuptools that misp-stix requires has dropped it.
sys.modules["pkg_resources"] = types.SimpleNamespace(
    resource_filename=lambda package, name: str(
        importlib.resources.files(package) / name
    )
)

from intelmq.bots.parsers.json.parser import JSONParserBot
from intelmq.lib.bot import BotLibSettings

VALUES = {
    "203.0.113.7": "source.ip",
    "2001:db8::7": "source.ip",
    "198.51.100.0/24": "source.network",
    "2001:db8:1::/48": "source.network",
    "bad.example": "source.fqdn",
    "xn--strae-oqa.example": "source.fqdn",
    "https://worse.example/a,b?c=d": "source.url",
    "ab" * 16: "malware.hash.md5",
    "ab" * 20: "malware.hash.sha1",
    "ab" * 32: "malware.hash.sha256",
}

LABELS = {"clear": "WHITE", "amber": "AMBER", "amber+strict": "RED", "red": "RED"}

alert = publish(
    'Фішинг "2"',
    indicators=[{"value": value} for value in VALUES]
    + [{"value": "victim.example", "to_ids": False}],
)
expected = {(field, value, "GREEN", alert) for value, field in VALUES.items()}
for number, (tlp, label) in enumerate(LABELS.items()):
    audience = {} if tlp == "clear" else {"audience": ["LT"]}
    expected.add(
        (
            "source.ip",
            f"192.0.2.{number}",
            label,
            publish(tlp=tlp, indicators=[{"value": f"192.0.2.{number}"}], **audience),
        )
    )

feed = send("GET", "/feeds/indicators/intelmq.json", token=token("intelmq", "red"))
parser = JSONParserBot(
    "vatra-parser",
    settings=BotLibSettings | {"splitlines": True, "logging_level": "ERROR"},
)
events = parser.process_message(
    {"raw": base64.b64encode(feed.content).decode(), "feed.url": feed.url}
)["output"]
found = {
    (field, event[field], event["tlp"], event["extra.vatra_alert"])
    for event in events
    for field in VALUES.values()
    if field in event
}
assert found == expected and len(events) == len(expected), found ^ expected
assert {event["event_description.text"] for event in events} == {
    'Фішинг "2"',
    "An outage",
}
assert all(
    event["classification.type"] == "blacklist" and event["feed.provider"] == "UA"
    for event in events
)
