"""Tests that the items in a replica are counted per component."""

from coterie_protocols.effects import StartTask
from coterie_protocols.stimuli import RunSubmitted
from protocols.builders import EventBuilder, spec, submit
from protocols.replica_harness import ReplicaHarness, of
from protocols.scheduler_scenario import report_result
from soak.contents import count_items


def test_counts_items_per_component() -> None:
    harness = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(harness.handle(RunSubmitted(1, submit(spec("t")))), StartTask)
    before = count_items(harness.replica)
    report_result(harness, start)
    after = count_items(harness.replica)
    runs, held = "scheduling.state.State._runs", "scheduling.scheduler.Scheduler.held"
    assert (before[runs], after[runs]) == (1, 1)
    assert (before[held], after[held]) == (1, 0)
