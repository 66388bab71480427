"""Tests how news in a repository is found by the notes of earlier looks."""

from coterie.forge.sync.ref_cursors import KEY_CHARS_MAX, RefChanges, compare_refs
from coterie_protocols.scheduling.notes import NoteValue

APP = "github.com/acme/app"
MAIN, NEXT = "refs/heads/main", "refs/heads/next"
ALL = f"{APP}@*"


def look(notes: dict[str, str], refs: dict[str, str], *allowed: str) -> RefChanges:
    return compare_refs({key: NoteValue(text, 1) for key, text in notes.items()}, refs, allowed, APP, "main")


def test_the_first_look_notes_everything_and_finds_no_push() -> None:
    found = look({}, {MAIN: "1", NEXT: "1"}, ALL)
    assert found.before == found.after == {MAIN: "1", NEXT: "1"}
    assert found.notes == {MAIN: "1", NEXT: "1", f"allow:{ALL}": "1"}
    assert look(dict(found.notes), {MAIN: "1", NEXT: "1"}, ALL).notes == {}


def test_moved_new_and_removed_refs_are_told_apart() -> None:
    seen = {MAIN: "1", "refs/heads/gone": "1", f"allow:{ALL}": "1"}
    found = look(seen, {MAIN: "2", NEXT: "3"}, ALL)
    assert (found.before, found.after) == ({MAIN: "1"}, {MAIN: "2", NEXT: "3"})
    assert found.notes == {MAIN: "2", NEXT: "3", "refs/heads/gone": ""}
    assert found.notes_without([NEXT]) == {MAIN: "2", "refs/heads/gone": ""}


def test_a_ref_that_is_not_allowed_or_too_long_for_a_note_is_left_alone() -> None:
    long = "refs/heads/" + "x" * KEY_CHARS_MAX
    assert look({}, {MAIN: "1", NEXT: "1", long: "1"}, APP).after == {MAIN: "1"}
    assert long not in look({}, {long: "1"}, ALL).after


def test_a_tag_whose_push_was_noted_before_its_repository_was_fetched_is_new() -> None:
    found = look({MAIN: "1"}, {MAIN: "2", NEXT: "9"}, ALL)
    assert found.before == {MAIN: "1", NEXT: "9"}
