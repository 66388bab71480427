"""The pruning scenario for `vectors/checkpoints.json`."""

from typing import Any

from coterie_protocols.clock.ops import Checkpoint, TriggerKey
from protocols.builders import EventBuilder, cancel, claim, done, register, run_of, submit
from protocols.histories import Observer

OLD = 12
"""The number of events that are old enough to prune."""


def build_history() -> EventBuilder:
    """Build a history with runs before, after, and spanning the pruning horizon."""
    pen = EventBuilder(version=1)
    pen.join(2, "submit", "work")
    pen.join(3, "work")
    ended = pen.write(2, submit())
    pen.write(3, done(run_of(ended), pen.write(3, claim(run_of(ended)))))
    pen.write(2, register("nightly"))
    long = pen.write(2, submit(occasion=TriggerKey("nightly", "first")))
    started = pen.write(3, claim(run_of(long)))
    pen.write(2, submit())
    pen.write(2, cancel(run_of(pen.events[-1])))
    pen.write(2)
    young = pen.write(2, submit())
    pen.write(3, done(run_of(young), pen.write(3, claim(run_of(young)))))
    pen.write(3, done(run_of(long), started))
    return pen


def vectors() -> dict[str, Any]:
    """Return a peer's digests before and after it applies a checkpoint."""
    pen = build_history()
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    old = pen.events[:OLD]
    horizon = {event.header.author: event.header.seq for event in old}
    retained_runs = frozenset([run_of(pen.events[7])])
    permanent_fingerprint = observer.clock.compute_permanent_fingerprint(horizon)
    op = Checkpoint(
        horizon, max(event.header.lamport for event in old), 2_000, permanent_fingerprint, (), retained_runs
    )
    checkpoint_event = pen.write(1, op)
    observer.receive(checkpoint_event)
    before = _look(observer)
    observer.state.prune(op)
    return {
        "about": "SPEC.md section 9.1; `before` and `after` the last event, the checkpoint, is heeded",
        "coterie": pen.coterie,
        "events": [event.data.hex() for event in pen.events],
        "before": before,
        "after": _look(observer),
    }


def _look(observer: Observer) -> dict[str, Any]:
    state = observer.state
    runs = {run.id: run.get_status(state.authority) for run in state.runs}
    return {"set": observer.clock.fingerprint.hex(), "digest": state.digest(), "runs": runs}
