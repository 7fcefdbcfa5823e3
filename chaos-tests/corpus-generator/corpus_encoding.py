"""An encoder for the formats of docs/reference/protocol.md, and a federation of one member to sign with.

It shares no code with Vatra, so the vectors that it writes test the specification against the implementation. Where a
function takes an argument only to break a rule, its default gives a valid value.
"""

import hashlib
import struct
from dataclasses import dataclass

import cbor2
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

ROOT = Ed25519PrivateKey.from_private_bytes(bytes([1] * 32))
NODE = Ed25519PrivateKey.from_private_bytes(bytes([2] * 32))
OTHER_NODE = Ed25519PrivateKey.from_private_bytes(bytes([3] * 32))
STRANGER = Ed25519PrivateKey.from_private_bytes(bytes([4] * 32))

MEMBER = "UA"
INCARNATION = 7
NOW_MS = 1_800_000_000_000
HEADER_VERSION = 3
BUNDLE_MAGIC = b"\x89VTB\r\n\x1a\n"
RECEIPT_MAGIC = b"\x89VTR\r\n\x1a\n"


def sha256(*parts):
    return hashlib.sha256(b"".join(parts)).digest()


def public(key):
    return key.public_key().public_bytes_raw()


def signed(key, label, body):
    """Returns the CBOR array of a body and its signature."""
    encoded = cbor2.dumps(body)
    return cbor2.dumps([encoded, key.sign(label + encoded)])


# Section 7.3


def number(value):
    if value < 251:
        return bytes([value])
    if value < 2**16:
        return b"\xfb" + struct.pack("<H", value)
    if value < 2**32:
        return b"\xfc" + struct.pack("<I", value)
    return b"\xfd" + struct.pack("<Q", value)


def sized(content):
    return number(len(content)) + content


def listed(items):
    return number(len(items)) + b"".join(items)


def frame(payload):
    return struct.pack("<I", len(payload)) + payload


# Sections 4 and 5


def certificate(key=NODE, root=ROOT, appended=()):
    body = [MEMBER, "kyiv", "kyiv-1", public(key), NOW_MS, 1, *appended]
    return signed(root, b"vatra certificate v1", body)


def epoch(previous=None, federation="example", appended=()):
    """Returns the body of the first epoch, or of the one after the body `previous`."""
    member = [MEMBER, "Ukraine", 1, public(ROOT), bytes(1216), ["ua.example:4100"]]
    position = [1, bytes(32)]
    if previous:
        position = [cbor2.loads(previous)[0] + 1, sha256(previous)]

    return cbor2.dumps([*position, federation, [member], [], *appended])


def charter(*epochs, signer=ROOT):
    items = []
    for body in epochs:
        signature = signer.sign(b"vatra charter v1" + body)
        items.append(cbor2.dumps([body, [[public(signer), signature]]]))

    return cbor2.dumps(items)


# Sections 1 to 3


def log_id(key=NODE):
    member = MEMBER.encode().ljust(8, b"\0")
    incarnation = struct.pack("<Q", INCARNATION)
    return sha256(b"vatra log v3", member, public(key), incarnation)[:16]


@dataclass
class Entry:
    """An unsealed entry with one change."""

    seq: int
    prev: bytes
    change: bytes
    class_number: int = 1
    key: Ed25519PrivateKey = NODE

    def timestamp(self):
        return (NOW_MS + self.seq) << 16

    def header(self):
        fields = [
            bytes([HEADER_VERSION]),
            b"ops".ljust(8, b"\0"),
            log_id(self.key),
            struct.pack("<Q", self.seq),
            self.prev,
            struct.pack("<Q", self.timestamp()),
            bytes([self.class_number]),
            struct.pack("<HI", 1, len(self.change)),
            sha256(sha256(self.change)),
            bytes(16 + 8),
        ]
        return b"".join(fields)

    def hash(self):
        return sha256(self.header())

    def signature(self):
        return self.key.sign(b"vatra entry v1" + self.header())

    def then(self, change, class_number=1):
        return Entry(self.seq + 1, self.hash(), change, class_number, self.key)


def opening(key=NODE, own_certificate=None):
    change = {0: 3, 9: own_certificate or certificate(key), 10: INCARNATION}
    return Entry(0, bytes(32), cbor2.dumps(change), key=key)


def alert(title):
    """Returns the map of a change that creates an alert."""
    fields = {"kind": "outage", "title": title, "severity": "severe", "tlp": "green"}
    ops = [[1, name, value] for name, value in fields.items()]
    return {0: 1, 1: 1, 2: [MEMBER], 3: sha256(title.encode())[:16], 5: ops}


def descriptor(own_certificate=None):
    return sized(own_certificate or certificate()) + number(INCARNATION)


def run(*entries, version=HEADER_VERSION):
    body = entries[0].prev
    for entry in entries:
        body += number(entry.timestamp()) + bytes([entry.class_number])
        body += b"\0" + entry.signature()
        body += listed([b"\0" + sized(entry.change)]) + b"\0"

    position = log_id(entries[0].key) + number(entries[0].seq) + number(len(entries))
    return bytes([version]) + position + sized(body)


# Section 12


def entries_section(descriptors, runs, appended=b""):
    return 3, b"\0" + b"\0" + listed(descriptors) + listed(runs) + appended


def bundle(
    sections,
    enclosed=None,
    named=None,
    exporter=None,
    signer=NODE,
    version=3,
    appended=(),
    signed_sections=None,
):
    """Returns a bundle with `sections`, as pairs of kind and payload, between its charter and its end."""
    enclosed = enclosed or charter(epoch())
    founding = sha256(cbor2.loads(cbor2.loads(enclosed)[0])[0])
    manifest = [1, founding, exporter or certificate(), NOW_MS]
    manifest += [sha256(named or enclosed), "corpus", "", [], *appended]
    head = [(1, signed(signer, b"vatra bundle v1", manifest)), (2, enclosed)]

    def chained(pairs):
        encoded = BUNDLE_MAGIC + bytes([version])
        chain = sha256(b"vatra bundle v1", encoded)
        for kind, payload in pairs:
            section = bytes([kind]) + frame(payload)
            chain = sha256(chain, section)
            encoded += section + chain

        return encoded, chain

    _, chain = chained(head + (signed_sections or sections))
    end = signed(signer, b"vatra bundle v1", [2, chain, *appended])
    encoded, _ = chained([*head, *sections, (4, end)])
    return encoded


def receipt(signer=NODE, version=3, appended=()):
    heads = [[log_id(), 1, opening().hash()]]
    body = [sha256(epoch()), certificate(), NOW_MS, heads, None, *appended]
    return RECEIPT_MAGIC + bytes([version]) + signed(signer, b"vatra receipt v1", body)
