"""Tests for the numbers that GitHub workflows expect: a numeric run ID and a run number per workflow."""

from dataclasses import replace

from coterie_protocols.clock.ops import Rerun, RunFacts
from coterie_protocols.scheduling.runs.run_numbers import compute_next_number, find_runs, to_numeric_id
from coterie_protocols.workflow.expressions import to_text
from protocols.builders import EventBuilder, run_of, submit
from protocols.histories import Observer


def test_numeric_id_prints_exactly_in_expressions() -> None:
    ids = {to_numeric_id(f"{letter}{'a' * 25}") for letter in "abcdefghijklmnopqrstuvwxyz"}
    assert len(ids) == 26
    assert all(to_text(float(id)) == str(id) for id in ids)
    assert to_numeric_id("1797977076865") == 1797977076865, "local run IDs are already numeric"


def test_run_is_found_by_id_prefix_or_numeric_id() -> None:
    pen = EventBuilder()
    pen.write(1, submit(), submit(), submit())
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    runs = observer.state.runs
    for run in runs:
        assert [find_runs(name, runs) for name in (run.id, run.id[:8], str(to_numeric_id(run.id)))] == [[run]] * 3
    assert [find_runs(name, runs) for name in ("", "1", "none")] == [[]] * 3


def test_run_numbers_are_per_workflow_and_exclude_reruns() -> None:
    ci = replace(submit(), facts=RunFacts("acme/app", workflow="ci.yml"))
    others = (
        replace(ci, facts=RunFacts("acme/app", workflow="docs.yml")),
        replace(ci, facts=RunFacts("b/c", workflow="ci.yml")),
    )
    pen = EventBuilder()
    first = pen.write(1, ci, ci, *others, submit())
    pen.write(1, replace(ci, rerun=Rerun(run_of(first), 2)))
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert compute_next_number("acme/app", "ci.yml", observer.state.runs) == 3
    assert compute_next_number("acme/app", "new.yml", observer.state.runs) == 1
