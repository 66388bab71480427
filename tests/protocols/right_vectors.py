"""Small histories in which members change each other's runs and workflows, under the version 2 rules."""

from collections.abc import Iterator
from dataclasses import replace

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, ConcurrencyGroup, Rules, TriggerKey, Unregister
from coterie_protocols.sync.messages import VERSION
from protocols.builders import EventBuilder, cancel, register, run_of, spec, submit
from protocols.histories import Observer

FOUNDER, ANNA, BEN = 1, 2, 3
BREAKING = ConcurrencyGroup("deploy", cancel_in_progress=True)


def build_permission_vectors() -> dict[str, object]:
    """Build the vectors for SPEC.md section 6."""
    return {
        "about": "SPEC.md section 6: by run and task the status, and by name the event that registered what stands",
        "histories": [_vector(about, pen) for about, pen in generate_histories()],
    }


def _vector(about: str, pen: EventBuilder) -> dict[str, object]:
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    state = observer.state
    return {
        "about": about,
        "coterie": pen.coterie,
        "events": [event.data.hex() for event in pen.events],
        "runs": {
            run.id: {task: run.get_view(task, state.authority).status for task in run.specs} for run in state.runs
        },
        "registered": {name: registration.header.cid for name, registration in state.registrations.items()},
        "digest": state.digest(),
    }


def build_coterie(*, rules: bool = True, version: int = VERSION) -> EventBuilder:
    """Build a coterie with a founding admin and two submitters."""
    pen = EventBuilder(rules=rules, version=version)
    pen.join(ANNA, "submit")
    pen.join(BEN, "submit")
    return pen


def generate_histories() -> Iterator[tuple[str, EventBuilder]]:
    """Yield (description, history) pairs."""
    pen = build_coterie(version=1)
    runs = [run_of(pen.write(ANNA, submit())) for _ in range(3)]
    for author, run in zip((ANNA, BEN, FOUNDER), runs, strict=True):
        pen.write(author, cancel(run))
    yield "who submitted a run may cancel it, and an admin, but no other", pen

    pen = build_coterie(rules=False, version=1)
    before, after = (run_of(pen.write(ANNA, submit())) for _ in range(2))
    pen.write(BEN, cancel(before))
    pen.write(FOUNDER, Rules())
    pen.write(BEN, cancel(after))
    yield "what was cancelled before there were rules stays cancelled", pen

    pen = build_coterie(version=1)
    _grouped(pen)
    yield "anybody may cancel for a newer one of the group, and for that alone", pen

    pen = build_coterie(version=1)
    pen.write(ANNA, register("nightly", ("0 5 * * *", "UTC")))
    ticks = [replace(submit(occasion=TriggerKey("nightly", f"schedule/{at}")), event="schedule") for at in range(3)]
    runs = [run_of(pen.write(author, tick)) for author, tick in zip((BEN, ANNA), ticks, strict=False)]
    pen.write(ANNA, cancel(runs[0]))
    pen.write(BEN, ticks[2], cancel(runs[1]))
    yield "who registered a workflow may cancel its runs, and so does who starts the next one", pen

    pen = build_coterie(version=1)
    for author in (ANNA, BEN):
        pen.write(author, register("a"), register(f"of {author}"))
    pen.write(BEN, Unregister("of 2"))
    pen.write(FOUNDER, register("of 3"))
    pen.write(BEN, register("of 3"), Unregister("of 3"))
    yield "a name is its owner's and the admins'", pen

    pen = build_coterie(version=1)
    pen.write(ANNA, register("a"))
    pen.write(ANNA, Unregister("a"))
    pen.write(BEN, register("a"))
    over = [pen.events[-1]]
    pen.write(ANNA, register("b"), parents=over)
    pen.write(BEN, register("b"), parents=over)
    yield "a name that is free is anybody's; of two who did not know of each other the greater has it", pen


def _grouped(pen: EventBuilder) -> None:
    """Write cancellations by a third member. A newer run can supersede an older one, but not the reverse."""
    old, new = (pen.write(ANNA, submit(group=BREAKING)) for _ in range(2))
    pen.write(BEN, cancel(run_of(old)), cancel(run_of(new)))
    tasks = submit(spec("build"), spec("deploy", "build", group=ConcurrencyGroup("pages")))
    one, other = (pen.write(ANNA, tasks) for _ in range(2))
    _cancel_task(pen, one, waiting=False)
    _cancel_task(pen, other, waiting=True)


def _cancel_task(pen: EventBuilder, run: Event, *, waiting: bool) -> None:
    pen.write(BEN, Cancel(run_of(run), "another one waits", "deploy", waiting), Cancel(run_of(run), "no", "build"))
