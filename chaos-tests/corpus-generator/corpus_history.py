"""The history in the frozen corpus. Imported by corpus.py.

The title of each record names the rule of docs/reference/protocol.md that it shows. A story is a generator that yields
twice: it prepares its records, edits them during the partition, and continues after the partition has healed.
"""

import shutil
from pathlib import Path

from corpus_lab import keys_of, wait_until

# The members, with their numbers of nodes.
MEMBERS = {"UA": 3, "LT": 2, "PL": 1, "EE": 1, "LV": 1}
WRITERS = ["LT", "PL", "UA"]
PARAGRAPHS = "The first paragraph.\n\nThe second paragraph.\n\nThe third paragraph."


def day(number):
    return f"2026-01-{number:02}T06:30:00Z"


def indicator(number, **fields):
    value = f"host-{number}.example"
    return {"iid": f"i-{number}", "type": "domain", "value": value, **fields}


class History:
    def __init__(self, lab):
        self.lab = lab
        # The records that UA must not show, with the reason.
        self.absent = {}

        # The partition leaves ua-1 with ua-3, and ua-2 with LT. The other members form the third side.
        self.ua, self.ua2, self.ua3 = (lab.nodes[f"ua-{n}"] for n in (1, 2, 3))
        self.lt, self.lt2 = lab.nodes["lt-1"], lab.nodes["lt-2"]
        self.pl, self.ee, self.lv = (lab.nodes[f"{m}-1"] for m in ("pl", "ee", "lv"))

    def play(self):
        sides = [self.ua, self.ua3], [self.ua2, self.lt, self.lt2]
        for node in [*sides[0], *sides[1], self.pl, self.ee, self.lv]:
            node.start()

        self.pruning()

        stories = [
            self.every_field(),
            self.scalar_rules(),
            self.set_rules(),
            self.causality(),
            self.endings(),
            self.imports(),
            self.responses(),
            self.contacts(),
            self.parts(),
            self.sealing(),
            self.readdressing(),
            self.erasures(),
        ]

        advance(stories)
        with self.lab.partition(*sides):
            advance(stories)
        advance(stories)

        self.exercise()
        self.key_changes()
        self.former_members()

    def shared(self, title, **fields):
        """Publishes an alert that one member on each side of the partition may edit."""
        return self.ua.publish(title, writers=WRITERS, **fields)

    def pruning(self):
        """Comes first, and ends the retention policy again, so that no later reader of the corpus prunes anything."""
        ua, ua2, lt = self.ua, self.ua2, self.lt
        self.lab.amend_charter(ua, MEMBERS, ["retention", "2s"], ["grace", "1s"])

        with self.lab.partition([ua2]):
            title = "Tombstone: imported again by a node that missed the ending"
            imported = ua.mirror("pruned", title)
            ua.publish("Pruning: an active alert between pruned entries")
            sealed = ua.publish("Pruned", tlp="amber", audience=["LT", "UA"])
            self.absent[sealed] = "pruned"

            self.lab.converge(ua.group)
            for record in imported, sealed:
                ua.end(record, "resolve")

            def is_pruned():
                paths = (f"/alerts/{record}" for record in (imported, sealed))
                return all(lt.send("GET", path)[0] == 404 for path in paths)

            wait_until("a checkpoint", is_pruned)

            group = ["group", "NORTH", "EE", "LT", "LV"]
            self.lab.amend_charter(ua, MEMBERS, ["retention"], ["grace", "14d"], group)
            ua2.mirror("pruned", title)

    def every_field(self):
        related = self.lt.publish("Only the required fields", sectors=["water"])
        area = {
            "description": "River delta",
            "codes": ["UA-51"],
            "geocodes": {"NUTS": ["XX1", "XX2"], "EMMA_ID": ["XX001"]},
            "polygons": ["45.1,29.1 45.2,29.1 45.2,29.2 45.1,29.1"],
            "circles": ["45.15,29.15 12.5"],
        }
        full = self.shared(
            'Every field: "quotes", \\, кирилиця, ąčę and 🔥',
            kind="outage",
            event="Power failure",
            severity="extreme",
            sectors=["communications", "energy"],
            tlp="clear",
            body=PARAGRAPHS,
            instruction="Check remote access.\n\n\tThen report.",
            lang="en",
            translations={
                "uk": {
                    "title": "Усі поля",
                    "event": "Відмова",
                    "body": "Текст",
                    "instruction": "Перевірте доступ",
                    "areas": {"River delta": "Дельта"},
                }
            },
            urgency="immediate",
            certainty="observed",
            confidence=85,
            effective=day(2),
            onset=day(1),
            expires=day(9),
            countries=["EU", "UA"],
            areas=[area],
            classification=["availability:outage"],
            handling=["no-automated-action", "pap:amber"],
            references=[
                {"url": "https://cert.example/1", "source": "CERT", "hash": "ab" * 32},
                {"source": "CERT", "id": "2"},
                {"id": "ticket-3"},
            ],
            vulnerabilities=["CVE-2026-0001"],
            indicators=[
                indicator(
                    1,
                    pattern="[domain-name:value = 'host-1.example']",
                    valid_from=day(1),
                    valid_until=day(20),
                    to_ids=True,
                    first_seen=day(1),
                    last_seen=day(2),
                    modified=day(3),
                    comment="Controller",
                ),
                {"iid": "i-2", "type": "ip-dst", "value": "192.0.2.7"},
                indicator(3, to_ids=False),
            ],
            attachments=[
                {"sha256": "cd" * 32, "size": 9, "mime": "text/plain", "name": "a.txt"}
            ],
            timeline=[{"at": day(1), "author": "Dispatch", "text": "Loss of view"}],
            supersedes=["01" * 16],
            related=[related],
            actions=["isolate", "report-sightings"],
        )
        corrected = self.shared("A minor corection", body="Text")
        for kind, severity in [
            ("threat", "unknown"),
            ("vulnerability", "minor"),
            ("campaign", "moderate"),
            ("advisory", "severe"),
            ("request", "extreme"),
        ]:
            title = f"The class follows from the severity {severity}: {kind}"
            self.pl.publish(title, kind=kind, severity=severity)
        yield

        self.ua.edit(corrected, title="A minor correction", minor=True)
        self.lt.respond(full, acknowledged={"by": "Rasa"})
        yield

    def scalar_rules(self):
        ua, lt, pl = self.ua, self.lt, self.pl
        newest = self.shared("Newest", urgency="future", event="Flood")
        highest = self.shared("Highest: severity and expires", expires=day(5))
        lowest = self.shared("Lowest: confidence and class", confidence=90)
        cleared = self.shared("Clearing", confidence=50, expires=day(5), event="Storm")
        equal = self.shared("Equal concurrent values are no conflict")
        label = self.shared("Monotonic: tlp", tlp="clear")
        merged = self.shared("Paragraphs: separate edits", body=PARAGRAPHS)
        clashing = self.shared("Paragraphs: clashing edits", body=PARAGRAPHS)
        rewritten = self.shared("Paragraphs: rewritten afterwards", body=PARAGRAPHS)
        yield

        pl.edit(newest, title="Newest: first", urgency="past", instruction="Wait")
        ua.edit(newest, title="Newest: second", urgency="expected", onset=day(3))
        lt.edit(newest, title="Newest: third", urgency="past", onset=day(2))

        lt.edit(highest, severity="extreme", expires=day(7))
        ua.edit(highest, severity="minor", expires=day(9))
        pl.edit(highest, severity="severe", expires=day(6))

        ua.edit(lowest, confidence=20, **{"class": "routine"})
        lt.edit(lowest, confidence=70, **{"class": "priority"})
        pl.edit(lowest, confidence=40, **{"class": "bulk"})

        ua.edit(cleared, confidence=80, expires=day(4), event="Gale")
        lt.edit(cleared, confidence=None, expires=None, event=None)

        for node in ua, lt:
            node.edit(equal, severity="severe", certainty="likely")

        lt.edit(label, tlp="green")
        ua.edit(label, certainty="possible")

        for record in merged, clashing, rewritten:
            ua.edit(record, body=PARAGRAPHS.replace("first", "opening"))
        lt.edit(merged, body=PARAGRAPHS.replace("third", "closing"))
        for record in clashing, rewritten:
            lt.edit(record, body=PARAGRAPHS.replace("first", "initial"))
        yield

        pl.edit(rewritten, body="One text replaces both.")

    def set_rules(self):
        ua, lt, pl = self.ua, self.lt, self.pl
        added = self.shared(
            "Add wins",
            sectors=["energy", "water"],
            countries=["LT", "PL"],
            indicators=[indicator(1), indicator(2), indicator(3)],
            translations={"lt": {"title": "Pirmas"}},
        )
        timeline = self.shared("Grow only: timeline")
        yield

        ua.edit(added, countries={"remove": ["LT"]})
        ua.edit(added, countries={"add": ["LT", "UA"]})
        ua.edit(added, indicators={"add": [indicator(1, comment="Edited by UA")]})
        ua.edit(added, indicators={"add": [indicator(2, comment="Edited by UA")]})
        pl.edit(added, indicators={"add": [indicator(2, comment="Edited by PL")]})
        pl.edit(added, translations={"lt": {"title": "Antras"}})
        lt.edit(
            added,
            sectors={"remove": ["water"], "add": ["health"]},
            countries={"remove": ["LT", "PL"]},
            indicators={"remove": ["i-1", "i-3"]},
            translations={"lt": None},
        )

        for node, number in (ua, 3), (lt, 2), (pl, 3):
            node.edit(timeline, timeline=[{"at": day(number), "text": node.name}])
        yield

    def causality(self):
        ua, lt, pl = self.ua, self.lt, self.pl
        settled = self.shared("A later edit replaces only the values of its field")
        sequence = self.shared("Highest and lowest do not apply to edits in sequence")
        for node, severity, confidence in [
            (lt, "extreme", 10),
            (pl, "severe", 30),
            (lt, "minor", 60),
        ]:
            self.lab.converge()
            node.edit(sequence, severity=severity, confidence=confidence)
        yield

        ua.edit(settled, severity="extreme", event="Fire")
        lt.edit(settled, severity="severe", event="Smoke")
        lt.edit(settled, certainty="likely")
        yield

        pl.edit(settled, severity="minor")

    def endings(self):
        ua, lt, pl = self.ua, self.lt, self.pl
        plain = self.shared("Ending: a concurrent response does not dispute it")
        disputed = self.shared("Ending: a concurrent edit disputes it")
        repeated = self.shared("Ending: disputed, and then repeated")
        later = self.shared("Ending: a later edit does not dispute it", tlp="clear")
        three = self.shared("Ending: resolved precedes superseded and cancelled")
        two = self.shared("Ending: superseded precedes cancelled")
        mixed = self.shared("Ending: only one of two is disputed")
        labelled = self.shared("Ending: relabelled while cancelled", tlp="clear")
        replaced = self.shared("Ending: relabelled while superseded", tlp="clear")
        yield

        for record in plain, disputed, repeated, labelled:
            ua.end(record, "cancel")
        lt.respond(plain, assessment="not-affected")
        lt.edit(disputed, severity="severe")
        lt.edit(repeated, severity="severe")

        ua.end(three, "resolve")
        for record in three, two:
            lt.edit(record, status="superseded")
            pl.end(record, "cancel")

        ua.end(mixed, "resolve")
        lt.edit(mixed, certainty="unlikely")
        lt.end(mixed, "cancel")

        for record in later, replaced:
            ua.edit(record, status="superseded")
        lt.edit(labelled, tlp="green")
        lt.edit(replaced, tlp="green")
        yield

        pl.end(repeated, "resolve")
        lt.edit(later, tlp="green")

    def imports(self):
        ua, ua2 = self.ua, self.ua2
        titles = {
            "person": "Import: a person's value discards an automatic one",
            "source-time": "Import: the later source time wins",
            "removal": "Import: a person's removal wins",
            "dropped": "Import: a removal with a later source time wins",
            "ending": "Import: an automatic edit does not dispute an ending",
            "disputed": "Import: a person disputes an automatic ending",
            "statuses": "Import: all automatic endings count",
            "overruled": "Import: a person's ending discards an automatic one",
            "twice": "Import: created on both sides",
        }

        def mirror(node, name, number, **fields):
            fields = {"indicators": [indicator(1), indicator(2)], **fields}
            return node.mirror(
                name, titles[name], source_modified=day(number), **fields
            )

        ids = {name: mirror(ua, name, 1) for name in titles if name != "twice"}
        edited = [indicator(1), indicator(2, comment="Edited at the source")]
        yield

        ua.edit(ids["person"], severity="minor")
        mirror(ua2, "person", 2, severity="extreme", event="Added at the source")

        mirror(ua, "source-time", 3, severity="minor", event="Newer")
        mirror(ua2, "source-time", 2, severity="severe", event="Older")

        ua.edit(ids["removal"], indicators={"remove": ["i-2"]})
        mirror(ua2, "removal", 2, indicators=edited)

        mirror(ua, "dropped", 3, indicators=[indicator(1)])
        mirror(ua2, "dropped", 2, indicators=edited)

        ua.end(ids["ending"], "cancel")
        mirror(ua2, "ending", 2, severity="severe")

        mirror(ua, "disputed", 2, source_status="resolved")
        ua2.edit(ids["disputed"], certainty="observed")

        mirror(ua, "statuses", 2, source_status="resolved")
        mirror(ua2, "statuses", 3, source_status="cancelled")

        ua.end(ids["overruled"], "cancel")
        mirror(ua2, "overruled", 2, source_status="resolved")

        mirror(ua, "twice", 2, severity="minor", tlp="clear")
        mirror(ua2, "twice", 1, severity="severe", countries=["UA"])
        yield

    def responses(self):
        ua, ua2, lt, pl = self.ua, self.ua2, self.lt, self.pl
        record = pl.publish("Responses", severity="severe", indicators=[indicator(1)])
        yield

        lt.respond(
            record,
            acknowledged={"by": "Rasa"},
            assessment="affected",
            impact={"sectors": ["energy"], "outlook": "worsening", "text": "Two sites"},
            assistance="requested",
            assistance_text="Spare relays",
            agreement="strongly-agree",
            note="On reserve",
            contact="Duty desk",
            advisories=[
                {
                    "url": "https://cert.example/lt/1",
                    "lang": "lt",
                    "title": "Įspėjimas",
                    "published": day(4),
                }
            ],
            sightings=[
                {
                    "id": "s-1",
                    "of": "i-1",
                    "kind": "seen",
                    "first_seen": day(1),
                    "last_seen": day(2),
                    "count": 3,
                    "where": "Proxy",
                    "source": "Sensor",
                    "values": ["host-1.example"],
                }
            ],
        )
        correction = {"id": "s-2", "kind": "false-positive", "replaces": "s-1"}
        lt.respond(record, sightings=[correction])
        lt.comment(record, "Do you see this too?", to="UA", by="Rasa")
        self.ee.respond(record, assessment="not-affected", agreement="disagree")

        # Two nodes of one member write the same response.
        ua.respond(record, acknowledged={"by": "Olena"}, assessment="investigating")
        ua.respond(record, sightings=[{"id": "s-3", "kind": "not-seen"}], note="Calm")
        ua.comment(record, "Checking")
        ua2.respond(record, acknowledged={"by": "Taras"}, assessment="contained")
        ua2.respond(record, sightings=[{"id": "s-4", "kind": "true-positive"}])
        ua2.respond(record, assistance="offered")

        pl.edit(record, severity="extreme")
        yield

        ua.comment(record, "Yes, since Monday")
        pl.cli("duty", "clear", record)

    def contacts(self):
        ua, ua2 = self.ua, self.ua2
        phones = [{"number": f"+1 202 555 010{digit}"} for digit in range(3)]
        shift = {"id": "s-1", "person": "Olena", "from": day(1), "to": day(2)}
        sets = {
            "emails": [{"address": "Duty@cert.example", "usage": "alerts"}],
            "chat": [{"service": "matrix", "address": "@duty:cert.example"}],
            "keys": [
                {
                    "kind": "openpgp",
                    "fingerprint": "0123 4567 89AB CDEF",
                    "expires": day(30),
                    "url": "https://cert.example/key.asc",
                }
            ],
            "languages": ["en", "uk"],
            "groups": ["Night desk"],
        }
        self.lt.add_contact(
            "Every field",
            external_id="desk",
            party="team",
            role="duty-officer",
            agency="Example agency",
            team="Example team",
            team_type="national",
            ti_status="accredited",
            constituency="Operators of essential services",
            phones=[
                {
                    "number": "+1 (202) 555-0199",
                    "usage": "emergency",
                    "tz": "Europe/Vilnius",
                    "comment": "Any hour",
                }
            ],
            hours=[{"days": ["mon", "fri"], "from": "08:00", "to": "24:00"}],
            tz="Europe/Vilnius",
            holidays="1 January",
            shifts=[{**shift, "duty": "backup", "note": "First week"}],
            tlp="clear",
            tlp_clearance="amber+strict",
            valid_from=day(1),
            valid_until=day(31),
            last_verified=day(2),
            rfc2350="https://cert.example/rfc2350.txt",
            security_txt="https://cert.example/.well-known/security.txt",
            note="Ask for the duty officer",
            **sets,
        )
        removed = ua.add_contact(
            "Remove wins, but not for shifts", phones=phones, shifts=[shift], **sets
        )
        scalars = ua.add_contact("Highest, lowest and paragraphs", note=PARAGRAPHS)
        left = ua.add_contact("Left wins")
        yield

        ua.edit_contact(
            removed,
            phones={"remove": [phones[0]["number"]]},
            emails=[],
            chat=[],
            shifts={"remove": ["s-1"]},
            languages={"remove": ["en"]},
        )
        ua.edit_contact(removed, phones={"add": [{**phones[1], "usage": "mobile"}]})
        ua2.edit_contact(
            removed,
            phones={"add": [{**phone, "usage": "fax"} for phone in phones[:2]]},
            emails={"add": [{"address": "duty@cert.example", "usage": "abuse"}]},
            shifts={"add": [{**shift, "person": "Taras"}]},
        )

        for node, clearance, number, role, word in [
            (ua, "green", 20, "head", "first"),
            (ua2, "red", 10, "press", "third"),
        ]:
            node.edit_contact(
                scalars,
                tlp_clearance=clearance,
                valid_from=day(number - 9),
                valid_until=day(number),
                last_verified=day(number - 5),
                role=role,
                note=PARAGRAPHS.replace(word, "edited"),
            )

        ua.call("DELETE", f"/contacts/{left}")
        ua2.edit_contact(left, team="Edited concurrently")
        yield

    def parts(self):
        ua, lt = self.ua, self.lt
        indicators = [indicator(number) for number in range(560)]
        record = self.shared("Parts: edited on both sides", indicators=indicators)
        lt.publish(
            "Parts: sealed",
            indicators=indicators[:260],
            tlp="amber",
            audience=["LT", "UA"],
        )

        attached = self.shared("A file of two chunks")
        lines = (f"Line {number} of the evidence\n" for number in range(2000))
        Path("evidence.txt").write_text("".join(lines))
        ua.cli(
            "alert", "attach", attached, "evidence.txt", "--media-type", "text/plain"
        )
        yield

        ua.edit(record, indicators={"remove": ["i-555"], "add": [indicator(600)]})
        lt.edit(record, indicators={"add": [indicator(600), indicator(601)]})
        yield

    def sealing(self):
        ua, lt, pl = self.ua, self.lt, self.pl
        record = self.shared(
            "Sealed: edited on all sides", tlp="amber", audience=WRITERS
        )
        ua.publish("Sealed: for its owner only", tlp="red", audience=["UA"])
        ua.cli("duty", "note", "A note for the next shift")
        lt.publish("Sealed: for a group and UA", tlp="amber", audience=["@NORTH", "UA"])
        pl.publish("Sealed: for all, although green", audience=["@all"])
        lt.publish(
            "Sealed: with an external id and a long body",
            external_id="ticket-1",
            body=" ".join(f"Sentence {number}." for number in range(600)),
            tlp="amber+strict",
            audience=["LT", "UA"],
        )
        contact = ua.add_contact("Sealed", tlp="amber", audience=["PL", "UA"])

        others = {"tlp": "amber", "audience": ["LT", "PL"]}
        self.absent[lt.publish("Not for UA", **others)] = "sealed for other members"
        self.absent[pl.add_contact("Not for UA", **others)] = "sealed for other members"
        yield

        lt.edit(record, tlp="red", severity="minor")
        pl.edit(record, tlp="amber+strict", severity="extreme")
        pl.respond(record, acknowledged={"by": "Marek"})
        ua.edit(record, countries=["UA"])
        self.ua2.edit_contact(contact, phones=[{"number": "+1 202 555 0142"}])
        yield

    def readdressing(self):
        ua, lt = self.ua, self.lt
        sealed = {"tlp": "amber", "audience": ["LT", "UA"], "writers": ["LT", "UA"]}
        widened = ua.publish("Readdressed: to more members", **sealed)
        opened = ua.publish("Readdressed: to the federation", **sealed)
        ended = ua.publish("Readdressed: while it was resolved", **sealed)
        hidden = lt.publish("Readdressed: away from UA", **sealed)
        yield

        ua.readdress(widened, audience=WRITERS, reason="PL is affected")
        ua.readdress(opened, audience=["@federation"], tlp="green")
        copy = ua.readdress(ended, audience=WRITERS)
        lt.end(ended, "resolve")
        self.absent[lt.readdress(hidden, audience=["LT", "PL"])] = (
            "sealed for other members"
        )
        yield

        wait_until(
            "the ending of the copy",
            lambda: ua.get(f"/alerts/{copy}")["status"] == "resolved",
        )

    def erasures(self):
        ua, ua2, lt = self.ua, self.ua2, self.lt
        sealed = {"tlp": "amber", "audience": ["LT", "UA"]}
        hidden = [
            self.shared("Erased: edited concurrently", indicators=[indicator(1)]),
            ua.publish("Erased: sealed", external_id="erased-1", **sealed),
            ua.add_contact("Erased: a contact"),
        ]
        deleted = [
            ua.publish("Deleted", external_id="erased-2", indicators=[indicator(2)]),
            ua.publish("Deleted: sealed", **sealed),
        ]
        yield

        for record in hidden:
            ua.erase(record)
            self.absent[record] = "erased"
        for record in deleted:
            ua.erase(record, "--now", "--member", keys_of("UA"))
            self.absent[record] = "erased and deleted"
        lt.edit(hidden[0], severity="severe")
        lt.respond(deleted[0], assessment="affected")

        twice = ua.mirror("erased-3", "Erased: imported on both sides")
        ua.erase(twice)
        ua2.mirror("erased-3", "Erased: imported on both sides")
        self.absent[twice] = "erased"
        yield

    def exercise(self):
        ua, lt = self.ua, self.lt
        ua.cli("exercise", "start", "lantern", "--members", "UA,LT", "--until", "1h")
        record = ua.publish("Exercise", exercise="lantern", severity="severe")

        def is_received():
            responses = ua.get(f"/alerts/{record}").get("responses", {})
            return "received_at" in responses.get("LT", {})

        wait_until("the exercise at LT", is_received)
        lt.respond(record, acknowledged={"by": "Rasa"})
        self.lab.converge()
        ua.cli("exercise", "stop", "lantern")

    def key_changes(self):
        ua, lt, lt2, pl = self.ua, self.lt, self.lt2, self.pl
        ua.cli("member", "rekey", "--member", keys_of("UA"))
        for node in self.ua2, self.ua3:
            node.cli("node", "key", "add", *keys_of("UA").glob("sealing*.key"))
        self.lab.converge()
        lt.publish("Sealed: to a replacement key", tlp="amber", audience=["LT", "UA"])

        rotated = pl.publish("Rotation: written with the old key")
        self.lab.converge()
        pl.stop()
        pl.cli("node", "rotate-key", "--member", keys_of("PL"))
        pl.start()
        self.lab.converge()
        pl.edit(rotated, event="Edited with the new key")

        # An erasure in its grace period is void once its key is revoked, although its entry remains valid.
        restored = lt2.publish("Revocation: the erasure of this alert is void")
        kept = lt2.publish("Revocation: the erasure of this alert is kept")
        lt2.erase(kept, "--now", "--member", keys_of("LT"))
        self.absent[kept] = "erased by a key that was revoked later"
        lt2.erase(restored)
        self.lab.converge()

        with self.lab.partition([lt2]):
            self.absent[lt2.publish("Written by a thief")] = "beyond a cutoff"
            lt2.cli("bundle", "export", "revoked.bundle", "--for=UA", "--unencrypted")
            lt2.stop()
            shutil.rmtree(lt2.dir)
            lt.cli("node", "revoke", lt2.name, "--stolen", "--member", keys_of("LT"))

    def former_members(self):
        ua, ee, lv = self.ua, self.ee, self.lv
        ee.publish("Former member: ends with its removal")
        ee.publish("Former member: another writer remains", writers=["EE", "UA"])
        ee.end(ee.publish("Former member: had ended before"), "resolve")
        ee.add_contact("Former member: ends with its removal")
        erased = ee.add_contact("Erased by the charter")
        self.absent[erased] = "erased by the charter"
        lv.publish("Former member: stays ended after a readmission")

        self.lab.converge()
        ee.stop()
        lv.stop()
        self.lab.amend_charter(ua, WRITERS, ["remove", "EE"], ["remove", "LV"])

        member_file = keys_of("LV") / "member.toml"
        self.lab.amend_charter(
            ua,
            WRITERS,
            ["add", member_file],
            ["erase-contacts", "EE", "--only", erased],
            ["quota", "20GiB"],
        )

        lv.start()
        self.lab.converge()
        lv.publish("Former member: written in a second term, by today's observer")
        lv.add_contact("Former member: written in a second term, by today's observer")

        self.lab.converge()
        lv.stop()
        self.lab.amend_charter(
            ua, WRITERS, ["add", member_file, "--observer"], ["revoke", lv.name]
        )
        self.lab.converge()


def advance(stories):
    for story in stories:
        next(story, None)
