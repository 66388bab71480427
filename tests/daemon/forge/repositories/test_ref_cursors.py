"""Tests for detecting ref changes by comparison with the cursors of earlier polls."""

from coterie.forge.repositories.cursors import RefChanges, compare_refs
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

APP = "github.com/acme/app"
MAIN, NEXT = "refs/heads/main", "refs/heads/next"
ALL = f"{APP}@*"


def compare(notes: dict[str, str], refs: dict[str, str], *allowed: str) -> RefChanges:
    return compare_refs(notes, refs, allowed, APP, "main")


def test_the_first_poll_records_all_refs_and_finds_no_push() -> None:
    changes = compare({}, {MAIN: "1", NEXT: "1"}, ALL)
    assert changes.before == changes.after == {MAIN: "1", NEXT: "1"}
    assert changes.cursors == {MAIN: "1", NEXT: "1", f"allow:{ALL}": "1"}
    assert compare(dict(changes.cursors), {MAIN: "1", NEXT: "1"}, ALL).cursors == {}


def test_moved_new_and_removed_refs_are_distinguished() -> None:
    cursors = {MAIN: "1", "refs/heads/gone": "1", f"allow:{ALL}": "1"}
    changes = compare(cursors, {MAIN: "2", NEXT: "3"}, ALL)
    assert (changes.before, changes.after) == ({MAIN: "1", "refs/heads/gone": "1"}, {MAIN: "2", NEXT: "3"})
    assert changes.cursors == {MAIN: "2", NEXT: "3", "refs/heads/gone": ""}


def test_disallowed_and_overlong_refs_are_ignored() -> None:
    long = "refs/heads/" + "x" * NOTE_CHARS_MAX
    assert compare({}, {MAIN: "1", NEXT: "1", long: "1"}, APP).after == {MAIN: "1"}
    assert long not in compare({}, {long: "1"}, ALL).after


def test_a_cursor_recorded_before_the_first_fetch_is_respected() -> None:
    changes = compare({MAIN: "1"}, {MAIN: "2", NEXT: "9"}, ALL)
    assert changes.before == {MAIN: "1", NEXT: "9"}
