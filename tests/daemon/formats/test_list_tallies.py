"""The summaries of a list stay small and correct for any number of items."""

from itertools import pairwise

from pydantic import TypeAdapter

from coterie.features.items.dispatcher.progress import describe_results
from coterie.features.items.journal.journal import ANY_WRITER, Cursor, Journal
from coterie.features.items.journal.manifest import Manifest
from coterie.features.maps.progress import BoundedProgress
from coterie.lists.records import Record, Row
from coterie.lists.tallies import HISTORY_POINTS_MAX
from coterie_protocols.names import OUTPUT_CHARS_MAX


def build_record(position: int, error: str = "", machine: str = "a", started_ms: int = 0) -> Record:
    item = f"https://example.org/{position}"
    return Record(Row(position, item, 1, error.format(item), started_ms, 10, masked_item=item, machine=machine))


def test_an_error_that_quotes_its_item_is_one_group_whose_examples_can_be_read() -> None:
    journal = Journal(Manifest(20, 1))
    journal.append([build_record(position, "404: {}" * (position % 2), "ab"[position > 9]) for position in range(20)])
    [group] = describe_results(journal.manifest, 0).errors
    assert (group.error, group.count, group.machines) == ("404: {}", 10, ("a", "b"))
    assert [item.number for item in group.examples] == [2, 4, 6, 8, 10]
    for item in group.examples:
        assert journal.read(Cursor(item.record, ANY_WRITER))[1][0].row.number == item.number


def test_the_history_stays_short_and_even_although_a_clock_is_behind() -> None:
    journal = Journal(Manifest(5000, 1))
    for position in range(5000):
        journal.append([build_record(position, started_ms=10_000 + 100 * position - 5000 * (position % 7 == 6))])
    history = journal.manifest.history
    assert HISTORY_POINTS_MAX / 4 < len(history) <= HISTORY_POINTS_MAX
    assert (history[0][1], history[-1][1]) == (0, 5000)
    assert all(0 <= later[0] - earlier[0] < 50_000 for earlier, later in pairwise(history))


def test_the_output_fits_an_event_whatever_the_jobs_report() -> None:
    journal = Journal(Manifest(600, 1))
    journal.append(
        [build_record(number, f"{number % 20}\udcff" + "語" * 999, f"m{number}", -(2**70)) for number in range(600)]
    )
    text = describe_results(journal.manifest, 0).encode_output(OUTPUT_CHARS_MAX)
    progress = TypeAdapter(BoundedProgress).validate_json(text)
    assert len(text) <= OUTPUT_CHARS_MAX
    assert progress.failed == 600
    assert progress.errors[0].count == 30


def test_a_short_item_counts_only_as_a_word_of_the_message() -> None:
    journal = Journal(Manifest(3, 1))
    rows = (Row(n, item, 1, f"exit code 1: page {item} of 100", 0, 0, masked_item=item) for n, item in enumerate("107"))
    journal.append(list(map(Record, rows)))
    assert list(journal.manifest.errors) == ["exit code 1: page {} of 100"]
