"""The opened files reach a reader once, whatever their names, and a doubt makes them unknown for good."""

import io
from dataclasses import asdict

from coterie.features.items.journal.journal import Cursor, Journal
from coterie.features.items.journal.manifest import Manifest, decode_manifest_untrusted
from coterie.lists.opened import OPENED_BYTES_MAX, OpenedFiles, encode_name
from coterie.lists.reading import ListReader
from coterie.lists.records import encode_frame


class Source:
    def __init__(self, *names):
        self.journal = Journal(Manifest(1, 1, listed=1, opened=names))
        self.sent = []

    def fetch_page(self, cursor, *, follows):
        excerpt, _ = self.journal.read(Cursor(**cursor))
        self.sent.append(excerpt.opened)
        return encode_frame({**asdict(excerpt), "version": 2, "is_empty": False})


def read(reader):
    assert list(reader.read(follows=False)) == []
    return reader.opened


def test_a_page_has_only_the_names_that_its_reader_lacks():
    source = Source("a")
    reader = ListReader(source, io.BytesIO(), print)
    first = read(reader)
    assert read(reader) is first
    source.journal.manifest.opened = ("a", "b")
    assert read(reader) == {"a", "b"}
    assert source.sent == [("a",), (), ("b",)]


def test_a_reader_adds_all_names_of_another_journal():
    source = Source("a", "b")
    reader = ListReader(source, io.BytesIO(), print)
    read(reader)
    source.journal.manifest.opened = ("a", "c", "d")
    assert read(reader) == set("abcd")


def test_a_reader_never_learns_what_was_unknown():
    source = Source()
    reader = ListReader(source, io.BytesIO(), print)
    source.journal.manifest.opened = None
    assert read(reader) is None
    source.journal.manifest.opened = ("a",)
    assert read(reader) is None


def test_any_name_survives_a_manifest_and_a_rerun():
    names = {"a b/é", "\udcff", "%FF", "line\nbreak"}
    journal = Journal(decode_manifest_untrusted(Manifest(1, 1, opened=tuple(map(encode_name, names))).encode()))
    journal.take_over("second", 2)
    assert journal.opened == names


def test_the_files_of_an_earlier_release_are_unknown():
    assert Journal(decode_manifest_untrusted(b'{"total": 1, "run_attempt": 1}')).opened is None


def test_too_many_names_are_unknown():
    opened = OpenedFiles(["a" * OPENED_BYTES_MAX] * 2)
    assert opened.list_from(1) == ()
    opened.add(["b"])
    assert opened.list_from(0) is None
