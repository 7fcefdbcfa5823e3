"""The file of a mirror: its cost, its crash safety, and what it must not keep."""

import os
import pathlib
import tempfile
import unittest

from vatra._journal import SLACK_BYTES, Journal

BEFORE = {"a": "replaced", "b": "erased", "c": "kept"}
AFTER = {"a": "new", "c": "kept"}


class JournalTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = pathlib.Path(directory.name, "mirror")
        self.journal = Journal(str(self.path))
        self.journal.rewrite(BEFORE, {"cursor": 1})

    def load(self):
        journal = Journal(str(self.path))
        return journal, journal.load()

    def edit(self):
        self.journal.append({"a": "new", "b": None}, {"cursor": 2})

    def test_replaced_and_deleted_values_leave_the_file_at_once(self):
        self.journal, _ = self.load()
        self.edit()

        self.assertNotRegex(self.path.read_text(), "replaced|erased")
        self.assertEqual(self.load()[1], (AFTER, {"cursor": 2}, True))
        self.assertEqual(os.stat(self.path).st_mode & 0o777, 0o600)

    def test_crash_at_any_byte_leaves_the_old_or_the_new_commit(self):
        before = self.path.read_bytes()
        self.edit()
        after = self.path.read_bytes()

        appended = before + after[len(before) :]
        appending = [appended[:end] for end in range(len(before), len(after))]
        blanking = [after[:end] + appended[end:] for end in range(len(before))]
        for content in appending + blanking:
            self.path.write_bytes(content)
            journal, saved = self.load()

            if len(content) == len(after):
                self.assertEqual(saved, (AFTER, {"cursor": 2}, True))
            else:
                self.assertEqual(saved, (BEFORE, {"cursor": 1}, True))
            self.assertEqual(journal.has_leftovers, content not in (before, after))

    def test_damaged_value_is_noticed(self):
        content = self.path.read_bytes()
        for damage in (b"kelt", b"\0\0\0\0", b"\xff\xff\xff\xff"):
            self.path.write_bytes(content.replace(b"kept", damage))
            self.assertFalse(self.load()[1].is_intact)

    def test_file_is_rewritten_when_mostly_blank_or_changed_by_somebody_else(self):
        other, _ = self.load()
        self.journal.append({"d": "x" * SLACK_BYTES * 2}, {})
        self.assertTrue(self.journal.can_append())
        self.assertFalse(other.can_append())

        self.journal.append({"d": None}, {})
        self.assertFalse(self.journal.can_append())

    def test_any_other_file_is_refused(self):
        for content in ("notes", "[]", '{"alerts": {}}', '{"vatra_mirror":2}\n'):
            self.path.write_text(content)
            self.assertRaisesRegex(ValueError, "not the file of a mirror", self.load)
