"""Tests the MISP, CAP, CSAF and vCard feeds with third-party parsers, and round trips through Vatra's importer."""

import hashlib
import json
import pathlib
import urllib.parse

import feedparser
import pymisp
import vobject
from cap_tools.models import Alert
from lxml import etree
from node import FULL, ROOT, TOKEN, send, call, javascript, publish, token, until, vatra
from xsdata.formats.dataclass.parsers import XmlParser
from xsdata.formats.dataclass.parsers.handlers import XmlEventHandler

XSD = etree.XMLSchema(file=ROOT / "crates/service/vatra-formats/data/cap/cap12.xsd")
GREEN = token("feeds", "green")


def misp_file(alert, reader=TOKEN):
    uuids = [
        uuid
        for uuid in send("GET", "/feeds/misp/manifest.json", reader).json()
        if uuid[:8] == alert[:8]
    ]

    return uuids and send("GET", f"/feeds/misp/{uuids[0]}.json", reader).json()


def misp_event(alert, reader=TOKEN):
    event = pymisp.MISPEvent()
    event.load(misp_file(alert, reader))

    for attribute in event.attributes:
        assert (
            attribute.type
            in event.describe_types["category_type_mappings"][attribute.category]
        ), attribute

    return event


def cap_message(alert):
    feed = feedparser.parse(send("GET", "/feeds/cap.atom").content)
    assert not feed.bozo and feed.version == "atom10", feed

    [link] = [
        urllib.parse.urlsplit(entry.links[0].href).path
        for entry in feed.entries
        if alert in entry.links[0].href
    ]
    xml = send("GET", link).content
    XSD.assertValid(etree.fromstring(xml))

    message = XmlParser(handler=XmlEventHandler).from_bytes(xml, Alert)
    assert message.infos[0].headline == etree.fromstring(xml).findtext(
        "{*}info/{*}headline"
    )
    return message


def csaf_document(alert):
    [path] = [
        path
        for path in send("GET", "/feeds/csaf/index.txt").text.split()
        if alert in path
    ]
    assert path in send("GET", "/feeds/csaf/changes.csv").text
    return send("GET", f"/feeds/csaf/{path}").json()


def round_trip_preserves_documented_fields():
    alert = publish(**FULL)
    stix = send("GET", "/api/ops/collections/alerts/objects/").json()
    table = (
        (ROOT / "docs/integrations/taxii-and-feeds.md")
        .read_text()
        .split("| field | STIX |")[1]
        .split("\n\n")[0]
        .splitlines()[2:]
    )

    rows = [[cell.strip() for cell in line.split("|")[1:]] for line in table]
    assert set(FULL) <= {field for row in rows for field in row[0].split(", ")}

    def round_trips(field, view):
        sent = FULL[field]
        got = view.get(field)
        if field == "indicators":
            return {(item["value"], item.get("to_ids")) for item in got or []} == {
                (item["value"], item["to_ids"]) for item in sent
            }
        if field == "translations":
            return all(
                text.items() <= (got or {}).get(lang, {}).items()
                for lang, text in sent.items()
            )
        if field == "references":
            return sent[0]["url"] in [item.get("url") for item in got or []]
        if isinstance(sent, list):
            return all(item in (got or []) for item in sent)
        return sent in (got or "") if field in ("title", "body") else sent == got

    def import_from_another_federation(document):
        federation = call("GET", "/charter")["founding_hash"][:16]
        pathlib.Path("export.json").write_text(
            json.dumps(document)
            .replace(federation, "0" * 16)
            .replace(alert[:8], "0" * 8)
        )
        vatra("alert", "import", "export.json", "--include-community")

    copies = []
    for column, document in (
        (1, stix),
        (2, misp_file(alert)),
        (3, csaf_document(alert)),
    ):
        pathlib.Path("export.json").write_text(json.dumps(document))
        assert (
            json.loads(vatra("alert", "import", "export.json", "--json"))["skipped"]
            == 1
        )

        import_from_another_federation(document)
        copies.append(call("GET", "/alerts?limit=1")["items"][0]["id"])
        view = call("GET", f"/alerts/{copies[-1]}")
        documented = {
            field for row in rows if "↩" in row[column] for field in row[0].split(", ")
        } & set(FULL)
        preserved = {field for field in FULL if round_trips(field, view)}
        assert documented == preserved, (
            column,
            documented - preserved,
            preserved - documented,
        )

    call("POST", f"/alerts/{alert}/cancel", {})
    stix = send(
        "GET", "/api/ops/collections/alerts/objects/?match[type]=report"
    ).json()["objects"][-1:]
    for copy, document in zip(
        copies, ({"objects": stix}, misp_file(alert), csaf_document(alert))
    ):
        import_from_another_federation(document)
        assert call("GET", f"/alerts/{copy}")["status"] == "cancelled", document


def feeds_reflect_updates_cancellation_and_expiry():
    alert = publish(**FULL)
    first = misp_event(alert)
    issued = cap_message(alert)
    advisory = csaf_document(alert)
    assert ("vulnerability", "CVE-2026-12345") in [
        (item.type, item.value) for item in first.attributes
    ]
    assert (
        f"{hashlib.md5(b'CVE-2026-12345').hexdigest()},{first.uuid}"
        in send("GET", "/feeds/misp/hashes.csv").text
    )
    assert [info.headline for info in issued.infos] == [
        FULL["title"],
        FULL["translations"]["uk"]["title"],
    ]

    conditional = {
        "If-None-Match": send("GET", "/feeds/misp/manifest.json").headers["ETag"]
    }
    assert (
        send("GET", "/feeds/misp/manifest.json", headers=conditional).status_code == 304
    )

    call("PATCH", f"/alerts/{alert}", {"indicators": {"remove": ["a"]}})
    assert (
        send("GET", "/feeds/misp/manifest.json", headers=conditional).status_code == 200
    )

    second = misp_event(alert)
    update = cap_message(alert)
    assert second.timestamp > first.timestamp
    assert [item.uuid for item in second.attributes if item.deleted] == [
        item.uuid for item in first.attributes if item.type == "ip-dst"
    ]
    assert (issued.msg_type.value, update.msg_type.value) == (
        "Alert",
        "Update",
    ) and issued.identifier in update.references

    call("POST", f"/alerts/{alert}/cancel", {})
    assert all(
        item.deleted and not item.to_ids for item in misp_event(alert).attributes
    )
    assert cap_message(alert).msg_type.value == "Cancel"
    assert javascript("csaf", [advisory, csaf_document(alert)]) == []
    assert javascript("csaf", [{"document": {}}]), (
        "the validator accepted an invalid document"
    )

    expired = publish(**FULL | {"expires": "2026-02-01T00:00:00Z"})
    until("expiry", lambda: misp_event(expired).info.startswith("EXPIRED"))
    assert not any(item.to_ids for item in misp_event(expired).attributes)


def cap_areas_are_valid_and_survive_an_import():
    area = {
        "description": "North & east",
        "codes": ["UA-63"],
        "polygons": ["50,36 50.2,36 50.2,36.4 50,36"],
        "circles": ["50,36 5"],
    }
    alert = publish(countries=["UA"], areas=[area])
    assert len(cap_message(alert).infos[0].areas) == 1, (
        "a country must not widen the area"
    )

    xml = send("GET", f"/feeds/cap/{alert}.xml").content
    pathlib.Path("export.xml").write_bytes(xml)
    assert json.loads(vatra("alert", "import", "export.xml", "--json"))["skipped"] == 1

    pathlib.Path("export.xml").write_bytes(
        xml.replace(call("GET", "/charter")["founding_hash"][:16].encode(), b"0" * 16)
    )
    assert json.loads(vatra("alert", "import", "export.xml", "--json"))["new"] == 1

    [copy] = call("GET", "/alerts?external_id=cap:*")["items"]
    assert (copy["areas"], copy["countries"], copy["tlp"]) == ([area], ["UA"], "green")


def misp_feed_supports_all_types_and_large_alerts():
    kinds = [
        kind for kind in pymisp.MISPEvent().describe_types["types"] if " " not in kind
    ] + ["made-up"]
    digits = {
        "md5": 32,
        "sha1": 40,
        "sha224": 56,
        "sha256": 64,
        "sha384": 96,
        "sha512": 128,
        "sha3-256": 64,
        "sha3-512": 128,
    }

    def value(kind, n):
        valid = {name: f"{n:0{count}x}" for name, count in digits.items()} | {
            "port": "443",
            "url": f"https://{n}.example/",
        }
        valid |= dict.fromkeys(("ip", "ip-src", "ip-dst"), f"2001:db8::1:{n + 1:x}")
        valid |= dict.fromkeys(("domain", "hostname"), f"{n}.example")
        valid |= dict.fromkeys(("email", "email-src", "email-dst"), f"{n}@bad.example")

        return "|".join(valid.get(part, f"value-{n}") for part in kind.split("|"))

    items = [
        {
            "iid": f"i{n}",
            "type": kinds[n % len(kinds)],
            "value": value(kinds[n % len(kinds)], n),
        }
        for n in range(1500)
    ]
    assert {
        item.value for item in misp_event(publish(indicators=items)).attributes
    } == {item["value"] for item in items}


def feeds_enforce_clearance():
    hidden = FULL | {"title": "MARKER", "audience": ["LT"]}
    amber = publish(**hidden | {"tlp": "amber"})
    red = publish(**hidden | {"tlp": "red"})
    sealed_green = publish(**hidden | {"tlp": "green"})

    assert misp_file(amber)["Event"]["distribution"] == 0
    assert not (
        misp_file(red) or misp_file(amber, GREEN) or misp_file(sealed_green, GREEN)
    )

    call("PATCH", f"/alerts/{sealed_green}", {"tlp": "red"})
    assert all(item.deleted for item in misp_event(sealed_green).attributes)
    assert (
        "<msgType>Cancel" in send("GET", f"/feeds/cap/{sealed_green}.xml", GREEN).text
    )

    files = [
        "/feeds/cap.atom",
        "/feeds/misp/manifest.json",
        "/api/ops/collections/alerts/objects/?match[type]=report",
    ]
    files += [
        path.format(alert)
        for alert in (amber, red, sealed_green)
        for path in ("/feeds/cap/{}.xml", "/feeds/csaf/2026/{}.json")
    ]

    for file in files:
        assert (
            "MARKER" in send("GET", file).text
            and "MARKER" not in send("GET", file, GREEN).text
        ), file
        assert send("GET", file, "wrong").status_code == 401


def roster_parses_as_vcard():
    name = "Чергова зміна; " + "дуже, " * 20 + "довга"
    keys = [
        {
            "kind": "openpgp",
            "fingerprint": "AB12",
            "url": "https://cert.example/a,b.asc",
        }
    ]

    call(
        "POST",
        "/contacts",
        {
            "name": name,
            "phones": [{"number": "+380 44 000 00 00", "usage": "emergency"}],
            "keys": keys,
        },
    )

    call("DELETE", "/contacts/" + call("POST", "/contacts", {"name": "Has left"})["id"])
    cards = send("GET", "/feeds/roster/UA.vcf")
    [card] = vobject.readComponents(cards.text)
    assert (card.fn.value, card.tel.value, card.key.value) == (
        name,
        "+380 44 000 00 00",
        "https://cert.example/a%2Cb.asc",
    )
    assert max(map(len, cards.content.split(b"\r\n"))) <= 75
    assert card.n.value.family == name


def shifts_parse_as_single_utc_events():
    person = call(
        "POST",
        "/contacts",
        {
            "name": "Олена Коваль",
            "party": "person",
            "phones": [{"number": "+380 50 555 0100"}],
        },
    )["id"]

    # Kyiv sets its clocks back during this night, so the shift lasts 13 hours.
    shift = {
        "id": "night",
        "person": person,
        "from": "2027-10-30T17:00:00Z",
        "to": "2027-10-31T06:00:00Z",
    }
    call("POST", "/contacts", {"name": "Desk", "tz": "Europe/Kyiv", "shifts": [shift]})
    [event] = vobject.readOne(send("GET", "/feeds/shifts/UA.ics").text).vevent_list
    assert (
        event.summary.value == "UA on call: Олена Коваль"
        and "+380 50 555 0100" in event.description.value
    )
    assert (event.dtstart.value.isoformat(), event.dtend.value.isoformat()) == (
        "2027-10-30T17:00:00+00:00",
        "2027-10-31T06:00:00+00:00",
    )


assert send("GET", "/feeds/misp/manifest.json").json() == {}
round_trip_preserves_documented_fields()
feeds_reflect_updates_cancellation_and_expiry()
cap_areas_are_valid_and_survive_an_import()
misp_feed_supports_all_types_and_large_alerts()
feeds_enforce_clearance()
roster_parses_as_vcard()
shifts_parse_as_single_utc_events()
