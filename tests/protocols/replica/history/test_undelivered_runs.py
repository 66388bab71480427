"""The runs of a schedule with a record are kept until their delivery, whatever a member has heard so far."""

from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Note, Rerun, RunFacts, RunId
from coterie_protocols.names import KEEP_LABEL
from coterie_protocols.replica.history import pruning
from coterie_protocols.replica.history.pruning import find_kept_runs
from coterie_protocols.scheduling.notes import DELIVERED_TOPIC
from protocols.builders import EventBuilder, claim, done, run_of, spec, submit
from protocols.replica.history.test_pruning import make_history, mark_in_sync, written
from protocols.replica_harness import ReplicaHarness


@pytest.fixture(autouse=True)
def _low_prune_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 1)


def finish_run(pen: EventBuilder, labels=(KEEP_LABEL,), rerun: Rerun | None = None) -> tuple[RunId, int]:
    """Return the run, and the time of its end."""
    run = run_of(pen.write(2, replace(submit(spec("t", labels=labels)), facts=RunFacts(kind="list"), rerun=rerun)))
    return run, pen.write(3, done(run, pen.write(3, claim(run)))).header.time_ms


def release(pen: EventBuilder, run: RunId, ended_ms: int) -> Event:
    return pen.write(2, Note(DELIVERED_TOPIC, {run: str(ended_ms)}))


def prune(pen: EventBuilder, events: list[Event]) -> ReplicaHarness:
    """Let the admin prune all that it can of the events that it knows."""
    stage = ReplicaHarness(pen, 1, known=events)
    mark_in_sync(stage, 2, 3)
    assert len(written(stage, events)) == 1
    return stage


@pytest.mark.parametrize("seed", range(20))
def test_a_member_with_any_old_state_prunes_exactly_the_runs_that_it_knows_to_be_delivered(seed: int) -> None:
    rng = Random(seed)
    pen = make_history(1)
    start = len(pen.events)
    ends: dict[RunId, int] = {}
    releases: dict[RunId, Event] = {}
    for _ in range(12):
        waiting = [run for run in ends if run not in releases]
        if waiting and rng.random() < 0.4:
            run = rng.choice(waiting)
            releases[run] = release(pen, run, ends[run])
        else:
            ends.update([finish_run(pen)])
    known = list(pen.events)[: rng.randint(start, len(pen.events))]
    submitted = {run for run in ends if run in map(run_of, known)}
    expected = {run for run in submitted if releases.get(run) not in known}
    state = prune(pen, known).replica.state
    assert {run.id for run in state.runs} == expected
    assert find_kept_runs(state) == expected


def test_a_list_without_the_label_is_not_kept() -> None:
    pen = make_history(0)
    finish_run(pen, labels=())
    assert prune(pen, list(pen.events)).replica.state.runs == ()


def test_the_delivery_of_another_result_does_not_release_a_run() -> None:
    pen = make_history(0)
    run, ended_ms = finish_run(pen)
    release(pen, run, ended_ms + 1)
    assert find_kept_runs(ReplicaHarness(pen, 1).replica.state) == {run}


def test_an_undelivered_rerun_keeps_the_run_that_it_repeats() -> None:
    pen = make_history(0)
    first, ended_ms = finish_run(pen)
    release(pen, first, ended_ms)
    second, _ = finish_run(pen, rerun=Rerun(run=first, attempt=2))
    assert {run.id for run in prune(pen, list(pen.events)).replica.state.runs} == {first, second}


def test_a_release_is_pruned_with_its_run() -> None:
    pen = make_history(0)
    note = release(pen, *finish_run(pen))
    state = prune(pen, list(pen.events)).replica.state
    assert note.cid not in state.get_retained_events()
