"""MISP, CAP, CSAF and vCard, read by the tools of their users, and what our own import brings back."""

import hashlib
import json
import pathlib

import feedparser
import pymisp
import vobject
from cap_tools.models import Alert
from lxml import etree
from node import FULL, ROOT, TOKEN, ask, call, javascript, publish, token, until, vatra
from xsdata.formats.dataclass.parsers import XmlParser
from xsdata.formats.dataclass.parsers.handlers import XmlEventHandler

XSD = etree.XMLSchema(file=ROOT / "crates/vatra-formats/data/cap/cap12.xsd")
GREEN = token("feeds", "green")


def misp_file(alert, reader=TOKEN):
    uuids = [uuid for uuid in ask("GET", "/feeds/misp/manifest.json", reader).json() if uuid[:8] == alert[:8]]
    return uuids and ask("GET", f"/feeds/misp/{uuids[0]}.json", reader).json()


def misp_event(alert, reader=TOKEN):
    event = pymisp.MISPEvent()
    event.load(misp_file(alert, reader))
    for attribute in event.attributes:
        assert attribute.type in event.describe_types["category_type_mappings"][attribute.category], attribute
    return event


def cap_message(alert):
    feed = feedparser.parse(ask("GET", "/feeds/cap.atom").content)
    assert not feed.bozo and feed.version == "atom10", feed
    [link] = [entry.links[0].href for entry in feed.entries if alert in entry.links[0].href]
    xml = ask("GET", link).content
    XSD.assertValid(etree.fromstring(xml))
    message = XmlParser(handler=XmlEventHandler).from_bytes(xml, Alert)
    assert message.infos[0].headline == etree.fromstring(xml).findtext("{*}info/{*}headline")
    return message


def csaf_document(alert):
    [path] = [path for path in ask("GET", "/feeds/csaf/index.txt").text.split() if alert in path]
    assert path in ask("GET", "/feeds/csaf/changes.csv").text
    return ask("GET", f"/feeds/csaf/{path}").json()


def our_import_brings_back_what_the_table_says():
    alert = publish(**FULL)
    stix = ask("GET", "/api/ops/collections/alerts/objects/").json()
    table = (ROOT / "docs/outputs.md").read_text().split("| field | STIX |")[1].split("\n\n")[0].splitlines()[2:]
    rows = [[cell.strip() for cell in line.split("|")[1:]] for line in table]
    assert set(FULL) <= {field for row in rows for field in row[0].split(", ")}

    def is_back(field, view):
        sent, got = FULL[field], view.get(field)
        if field == "indicators":
            return {(item["value"], item.get("to_ids")) for item in got or []} == {(item["value"], item["to_ids"]) for item in sent}
        if field == "references":
            return sent[0]["url"] in [item.get("url") for item in got or []]
        if isinstance(sent, list):
            return all(item in (got or []) for item in sent)
        return sent in (got or "") if field in ("title", "body") else sent == got

    copies = []
    for column, document in ((1, stix), (2, misp_file(alert)), (3, csaf_document(alert))):
        pathlib.Path("export.json").write_text(json.dumps(document))
        vatra("alert", "import", "export.json")
        copies.append(call("GET", "/alerts?limit=1")["items"][0]["id"])
        view = call("GET", f"/alerts/{copies[-1]}")
        promised = {field for row in rows if "↩" in row[column] for field in row[0].split(", ")} & set(FULL)
        back = {field for field in FULL if is_back(field, view)}
        assert promised == back, (column, promised - back, back - promised)

    call("POST", f"/alerts/{alert}/cancel", {})
    stix = ask("GET", "/api/ops/collections/alerts/objects/?match[type]=report").json()["objects"][-1:]
    for copy, document in zip(copies, ({"objects": stix}, misp_file(alert), csaf_document(alert))):
        pathlib.Path("export.json").write_text(json.dumps(document))
        vatra("alert", "import", "export.json")
        assert call("GET", f"/alerts/{copy}")["status"] == "cancelled", document


def every_change_reaches_the_consumer():
    alert = publish(**FULL)
    first, issued, advisory = misp_event(alert), cap_message(alert), csaf_document(alert)
    assert ("vulnerability", "CVE-2026-12345") in [(item.type, item.value) for item in first.attributes]
    assert f"{hashlib.md5(b'CVE-2026-12345').hexdigest()},{first.uuid}" in ask("GET", "/feeds/misp/hashes.csv").text
    assert [info.headline for info in issued.infos] == [FULL["title"], FULL["translations"]["uk"]["title"]]
    known = {"If-None-Match": ask("GET", "/feeds/misp/manifest.json").headers["ETag"]}
    assert ask("GET", "/feeds/misp/manifest.json", headers=known).status_code == 304

    call("PATCH", f"/alerts/{alert}", {"indicators": {"remove": ["a"]}})
    assert ask("GET", "/feeds/misp/manifest.json", headers=known).status_code == 200
    second, update = misp_event(alert), cap_message(alert)
    assert second.timestamp > first.timestamp
    assert [item.uuid for item in second.attributes if item.deleted] == [item.uuid for item in first.attributes if item.type == "ip-dst"]
    assert (issued.msg_type.value, update.msg_type.value) == ("Alert", "Update") and issued.identifier in update.references

    call("POST", f"/alerts/{alert}/cancel", {})
    assert all(item.deleted and not item.to_ids for item in misp_event(alert).attributes)
    assert cap_message(alert).msg_type.value == "Cancel"
    assert javascript("csaf", [advisory, csaf_document(alert)]) == []
    assert javascript("csaf", [{"document": {}}]), "the validator finds nothing in anything"

    expired = publish(**FULL | {"expires": "2026-02-01T00:00:00Z"})
    until("expiry", lambda: misp_event(expired).info.startswith("EXPIRED"))
    assert not any(item.to_ids for item in misp_event(expired).attributes)


def misp_takes_every_type_and_every_size():
    kinds = [kind for kind in pymisp.MISPEvent().describe_types["types"] if " " not in kind] + ["made-up"]
    items = [{"iid": f"i{n}", "type": kinds[n % len(kinds)], "value": f"value-{n}"} for n in range(1500)]
    assert {item.value for item in misp_event(publish(indicators=items)).attributes} == {item["value"] for item in items}


def no_feed_tells_more_than_its_reader_may_know():
    hidden = FULL | {"title": "MARKER", "audience": ["LT"]}
    amber, red, sealed_green = (publish(**hidden | {"tlp": tlp}) for tlp in ("amber", "red", "green"))
    assert misp_file(amber)["Event"]["distribution"] == 0
    assert not (misp_file(red) or misp_file(amber, GREEN) or misp_file(sealed_green, GREEN))
    call("PATCH", f"/alerts/{sealed_green}", {"tlp": "red"})
    assert all(item.deleted for item in misp_event(sealed_green).attributes)
    assert "<msgType>Cancel" in ask("GET", f"/feeds/cap/{sealed_green}.xml", GREEN).text
    files = ["/feeds/cap.atom", "/feeds/misp/manifest.json", "/api/ops/collections/alerts/objects/?match[type]=report"]
    files += [path.format(alert) for alert in (amber, red, sealed_green) for path in ("/feeds/cap/{}.xml", "/feeds/csaf/2026/{}.json")]
    for file in files:
        assert "MARKER" in ask("GET", file).text and "MARKER" not in ask("GET", file, GREEN).text, file
        assert ask("GET", file, "wrong").status_code == 401


def an_address_book_reads_the_roster():
    name = "Чергова зміна; " + "дуже, " * 20 + "довга"
    keys = [{"kind": "openpgp", "fingerprint": "AB12", "url": "https://cert.example/a,b.asc"}]
    call("POST", "/contacts", {"name": name, "phones": [{"number": "+380 44 000 00 00", "usage": "emergency"}], "keys": keys})
    call("DELETE", "/contacts/" + call("POST", "/contacts", {"name": "Has left"})["id"])
    cards = ask("GET", "/feeds/roster/UA.vcf")
    [card] = vobject.readComponents(cards.text)
    assert (card.fn.value, card.tel.value, card.key.value) == (name, "+380 44 000 00 00", "https://cert.example/a%2Cb.asc")
    assert max(map(len, cards.content.split(b"\r\n"))) <= 75


assert ask("GET", "/feeds/misp/manifest.json").json() == {}
our_import_brings_back_what_the_table_says()
every_change_reaches_the_consumer()
misp_takes_every_type_and_every_size()
no_feed_tells_more_than_its_reader_may_know()
an_address_book_reads_the_roster()
