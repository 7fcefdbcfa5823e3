"""Writes the vectors of a new generation of the frozen corpus: messages, framing, and inputs with a stated outcome.

Usage: corpus_vectors.py DIRECTORY

docs/reference/corpus.md describes the files. Requires the packages cbor2, cryptography and zstandard.
"""

import argparse
import json
import struct
import textwrap
from ipaddress import ip_address
from pathlib import Path

import cbor2
import zstandard
from corpus_encoding import (
    INCARNATION,
    NODE,
    NOW_MS,
    OTHER_NODE,
    STRANGER,
    Entry,
    alert,
    bundle,
    certificate,
    charter,
    descriptor,
    entries_section,
    epoch,
    frame,
    listed,
    log_id,
    number,
    opening,
    public,
    receipt,
    run,
    sha256,
    sized,
)

REPOSITORY = Path(__file__).resolve().parents[2]
DICTIONARY = REPOSITORY / "chaos-tests/corpus/1/alert-1.zdict"

LOG = log_id()
FIRST = opening()
SECOND = FIRST.then(cbor2.dumps(alert("Grid control down")), class_number=0)
RIVAL = FIRST.then(cbor2.dumps(alert("Grid control restored")), class_number=0)
FRONTIER_HASH = sha256(b"vatra frontier v1", LOG, struct.pack("<Q", 2), SECOND.hash())
REASON = "node key is revoked; " * 4


# A vector is a list of fields. Each is a pair of a comment and bytes.


def integer(name, value):
    return f"{name}: {value}", number(value)


def flag(name, value):
    return f"{name}: {str(value).lower()}", bytes([value])


def text(name, value):
    return f'{name}: "{value}"', sized(value.encode())


def joined(fields):
    return b"".join(content for _, content in fields)


def nested(name, fields):
    """Returns a byte string that consists of `fields`."""
    inner = [(f"  {comment}", content) for comment, content in fields]
    return [integer(f"length of {name}", len(joined(fields))), *inner]


def signed_body(label, fields):
    signature = NODE.sign(label + joined(fields))
    return [*nested("the body", fields), ("signature", signature)]


def signed_header(entry):
    return [
        (f"header of entry {entry.seq}", entry.header()),
        ("signature", entry.signature()),
    ]


def hello():
    return [
        integer("version", 6),
        integer("version_min", 6),
        ("certificate", sized(certificate())),
        ("founding", sha256(epoch())),
        integer("charter_epoch", 2),
        ("charter_hash", sha256(epoch(epoch()))),
        ("frontier_hash", FRONTIER_HASH),
        integer("clock", NOW_MS),
    ]


def beacon():
    ipv4 = b"\0" + ip_address("192.0.2.7").packed + number(4100)
    ipv6 = b"\1" + ip_address("2001:db8::7").packed + number(4101)
    neighbour = public(OTHER_NODE) + number(20) + b"\2"
    return [
        ("node", public(NODE)),
        integer("incarnation", INCARNATION),
        integer("opened", NOW_MS - 1000),
        integer("boot", 3),
        integer("counter", 70_000),
        integer("clock", NOW_MS),
        integer("charter_epoch", 2),
        ("charter_hash", bytes([0x11] * 8)),
        ("charter_state", bytes([0x22] * 8)),
        ("addresses: 192.0.2.7:4100", listed([ipv4])),
        ("lan_addresses: [2001:db8::7]:4101", listed([ipv6])),
        ("neighbours: one, 20 ms, metered", listed([neighbour])),
        flag("writable", True),
        flag("recovering", False),
        text("software", "corpus"),
        ("frontier_hash", FRONTIER_HASH),
        ("heights: the log at 2", listed([LOG + number(2)])),
        flag("complete", True),
        ("certificate: present", b"\1" + sized(certificate())),
    ]


def pulse():
    return [
        ("node", public(NODE)),
        integer("incarnation", INCARNATION),
        integer("boot", 3),
        integer("counter", 70_001),
        integer("clock", NOW_MS),
        ('receipt_for: "LT"', listed([sized(b"LT")])),
        flag("writable", True),
        ("frontier_hash", FRONTIER_HASH),
        ("heights: the log at 2", listed([LOG + number(2)])),
        ("ahead: the log from 5 to 9", listed([LOG + number(5) + number(9)])),
        ("digest: present; inputs, views", b"\1" + bytes([0x33] * 8 + [0x44] * 8)),
    ]


def want(classes):
    return [
        integer("request", 9),
        ("log", LOG),
        integer("from", 1),
        integer("to", 300),
        integer("classes", classes),
        integer("budget", 1 << 20),
    ]


def messages():
    """Returns the fields of each message, in the order of their numbers."""
    log = ("log", LOG)
    strays = ("items: one stray at 1", listed([number(1) + RIVAL.hash()]))
    lower, higher = sorted([SECOND, RIVAL], key=Entry.hash)

    return {
        "hello": hello(),
        "want-charter": [integer("after", 1)],
        "charter": [("two epochs", sized(charter(epoch(), epoch(epoch()))))],
        "frontier": [
            flag("complete", True),
            ("heads: the log at 2", listed([LOG + number(2) + SECOND.hash()])),
        ],
        "beacon": signed_body(b"vatra beacon v1", beacon()),
        "have": [("heights: the log at 2", listed([LOG + number(2)]))],
        "want": want(classes=6),
        "entries": [
            ("request: 9", b"\1" + number(9)),
            ("logs: one descriptor", listed([descriptor()])),
            ("runs: entries 0 and 1", listed([run(FIRST, SECOND)])),
        ],
        "done": [integer("request", 9), flag("more", True)],
        "fork": [
            ("descriptor", descriptor()),
            *signed_header(lower),
            *signed_header(higher),
        ],
        "probe": [log, integer("seq", 1)],
        "header": [log, integer("seq", 1), ("present", b"\1"), *signed_header(SECOND)],
        "want-stray-list": [log],
        "stray-list": [
            log,
            integer("place", 1),
            ("trunk: the hash of entry 0", b"\1" + FIRST.hash()),
            ("head", bytes([0x55] * 32)),
            flag("whole", True),
            strays,
        ],
        "want-strays": [integer("request", 10), log, strays],
        "resume": [("heard", FRONTIER_HASH)],
        "pulses": [integer("pulses", 1), *signed_body(b"vatra pulse v1", pulse())],
        "refused": [text("reason", "LT is not a member")],
        "site": [("bytes: the site format, and no content", sized(b"\xff\x01"))],
        "charter-part": [
            ("state hash", sha256(epoch())),
            integer("offset", 786_432),
            flag("last", True),
            ("bytes", sized(b"\x01\x02\x03")),
        ],
        "want-charter-part": [integer("offset", 786_432)],
    }


def framed(name, fields):
    length = len(joined(fields))
    return [(f"frame of {length} bytes: {name}", struct.pack("<I", length)), *fields]


def framing():
    prefix = ("prefix", b"\1\0")
    stream_hello = [
        prefix,
        ("lane: control", b"\0"),
        ("lanes: 8", b"\x08"),
        ("process: 7", struct.pack("<Q", 7)),
    ]
    reply = [
        prefix,
        ("lane: control", b"\0"),
        ("accepted", b"\1"),
        ("observed address: 192.0.2.7", ip_address("::ffff:192.0.2.7").packed),
        ("observed port: 4100", struct.pack("<H", 4100)),
        ("no two processes share the key", b"\0"),
    ]

    refused = number(17) + sized(REASON.encode())
    dictionary = zstandard.ZstdCompressionDict(DICTIONARY.read_bytes())
    compressed = zstandard.compress(refused)
    with_dictionary = zstandard.ZstdCompressor(dict_data=dictionary).compress(refused)

    return {
        "control-stream": [
            *framed("the stream hello", stream_hello),
            *framed("Refused", [("tag 0", b"\0"), ("the message", refused)]),
            *framed("the same", [("tag 1", b"\1"), ("zstd", compressed)]),
            *framed("the same", [("tag 2", b"\2"), ("zstd", with_dictionary)]),
        ],
        "control-reply": framed("the reply to the stream hello", reply),
        "unknown-lane-reply": framed(
            "the reply to a stream hello for lane 8",
            [prefix, ("lane: 8", b"\x08"), ("rejected", b"\0")],
        ),
    }


class Inputs:
    """Writes inputs, and the list of their outcomes."""

    def __init__(self, directory):
        self.directory = directory
        self.outcomes = {}

    def add(self, name, content, outcome, reason):
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_bytes(content)
        self.outcomes[name] = {"outcome": outcome, "reason": reason}

    def finish(self):
        outcomes = json.dumps(self.outcomes, indent=1, sort_keys=True)
        (self.directory / "outcomes.json").write_text(f"{outcomes}\n")


def add_refused_bundles(inputs):
    def add(name, content, outcome, reason):
        inputs.add(f"{name}.bundle", content, outcome, reason)

    def with_runs(*runs, own_certificate=None):
        return bundle([entries_section([descriptor(own_certificate)], runs)])

    section = entries_section([descriptor()], [run(FIRST, SECOND)])
    other_section = entries_section([descriptor()], [run(FIRST, RIVAL)])
    valid = bundle([section])
    add("valid", valid, "accepted", "12: each other bundle differs from this one")

    add(
        "text-mode",
        valid.replace(b"\r\n", b"\n", 1),
        "magic",
        "12: a transfer changed the line ending in the magic number",
    )
    add("truncated", valid[:-1], "truncated", "12: the end section is incomplete")
    add("trailing", valid + b"\0", "trailing", "12: data follows the end section")
    add(
        "bit-flipped",
        valid.replace(b"down", b"dawn"),
        "chain",
        "12: a section does not match its chain value",
    )
    add(
        "section-replaced",
        bundle([other_section], signed_sections=[section]),
        "chain",
        "12: the end section signs the chain of other sections",
    )
    add(
        "charter-replaced",
        bundle([section], named=charter(epoch(), epoch(epoch()))),
        "chain",
        "12: the manifest signs the hash of another charter",
    )
    add(
        "second-charter",
        bundle([section, (2, charter(epoch()))]),
        "malformed",
        "12: the charter is only the second section",
    )
    add(
        "manifest-signature",
        bundle([section], signer=STRANGER),
        "signature",
        "12: the certified key did not sign the manifest",
    )
    add(
        "other-federation",
        bundle([section], enclosed=charter(epoch(federation="elsewhere"))),
        "federation",
        "12: the founding hash differs from that of charter.vatra",
    )
    add(
        "charter-threshold",
        bundle([section], enclosed=charter(epoch(), signer=STRANGER)),
        "charter",
        "5: no member signed the epoch",
    )
    add(
        "exporter-not-admitted",
        bundle([section], exporter=certificate(root=STRANGER)),
        "admission",
        "12: no root key of the charter signed the exporter's certificate",
    )
    add(
        "origin-not-admitted",
        with_runs(run(FIRST, SECOND), own_certificate=certificate(root=STRANGER)),
        "admission",
        "12: no root key of the charter signed the certificate of a log",
    )
    add(
        "log-not-described",
        with_runs(run(opening(OTHER_NODE))),
        "malformed",
        "12: a run has no descriptor",
    )
    add(
        "entry-signature",
        with_runs(run(FIRST, SECOND).replace(b"down", b"dawn")),
        "entry",
        "2.1: the exporter altered a change, so the entry's signature is invalid",
    )
    add(
        "entry-prev",
        with_runs(run(Entry(1, bytes(32), SECOND.change))),
        "entry",
        "2.1: prev is zero in an entry other than entry 0",
    )

    same = SECOND.header() + SECOND.signature()
    add(
        "false-fork",
        bundle([section, (129, listed([descriptor() + same + same]))]),
        "fork",
        "7.4: two equal headers prove no fork",
    )


def add_later_bundles(inputs):
    def add(name, content, outcome, reason):
        inputs.add(f"later-{name}.bundle", content, outcome, f"16: {reason}")

    def with_other_log(extension):
        extended = certificate(OTHER_NODE, appended=[False, {extension: "x"}])
        descriptors = [descriptor(), descriptor(extended)]
        runs = [run(FIRST, SECOND), run(opening(OTHER_NODE, extended))]
        return bundle([entries_section(descriptors, runs)])

    runs = [run(FIRST, SECOND)]
    section = entries_section([descriptor()], runs)
    add("version", bundle([section], version=4), "later", "the bundle has version 4")
    add("section", bundle([section, (5, b"x")]), "later", "section 5 is not optional")
    add(
        "optional-section",
        bundle([section, (200, b"x")]),
        "accepted",
        "section 200 is optional",
    )
    add(
        "appended",
        bundle([entries_section([descriptor()], runs, b"x")], appended=["x"]),
        "accepted",
        "the manifest, the entries section and the end section have a further item",
    )

    unknown_class = FIRST.then(SECOND.change, class_number=9)
    add(
        "class",
        bundle([entries_section([descriptor()], [run(FIRST, unknown_class)])]),
        "accepted",
        "entry 1 has class 9",
    )

    third = SECOND.then(RIVAL.change)
    mixed = [run(FIRST), run(SECOND, version=4), run(third)]
    add(
        "header",
        bundle([entries_section([descriptor()], mixed)]),
        "partial",
        "entry 1 has header version 4; entries 0 and 2 are accepted",
    )
    add(
        "optional-extension",
        with_other_log(200),
        "accepted",
        "the certificate of the second log has extension 200",
    )
    add(
        "extension",
        with_other_log(1),
        "partial",
        "the certificate of the second log has extension 1; the first log is accepted",
    )

    defaults = [[], None, None, [8 << 30, 4 << 30], {}, {}]
    extended = charter(epoch(), epoch(epoch(), appended=[*defaults, "x"]))
    add(
        "epoch",
        bundle([section], enclosed=extended),
        "partial",
        "epoch 2 has a twelfth item; epoch 1 and the entries are accepted",
    )


def add_receipts(inputs):
    def add(name, content, outcome, reason):
        inputs.add(f"{name}.receipt", content, outcome, reason)

    add("valid", receipt(), "accepted", "12.1: a frontier file")
    add("signature", receipt(STRANGER), "signature", "12.1: another key signed it")
    add("later-version", receipt(version=4), "later", "16: it has version 4")
    add("later-item", receipt(appended=["x"]), "accepted", "16: a further item")


def add_frames(inputs):
    def add(name, message, outcome, reason):
        inputs.add(f"{name}.frame", frame(b"\0" + message), outcome, reason)

    add("truncated", number(8) + number(9), "malformed", "7.3: Done lacks a field")
    add("bool", number(8) + number(9) + b"\2", "malformed", "7.3: a bool is 2")
    add(
        "limit",
        number(17) + sized(b"x" * 1025),
        "limit",
        "7.3: the reason in Refused has 1,025 bytes",
    )
    add(
        "later-field",
        number(0) + joined(hello()) + b"x",
        "accepted",
        "16: Hello has a further field",
    )
    add(
        "later-hello",
        number(0) + number(9) + number(7) + b"x",
        "later",
        "16: Hello offers versions 7 to 9, and has another layout",
    )
    add("later-message", number(21) + b"x", "ignored", "16: message 21 is unknown")
    add(
        "later-filter",
        number(6) + joined(want(classes=99)),
        "accepted",
        "16: Want has an unknown class filter",
    )

    done = number(8) + number(9) + b"\0"
    undeclared = zstandard.ZstdCompressor(write_content_size=False).compress(done)
    inputs.add(
        "undeclared-size.frame",
        frame(b"\1" + undeclared),
        "malformed",
        "6: the zstd frame does not declare its content size",
    )
    inputs.add("later-packing.frame", frame(b"\3" + done), "later", "16: tag 3")


def add_changes(inputs):
    def add(name, content, outcome, reason):
        inputs.add(f"{name}.change", content, outcome, reason)

    fields = alert("Grid control down")
    valid = cbor2.dumps(fields)
    pairs = valid[1:]

    add("valid", valid, "accepted", "3: each other change differs from this one")
    add("trailing", valid + b"\0", "malformed", "3: a byte follows the map")
    add("indefinite", b"\xbf" + pairs + b"\xff", "malformed", "3: indefinite length")
    add("repeated-key", b"\xa6\x00\x01" + pairs, "malformed", "3: key 0 occurs twice")
    add(
        "tag",
        cbor2.dumps({**fields, 40: cbor2.CBORTag(1, 0)}),
        "malformed",
        "3: the value of an unknown key has a tag",
    )
    add(
        "writers",
        cbor2.dumps({**fields, 2: ["UA", "LT"]}),
        "malformed",
        "3: the writers are not sorted",
    )
    add(
        "later-key",
        cbor2.dumps({**fields, 40: ["x"]}),
        "accepted",
        "3.4: key 40 is unknown",
    )


def write_vector(path, fields):
    lines = []
    for comment, content in fields:
        indent = " " * (len(comment) - len(comment.lstrip()))
        lines.append(f"{indent}# {comment.lstrip()}")
        lines.extend(indent + line for line in textwrap.wrap(content.hex(), 96))

    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join(lines) + "\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path, help="such as chaos-tests/corpus/2")
    directory = parser.parse_args().directory

    for index, (name, fields) in enumerate(messages().items()):
        path = directory / f"messages/{index:02}-{name}.hex"
        write_vector(path, [integer("message number", index), *fields])

    for name, fields in framing().items():
        write_vector(directory / f"framing/{name}.hex", fields)

    inputs = Inputs(directory / "inputs")
    add_refused_bundles(inputs)
    add_later_bundles(inputs)
    add_receipts(inputs)
    add_frames(inputs)
    add_changes(inputs)
    inputs.finish()
    (inputs.directory / "charter.vatra").write_bytes(charter(epoch()))


if __name__ == "__main__":
    main()
