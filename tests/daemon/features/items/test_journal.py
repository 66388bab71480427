"""What a journal stores comes back unchanged, and a reader gets each record once."""

import stat
from io import BytesIO
from zipfile import ZipFile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.features.items.journal.journal import Cursor, Journal
from coterie.features.items.journal.manifest import Blob, Manifest, decode_manifest_untrusted, read_manifest_untrusted
from coterie.features.items.journal.segments import read_segment_untrusted, write_segment
from coterie.formats.file_archive import FileEntry
from coterie.formats.parts import Part
from coterie.lists.records import LargeFile, Record, Row, iter_records_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.unixfs import compute_file_cid

FILE = stat.S_IFREG | 0o644
DIRECTORY = FileEntry("out/sub", stat.S_IFDIR | 0o755, 1, 0)
NAMES = ("out/a", "out/a.batch-002", "out/sub", "out/sub/b", "out/\udcff", "out/%FF", "out/line\nbreak")


@st.composite
def record_lists(draw):
    records = []
    for position in draw(st.lists(st.integers(0, 5), max_size=6)):  # a rerun adds a second record of an item
        stdout = draw(st.binary(max_size=20))
        contents = draw(st.dictionaries(st.sampled_from(NAMES), st.binary(max_size=20), max_size=3))
        files = [DIRECTORY] * draw(st.booleans())
        files += (FileEntry(name, FILE, position, len(data)) for name, data in contents.items())
        item = draw(st.sampled_from(("", "é", "\udcff")))
        row = Row(position, item, 0, draw(st.sampled_from(("", "failed"))), 1, 2, len(stdout), tuple(files))
        records.append(Record(row, b"".join((stdout, *contents.values()))))
    return records


def build_record(position, error=""):
    return Record(Row(position, "item", int(bool(error)), error, 1, 2, 1, is_repeated=bool(error)), bytes([position]))


def build_archived(position):
    parts = (Part(compute_file_cid(bytes([position])), 1),)
    return Record(Row(position, "item", 0, "", 1, 2, 1, parts=parts, has_archived_files=True))


def build_large(position, *contents: bytes, result_id=""):
    """It has an inline standard output, an inline file, and a large file for each of `contents`."""
    large = tuple(
        LargeFile(
            FileEntry(f"out/{content.hex()}", FILE, 1, len(content)), (Part(compute_file_cid(content), len(content)),)
        )
        for content in contents
    )
    row = Row(position, "item", 0, "", 1, 2, 3, (FileEntry("out/small", FILE, 1, 2),), has_archived_files=True)
    return Record(row._replace(large_files=large, result_id=result_id or f"{position:02}"), b"out%02d" % position)


def start_journal(*records):
    journal = Journal(Manifest(total=8, run_attempt=1))
    journal.take_over("first", 1)
    journal.append(records)
    return journal


def seal(journal, blobs):
    blob = Blob(compute_file_cid(repr(journal.tail).encode()), 1)
    blobs[blob] = journal.tail
    journal.seal(blob)
    return blob


def read_all(journal, blobs, cursor):
    records = []
    while True:
        excerpt, tail = journal.read(cursor)
        records += tail if excerpt.segment is None else blobs[excerpt.segment][excerpt.skipped :]
        cursor = excerpt.cursor
        if excerpt.is_last:
            return records, cursor


def list_finished(journal):
    return [position for position, is_finished in enumerate(journal.find_finished()) if is_finished]


@settings(max_examples=60)
@given(record_lists())
def test_records_survive_frames_and_segments(records):
    records.append(build_archived(3))
    assert list(iter_records_untrusted(b"".join(record.encode() for record in records))) == records
    segment = BytesIO()
    write_segment(segment, records)
    assert read_segment_untrusted(segment) == records


def test_a_truncated_record_is_refused():
    frame = build_record(0).encode()
    for size in range(1, len(frame)):
        with pytest.raises(BadMessage):
            list(iter_records_untrusted(frame[:size]))


def test_a_manifest_survives_its_save_and_its_artifact(tmp_path):
    journal = start_journal(build_record(0), build_record(1, "failed \udcff"), build_archived(2))
    journal.add_notice("a notice")
    seal(journal, {})
    path = tmp_path / "manifest.zip"
    path.write_bytes(journal.manifest.encode_artifact())

    assert decode_manifest_untrusted(journal.manifest.encode()) == journal.manifest
    assert read_manifest_untrusted(path) == journal.manifest


def test_a_reader_gets_each_record_once_across_seals_and_dispatchers():
    blobs = {}
    records = [build_record(position) for position in (3, 0, 7, 1)]
    journal = start_journal(records[0])
    first, cursor = read_all(journal, blobs, Cursor())
    journal.append(records[1:3])
    seal(journal, blobs)
    journal.take_over("second", 1)
    journal.append(records[3:])

    rest, cursor = read_all(journal, blobs, cursor)

    assert first + rest == records
    assert read_all(journal, blobs, cursor) == ([], cursor)


def test_a_reader_starts_over_if_another_journal_has_won():
    loser = start_journal(build_record(0))
    winner = loser.copy()
    loser.append([build_record(1)])
    winner.take_over("second", 1)
    winner.append([build_record(2), build_record(1)])
    _, cursor = read_all(loser, {}, Cursor())

    records, _ = read_all(winner, {}, cursor)

    assert [row.position for row, _ in records] == [0, 2, 1]


def test_a_successor_keeps_failures_and_a_rerun_repeats_them():
    journal = start_journal(build_record(0), build_record(1, "failed"), build_archived(2))
    seal(journal, {})
    journal.append([build_record(4), build_record(5, "failed")])

    journal.take_over("successor", 1)
    assert list_finished(journal) == [0, 1, 2, 4, 5]
    assert (journal.manifest.done, journal.manifest.failed) == (3, 2)

    journal.take_over("rerun", 2)
    assert list_finished(journal) == [0, 2, 4]
    assert (journal.manifest.done, journal.manifest.failed) == (3, 0)


def test_a_rerun_repeats_only_the_items_whose_blobs_are_lost():
    journal = start_journal(build_record(0), build_archived(1))
    lost_segment = seal(journal, {})
    journal.append([build_record(2), build_archived(3), build_archived(4)])
    seal(journal, {})

    journal.drop({lost_segment.cid, build_archived(3).row.parts[0].blob})
    journal.take_over("rerun", 2)

    assert list_finished(journal) == [2, 4]
    assert journal.read(Cursor())[0].archives == (build_archived(4).row.parts[0].blob,)


def test_a_lost_blob_drops_only_its_results_although_others_share_their_first_blob():
    journal = start_journal(build_large(0, b"shared", b"lost"), build_large(1, b"shared", b"safe"), build_record(2))
    journal.drop({compute_file_cid(b"lost")})
    journal.take_over("rerun", 2)
    assert list_finished(journal) == [1, 2]

    journal.append([build_large(0, b"shared", b"lost", result_id="ff")])
    assert [row.result_id for row, _ in journal.read(Cursor())[1]] == ["01", "", "ff"]


def test_a_group_is_dropped_with_the_large_output_of_any_of_its_items():
    first = build_archived(0).row._replace(result_id="0a")
    output = (Part(compute_file_cid(b"x"), 1),)
    journal = start_journal(
        Record(first), Record(first._replace(position=1, has_archived_files=False, stdout_parts=output))
    )
    assert list_finished(journal) == [0, 1]
    journal.drop({output[0].blob})
    assert list_finished(journal) == []
    assert journal.read(Cursor())[1] == []


def test_a_segment_has_the_inline_output_of_a_large_result_but_does_not_present_it():
    records = [build_large(2, b"a"), build_record(1), build_large(0, b"b")]
    file = BytesIO()
    write_segment(file, records)
    assert read_segment_untrusted(file) == records
    with ZipFile(file) as archive:
        assert archive.read("stdout/data") == records[1].data
        assert "files/out/small" not in archive.namelist()
