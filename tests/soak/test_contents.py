"""Tests that the items in a replica are counted per component."""

from coterie_protocols.effects import StartTask
from coterie_protocols.stimuli import RunSubmitted
from protocols.building import Pen, spec, submit
from protocols.play import result
from protocols.stage import Stage, of
from soak.contents import contents


def test_counts_items_per_component() -> None:
    harness = Stage(Pen(), 1)
    (start,) = of(harness.handle(RunSubmitted(1, submit(spec("t")))), StartTask)
    before = contents(harness.replica)
    result(harness, start)
    after = contents(harness.replica)
    runs, held = "scheduling.state.State._runs", "scheduling.scheduler.Scheduler.held"
    assert (before[runs], after[runs]) == (1, 1)
    assert (before[held], after[held]) == (1, 0)
