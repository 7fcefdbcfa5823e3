"""The file of a mirror: a journal of JSON lines, in which a change costs the same whatever the size of the file.

    {"vatra_mirror":1}
    {"put":KEY,"data":VALUE}
    {"delete":KEY}
    {"commit":STATE,"checksum":NUMBER}

A commit applies the lines before it. Once it is on disk, the lines that it replaces are overwritten with spaces, because
they may have content that was erased or restricted. Its checksum is the sum of those of all current `put` lines, so a
reader can skip whatever it cannot parse, and still knows whether it has every value.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import zlib
from collections.abc import Iterator, Mapping
from typing import Any, BinaryIO, NamedTuple

from ._client import logger

HEADER = b'{"vatra_mirror":1}\n'
# The file is rewritten when it exceeds twice the size of its values by this number of bytes.
SLACK_BYTES = 1 << 20


class Saved(NamedTuple):
    """The content of a file at its last commit."""

    values: dict[str, Any]
    state: dict[str, Any]
    # Whether the values are exactly those that were saved with the state.
    is_intact: bool


class _Line(NamedTuple):
    offset: int
    size: int
    checksum: int


class Journal:
    """JSON values by key, and a state that is saved atomically with them."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._lines: dict[str, _Line] = {}
        self._checksum = 0
        self._value_bytes = 0
        # The size and modification time of the file, as this object has last read or written it.
        self._stamp: tuple[int, int] | None = None
        # Whether the file must be rewritten, because it may have more than the current values or is in another format.
        self.has_leftovers = False

    def load(self) -> Saved | None:
        """Reads the file, without changing it. Returns None if it is missing or empty."""
        self._stamp = self._read_stamp()
        self.has_leftovers = os.path.exists(f"{self._path}.part")
        if self._stamp is None or self._stamp[0] == 0:
            return None

        with open(self._path, "rb") as file:
            if file.read(len(HEADER)) == HEADER:
                return self._replay(file)

            file.seek(0)
            self.has_leftovers = True
            return self._parse_document(file.read())

    def has_changed(self) -> bool:
        """Returns whether somebody else has written, replaced or deleted the file."""
        return self._read_stamp() != self._stamp

    def can_append(self) -> bool:
        """Returns whether `append` may be used. Otherwise, the next save must be a `rewrite`."""
        if self._stamp is None or self.has_leftovers or self.has_changed():
            return False
        return 0 < self._stamp[0] <= 2 * self._value_bytes + SLACK_BYTES

    def append(self, changes: Mapping[str, object], state: object) -> None:
        """Saves `state` and the changed values, of which None deletes its key."""
        self.has_leftovers = True
        with open(self._path, "r+b") as file:
            file.seek(0, os.SEEK_END)
            replaced = self._write(file, changes, state)

            # The loss of a commit without changes only repeats events.
            if changes:
                os.fsync(file.fileno())

            for line in replaced:
                file.seek(line.offset)
                file.write(b" " * (line.size - 1))

        self._stamp = self._read_stamp()
        self.has_leftovers = False

    def rewrite(self, values: Mapping[str, object], state: object) -> None:
        """Replaces the file atomically."""
        self.has_leftovers = True
        self._lines, self._checksum, self._value_bytes = {}, 0, 0

        partial = f"{self._path}.part"
        with open(partial, "wb", opener=_open_private) as file:
            file.write(HEADER)
            self._write(file, values, state)
            os.fsync(file.fileno())

        os.replace(partial, self._path)
        _sync_directory(os.path.dirname(self._path) or ".")
        self._stamp = self._read_stamp()
        self.has_leftovers = False

    @contextlib.contextmanager
    def lock(self) -> Iterator[None]:
        """Waits until no other process has the lock, and holds it. Does nothing on Windows."""
        # The journal itself cannot carry the lock, because `rewrite` replaces it.
        with open(f"{self._path}.lock", "ab", opener=_open_private) as file:
            if sys.platform != "win32":
                import fcntl

                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    logger.warning("waiting for another mirror of %s", self._path)
                    fcntl.flock(file, fcntl.LOCK_EX)
            yield

    def _write(
        self, file: BinaryIO, changes: Mapping[str, object], state: object
    ) -> list[_Line]:
        """Writes the changes and their commit. Returns the lines that they replace."""
        replaced = []
        offset = file.tell()
        for key, value in changes.items():
            if value is None:
                text, line = _encode({"delete": key}), None
            else:
                text = _encode({"put": key, "data": value})
                line = _Line(offset, len(text), zlib.crc32(text))

            offset += file.write(text)
            if old := self._index(key, line):
                replaced.append(old)

        file.write(_encode({"commit": state, "checksum": self._checksum}))
        file.flush()
        return replaced

    def _index(self, key: str, line: _Line | None) -> _Line | None:
        """Records which line has the value of `key`, and returns the previous one."""
        old = self._lines.pop(key, None)
        if old:
            self._checksum -= old.checksum
            self._value_bytes -= old.size
        if line:
            self._lines[key] = line
            self._checksum += line.checksum
            self._value_bytes += line.size
        return old

    def _replay(self, file: BinaryIO) -> Saved:
        values: dict[str, Any] = {}
        state: dict[str, Any] = {}
        checksum = None
        uncommitted: list[tuple[str, Any, _Line | None]] = []

        offset = len(HEADER)
        for text in file:
            entry = _decode(text)
            if "put" in entry and "data" in entry:
                line = _Line(offset, len(text), zlib.crc32(text))
                uncommitted.append((entry["put"], entry["data"], line))
            elif "delete" in entry:
                uncommitted.append((entry["delete"], None, None))
            elif "commit" in entry:
                state, checksum = entry["commit"], entry.get("checksum")
                for key, value, place in uncommitted:
                    # A crash has kept a replaced line from being overwritten.
                    self.has_leftovers |= self._index(key, place) is not None
                    if place:
                        values[key] = value
                    else:
                        values.pop(key, None)
                uncommitted.clear()
            elif not text.isspace():
                self.has_leftovers = True
            offset += len(text)

        is_intact = checksum == self._checksum
        self.has_leftovers |= bool(uncommitted) or not is_intact
        return Saved(values, state, is_intact)

    def _parse_document(self, text: bytes) -> Saved:
        """Parses the single JSON document that version 0.4.0 and earlier have saved."""
        try:
            document = json.loads(text)
            state = {key: document[key] for key in ("selection", "cursor")}
            state["complete"] = not document["unconfirmed"]
            return Saved(document["alerts"], state, True)
        except (ValueError, KeyError, TypeError):
            raise ValueError(
                f"{self._path} is not the file of a mirror of this version; choose another path, or delete it"
            ) from None

    def _read_stamp(self) -> tuple[int, int] | None:
        try:
            status = os.stat(self._path)
        except FileNotFoundError:
            return None
        return status.st_size, status.st_mtime_ns


def _encode(entry: object) -> bytes:
    return json.dumps(entry, separators=(",", ":")).encode() + b"\n"


def _decode(text: bytes) -> dict[str, Any]:
    """Returns the entry in a line, which is empty if the line is blank, incomplete or corrupt."""
    if not text.startswith(b"{") or not text.endswith(b"\n"):
        return {}
    try:
        return dict(json.loads(text))
    except ValueError:
        return {}


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _sync_directory(path: str) -> None:
    """Makes a rename durable. Windows cannot open a directory."""
    if sys.platform != "win32":
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
