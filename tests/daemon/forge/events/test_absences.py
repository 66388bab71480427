"""Tests for the rule by which a repository counts as deleted."""

from coterie.forge.events.absences import Absences


def test_a_brief_absence_is_no_deletion_however_often_it_is_seen() -> None:
    absences = Absences()
    assert not any(absences.record("app", at_s) for at_s in range(60))
    assert absences.record("app", 60)


def test_a_long_absence_needs_several_answers() -> None:
    absences = Absences()
    assert [absences.record("app", at_s) for at_s in (0, 3600, 7200)] == [False, False, True]


def test_another_outcome_restarts_the_count() -> None:
    absences = Absences()
    for at_s in (0, 30, 50):
        absences.record("app", at_s)
    absences.reset("app")
    assert not absences.record("app", 70)


def test_a_poll_that_does_not_record_a_key_restarts_its_count() -> None:
    absences = Absences()
    for at_s, keys in ((0, "ab"), (30, "ab"), (50, "a")):
        absences.begin_poll()
        assert not any(absences.record(key, at_s) for key in keys)
    absences.begin_poll()
    assert [absences.record(key, 70) for key in "ab"] == [True, False]
