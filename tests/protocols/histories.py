"""Hypothesis strategies for histories with every kind of op: forks, late joins, overused invitations, takeovers."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random

from hypothesis import strategies as st

from coterie_protocols.clock.clock import Clock, EventReader
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import (
    Cancel,
    Claim,
    ConcurrencyGroup,
    Rules,
    Status,
    Submit,
    TaskSpec,
    TriggerKey,
    Unregister,
)
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.state import State, Touched
from protocols.builders import (
    EventBuilder,
    cancel,
    claim,
    done,
    expand,
    key,
    register,
    release,
    run_of,
    spec,
    submit,
    write_unknown,
)

KINDS = (
    "submit",
    "submit",
    "claim",
    "claim",
    "claim",
    "takeover",
    "done",
    "done",
    "expand",
    "expand",
    "expand",
    "release",
    "register",
    "unregister",
    "cancel",
    "join",
    "fork",
    "unknown",
    "rules",
)
STATUSES: tuple[Status, ...] = ("failure", "success", "failure", "success", "cancelled", "failure", "skipped")
RUNS_MAX = 4
NAMES = ("nightly", "w1", "w2")
GROUP = ConcurrencyGroup("deploy", pending_max=2)
TICK = TriggerKey("nightly", "0 5 * * */1")
PLANS: tuple[Submit, ...] = (
    submit(retries=1),
    submit(spec("a"), spec("b", "a"), spec("c", "b")),
    submit(*(spec(f"m{i}", job="m", fail_fast=True) for i in range(3)), spec("d", "m"), retries=1),
    submit(*(spec(f"p{i}", job="p", max_parallel=1) for i in range(3)), spec("e", "p0", "p1", "p2", conditional=True)),
    submit(spec("x", continue_on_error=True), spec("y", "x")),
    submit(spec("s"), spec("s 1", job="s"), spec("s 2", "s", job="s")),  # the last needs the first, not its whole job
    *(
        submit(spec("d", deferred=True), spec("e", "d"), spec("f", "d", deferred=True, conditional=True), occasion=each)
        for each in (TICK, TICK, None)
    ),
    submit(spec("t"), occasion=TICK),
    replace(submit(spec("t"), occasion=TICK), event="schedule"),
    submit(spec("t"), spec("u", "t"), group=GROUP),
    submit(
        spec("t", group=GROUP), spec("u", "t", group=ConcurrencyGroup("deploy", cancel_in_progress=True)), retries=1
    ),
)
_BREAKING = ConcurrencyGroup("deploy", cancel_in_progress=True)
COMPETING_CLAIMS: tuple[Submit, ...] = (
    submit(group=GROUP),
    submit(group=_BREAKING),
    submit(spec("t", group=_BREAKING), spec("u", "t", group=GROUP)),
    submit(spec("d", deferred=True), spec("e", "d", group=_BREAKING), occasion=TICK),
    replace(submit(spec("t"), occasion=TICK), event="schedule"),
)
"""Submissions that can preempt each other."""
NEXT_TICK = replace(submit(occasion=TriggerKey("nightly", "schedule/0 5 * * */2")), event="schedule")
MATRIX_JOBS: tuple[tuple[TaskSpec, ...], ...] = (
    (spec("d 1", group=GROUP), spec("d 2", fail_fast=True)),
    (spec("d 1"), spec("d 3"), spec("d 4")),
    (spec("e"),),  # collides with the name of another task
    (spec("d"), spec("d 1")),  # collides with a task that may have been expanded
    (spec("d 1"), spec("d 1")),
    (),
)
Move = tuple[str, int, int, int]
small = st.integers(0, 11)
moves: st.SearchStrategy[list[Move]] = st.lists(st.tuples(st.sampled_from(KINDS), small, small, small), max_size=24)


def random_moves(seed: int, count: int) -> list[Move]:
    """Return a long random history, to reach states that short ones cannot."""
    rng = Random(seed)
    return [(rng.choice(KINDS), *(rng.randrange(1200) for _ in range(3))) for _ in range(count)]


class History:
    """A history built from moves. The clock accepts every event, although its ops may have no effect.

    Half of the histories use the genesis format of the first release.
    """

    def __init__(self, moves: Sequence[Move], plans: Sequence[Submit] = PLANS) -> None:
        self.plans = plans
        self.pen = pen = EventBuilder(rules=len(moves) % 2 == 0)
        pen.join(2)
        pen.join(3, "work")
        pen.join(4, "observe")
        self.shared = pen.certificate(900, ("admin", "submit", "work"), uses=1)
        self.late = [5, 6, 7]
        self.authors = [1, 2, 3, 4]
        self.submitted: list[tuple[Event, Submit]] = []
        self.claims: list[tuple[int, Event, Claim]] = []
        for move in moves:
            self._play(*move)

    def _parents(self, choice: int) -> list[Event] | None:
        """Return None for all heads, or fewer parents so that the event is concurrent with others."""
        if choice % 12 < 7:
            return None
        if choice % 12 < 9:
            return [self.pen.genesis]
        return [self.pen.events[-1 - choice % len(self.pen.events)]]

    def _play(self, kind: str, author_choice: int, choice: int, parent_choice: int) -> None:
        author = self.authors[author_choice % len(self.authors)]
        parents = self._parents(parent_choice)
        match kind:
            case "submit" if len(self.submitted) < RUNS_MAX:
                op = self.plans[choice % len(self.plans)]
                self.submitted.append((self.pen.write(author, op, parents=parents), op))
            case "join":
                self._join(parents)
            case "register":
                self.pen.write(author, register(NAMES[choice % 3]), parents=parents)
            case "unregister":
                self.pen.write(author, register(NAMES[choice % 3]), Unregister(NAMES[choice % 3]), parents=parents)
            case "rules":
                entries = [event.cid for event in self.pen.events if event.header.prev is None]
                self.pen.write(author, Rules(invalidated_entries=tuple(entries[choice % 3 :])), parents=parents)
            case "unknown":
                write_unknown(self.pen, author, [{"op": "later", "what": [choice]}])
            case "fork":
                own_events = [event for event in self.pen.events if event.header.author == key(author).peer_id]
                earlier = own_events[choice % len(own_events)]
                self.pen.write(author, parents=parents, prev=earlier, time_ms=2_000 + len(self.pen.events))
            case _:
                if self.submitted:
                    self._work(kind, author, choice, parent_choice)

    def _join(self, parents: list[Event] | None) -> None:
        if not self.late:
            return
        joiner = self.late.pop(0)
        if joiner == 7:  # invited by an admin that may itself be displaced
            admin = self.authors[-1]
            self.pen.join(7, issuer=admin) if admin in (5, 6) else self.pen.join(7)
        else:
            # Two peers share a single-use invitation. The first in (Lamport, CID) order wins, whenever it arrives.
            self.pen.join_with(joiner, self.shared, 900, parents=[self.pen.genesis, *(parents or [])][:2])
        self.authors.append(joiner)

    def _work(self, kind: str, author: int, choice: int, parent_choice: int) -> None:
        event, op = self.submitted[choice % len(self.submitted)]
        tasks = [task.id for task in op.tasks] + (["d 1", "d 2"] if op.tasks[0].deferred else [])
        run, task, parents = run_of(event), tasks[(choice // 2) % len(tasks)], self._parents(parent_choice)
        own_claims = [
            (claimant, claim_event, claim_op) for claimant, claim_event, claim_op in self.claims if claimant == author
        ]
        match kind:
            case "claim":
                self._claim(author, claim(run, task), parents)
            case "takeover" if self.claims:
                _, claim_event, claim_op = self.claims[choice % len(self.claims)]
                self._claim(author, claim(claim_op.run, claim_op.task, claim_op.attempt + 1, claim_event), parents)
            case "done" if self.claims:
                _, claim_event, claim_op = (own_claims or self.claims)[choice % len(own_claims or self.claims)]
                status = STATUSES[(choice + len(self.pen.events)) % len(STATUSES)]
                self.pen.write(
                    author,
                    done(claim_op.run, claim_event, status, task=claim_op.task, attempt=claim_op.attempt),
                    parents=parents,
                )
            case "expand" if deferred := [
                (claim_event, claim_op) for _, claim_event, claim_op in own_claims if claim_op.task in ("d", "f")
            ]:
                claim_event, claim_op = deferred[choice % len(deferred)]
                expansion = expand(
                    claim_op.run,
                    claim_event,
                    *MATRIX_JOBS[(choice // 3) % len(MATRIX_JOBS)],
                    task=claim_op.task,
                    attempt=claim_op.attempt,
                )
                result = done(claim_op.run, claim_event, task=claim_op.task, attempt=claim_op.attempt)
                self.pen.write(author, *((expansion, result) if choice % 3 else (expansion,)), parents=parents)
            case "release" if self.claims:
                _, claim_event, claim_op = (own_claims or self.claims)[choice % len(own_claims or self.claims)]
                self.pen.write(
                    author,
                    release(claim_op.run, claim_event, task=claim_op.task, attempt=claim_op.attempt),
                    parents=parents,
                )
            case "cancel" if choice % 5 == 3:  # like the next run of a schedule
                self.pen.write(author, NEXT_TICK, cancel(run), parents=parents)
            case "cancel" if choice % 40 == 0:
                self.pen.write(author, cancel(run), parents=parents)
            case "cancel":
                waiting = Cancel(run, "it waits", waiting=True)
                self.pen.write(
                    author, Cancel(run, "it", task, choice % 3 == 0) if choice % 2 else waiting, parents=parents
                )
            case _:
                pass

    def _claim(self, author: int, op: Claim, parents: list[Event] | None) -> None:
        self.claims.append((author, self.pen.write(author, op, parents=parents), op))


class Observer(EventReader):
    """A clock and a state that apply events on arrival. `recent_max` limits the headers kept in memory."""

    def __init__(self, coterie: Cid, recent_max: int = 8192, loaded_max: int = 256) -> None:
        self.stored: dict[Cid, Event] = {}
        self.clock = Clock(coterie, self, recent_max)
        self.state = State(self.clock, loaded_max)
        self.inserted: list[Event] = []
        self.touched: set[Touched] = set()

    def header(self, cid: Cid) -> Header | None:
        event = self.stored.get(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        return self.stored.get(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """Yield the digests of an author's events with `after < seq <= until`."""
        own = (event.header for event in self.stored.values() if event.header.author == author)
        return (get_event_digest(header.cid) for header in own if after < header.seq <= until)

    def receive(self, event: Event) -> int:
        """Insert an event and return the number of events that this added to the clock."""
        new_events = self.clock.insert(event)
        for new_event in new_events:
            dependencies = {*new_event.header.parents, *([new_event.header.prev] if new_event.header.prev else [])}
            assert dependencies <= self.stored.keys(), "parents come before children"
            assert new_event.cid not in self.stored, "no event is inserted twice"
            self.stored[new_event.cid] = new_event
            self.touched = self.state.apply(new_event)
            self.state.unload_ended()
        self.inserted += new_events
        return len(new_events)

    def receive_all(self, events: Sequence[Event], chance: Random | None = None, copies: int = 1) -> None:
        """Deliver events repeatedly until none is new, as sync does, optionally shuffled and duplicated."""
        while True:
            order = [event for event in events for _ in range(copies)]
            if chance is not None:
                chance.shuffle(order)
            if not sum([self.receive(event) for event in order]):
                return

    def look(self) -> dict[str, object]:
        """Return everything that the peer derives from its events, in a comparable form."""
        authority = self.state.authority
        return {
            "fingerprint": self.clock.fingerprint,
            "heads": [head.cid for head in self.clock.heads],
            "frontier": dict(self.clock.frontier),
            "forks": dict(self.clock.forks),
            "count": self.clock.count,
            "pending": self.clock.pending_count,
            "members": dict(self.state.members),
            "registrations": dict(self.state.registrations),
            "holder": str(self.state.groups.get_holder(GROUP.name, authority)),
            "overruled": {
                (str(preemption.by), preemption.cancel)
                for preemption in self.state.groups.find_preemptions(GROUP.name, authority)
            },
            "runs": {run.id: self._look_at(run.id) for run in self.state.runs},
            "digest": self.state.digest(),
            "authority": sorted(authority.members),
        }

    def _look_at(self, id: object) -> dict[str, object]:
        run = next(run for run in self.state.runs if run.id == id)
        authority = self.state.authority
        return {
            "status": run.get_status(authority),
            "void": run.invalidation,
            "waits": {
                task: self.state.groups.get_wait_reason(run, spec, authority) for task, spec in run.specs.items()
            },
            "artifacts": run.get_artifacts(authority),
            "cancelled": run.get_cancel_op(authority),
            "views": {task: run.get_view(task, authority) for task in run.specs},
            "needs": {task: run.get_need_results(spec, authority) for task, spec in run.specs.items()},
            "consumed": {task: run.get_consumed(spec, authority) for task, spec in run.specs.items()},
            "ancestors": {task: run.get_ancestor_results(spec, authority) for task, spec in run.specs.items()},
        }
