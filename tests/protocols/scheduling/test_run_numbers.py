"""Runs have the numbers that GitHub's files expect: an id, and a place in the row of their workflow's runs."""

from dataclasses import replace

from coterie_protocols.clock.ops import Rerun, RunFacts
from coterie_protocols.scheduling.run_numbers import compute_next_number, find_runs, to_numeric_id
from coterie_protocols.workflow.expressions import to_text
from protocols.building import Pen, run_of, submit
from protocols.histories import Observer


def test_an_id_is_a_number_that_expressions_print_as_it_is() -> None:
    ids = {to_numeric_id(f"{letter}{'a' * 25}") for letter in "abcdefghijklmnopqrstuvwxyz"}
    assert len(ids) == 26
    assert all(to_text(float(id)) == str(id) for id in ids)
    assert to_numeric_id("1797977076865") == 1797977076865, "as a run of this machine alone is called"


def test_a_run_is_found_by_the_beginning_of_its_id_and_by_its_number() -> None:
    pen = Pen()
    pen.write(1, submit(), submit(), submit())
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    runs = observer.state.runs
    for run in runs:
        assert [find_runs(name, runs) for name in (run.id, run.id[:8], str(to_numeric_id(run.id)))] == [[run]] * 3
    assert [find_runs(name, runs) for name in ("", "1", "none")] == [[]] * 3


def test_runs_are_counted_by_workflow_and_repeated_ones_once() -> None:
    ci = replace(submit(), facts=RunFacts("acme/app", workflow="ci.yml"))
    others = (
        replace(ci, facts=RunFacts("acme/app", workflow="docs.yml")),
        replace(ci, facts=RunFacts("b/c", workflow="ci.yml")),
    )
    pen = Pen()
    first = pen.write(1, ci, ci, *others, submit())
    pen.write(1, replace(ci, rerun=Rerun(run_of(first), 2)))
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    assert compute_next_number("acme/app", "ci.yml", observer.state.runs) == 3
    assert compute_next_number("acme/app", "new.yml", observer.state.runs) == 1
