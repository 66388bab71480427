"""Histories of every kind of op, drawn by hypothesis: forks, late joins, over-used invites, early claims, takeovers."""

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
from protocols.building import (
    Pen,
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
RIVALS: tuple[Submit, ...] = (
    submit(group=GROUP),
    submit(group=_BREAKING),
    submit(spec("t", group=_BREAKING), spec("u", "t", group=GROUP)),
    submit(spec("d", deferred=True), spec("e", "d", group=_BREAKING), occasion=TICK),
    replace(submit(spec("t"), occasion=TICK), event="schedule"),
)
"""Runs of which each may ask for the end of another."""
NEXT_TICK = replace(submit(occasion=TriggerKey("nightly", "schedule/0 5 * * */2")), event="schedule")
CELLS: tuple[tuple[TaskSpec, ...], ...] = (
    (spec("d 1", group=GROUP), spec("d 2", fail_fast=True)),
    (spec("d 1"), spec("d 3"), spec("d 4")),
    (spec("e"),),  # the name of another task
    (spec("d"), spec("d 1")),  # the name of a task that may have been replaced
    (spec("d 1"), spec("d 1")),
    (),
)
Move = tuple[str, int, int, int]
small = st.integers(0, 11)
moves: st.SearchStrategy[list[Move]] = st.lists(st.tuples(st.sampled_from(KINDS), small, small, small), max_size=24)


def random_moves(seed: int, count: int) -> list[Move]:
    """A long history, for what short ones do not reach."""
    chance = Random(seed)
    return [(chance.choice(KINDS), *(chance.randrange(1200) for _ in range(3))) for _ in range(count)]


class History:
    """Turns moves into events, each valid for the clock, whatever it is worth.

    The first release founded every other coterie.
    """

    def __init__(self, moves: Sequence[Move], plans: Sequence[Submit] = PLANS) -> None:
        self.plans = plans
        self.pen = pen = Pen(rules=len(moves) % 2 == 0)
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
        """Chooses all heads, or fewer: then the event knows less than there is."""
        if choice % 12 < 7:
            return None
        if choice % 12 < 9:
            return [self.pen.genesis]
        return [self.pen.events[-1 - choice % len(self.pen.events)]]

    def _play(self, kind: str, who: int, what: int, over: int) -> None:
        author = self.authors[who % len(self.authors)]
        parents = self._parents(over)
        match kind:
            case "submit" if len(self.submitted) < RUNS_MAX:
                op = self.plans[what % len(self.plans)]
                self.submitted.append((self.pen.write(author, op, parents=parents), op))
            case "join":
                self._join(parents)
            case "register":
                self.pen.write(author, register(NAMES[what % 3]), parents=parents)
            case "unregister":
                self.pen.write(author, register(NAMES[what % 3]), Unregister(NAMES[what % 3]), parents=parents)
            case "rules":
                entries = [event.cid for event in self.pen.events if event.header.prev is None]
                self.pen.write(author, Rules(invalidated_entries=tuple(entries[what % 3 :])), parents=parents)
            case "unknown":
                write_unknown(self.pen, author, [{"op": "later", "what": [what]}])
            case "fork":
                mine = [event for event in self.pen.events if event.header.author == key(author).peer_id]
                earlier = mine[what % len(mine)]
                self.pen.write(author, parents=parents, prev=earlier, time_ms=2_000 + len(self.pen.events))
            case _:
                if self.submitted:
                    self._work(kind, author, what, over)

    def _join(self, parents: list[Event] | None) -> None:
        if not self.late:
            return
        newcomer = self.late.pop(0)
        if newcomer == 7:  # by an admin that may lose its own place again
            admin = self.authors[-1]
            self.pen.join(7, issuer=admin) if admin in (5, 6) else self.pen.join(7)
        else:
            # two newcomers, one use: who comes first in (Lamport, CID) stays, however late it is heard of
            self.pen.join_with(newcomer, self.shared, 900, parents=[self.pen.genesis, *(parents or [])][:2])
        self.authors.append(newcomer)

    def _work(self, kind: str, author: int, what: int, over: int) -> None:
        event, op = self.submitted[what % len(self.submitted)]
        tasks = [task.id for task in op.tasks] + (["d 1", "d 2"] if op.tasks[0].deferred else [])
        run, task, parents = run_of(event), tasks[(what // 2) % len(tasks)], self._parents(over)
        mine = [(by, at, each) for by, at, each in self.claims if by == author]
        match kind:
            case "claim":
                self._claim(author, claim(run, task), parents)
            case "takeover" if self.claims:
                _, at, each = self.claims[what % len(self.claims)]
                self._claim(author, claim(each.run, each.task, each.attempt + 1, at), parents)
            case "done" if self.claims:
                _, at, each = (mine or self.claims)[what % len(mine or self.claims)]
                status = STATUSES[(what + len(self.pen.events)) % len(STATUSES)]
                self.pen.write(
                    author, done(each.run, at, status, task=each.task, attempt=each.attempt), parents=parents
                )
            case "expand" if deferred := [(at, each) for _, at, each in mine if each.task in ("d", "f")]:
                at, each = deferred[what % len(deferred)]
                cells = expand(each.run, at, *CELLS[(what // 3) % len(CELLS)], task=each.task, attempt=each.attempt)
                result = done(each.run, at, task=each.task, attempt=each.attempt)
                self.pen.write(author, *((cells, result) if what % 3 else (cells,)), parents=parents)
            case "release" if self.claims:
                _, at, each = (mine or self.claims)[what % len(mine or self.claims)]
                self.pen.write(author, release(each.run, at, task=each.task, attempt=each.attempt), parents=parents)
            case "cancel" if what % 5 == 3:  # as the next run of a schedule does
                self.pen.write(author, NEXT_TICK, cancel(run), parents=parents)
            case "cancel" if what % 40 == 0:
                self.pen.write(author, cancel(run), parents=parents)
            case "cancel":
                waiting = Cancel(run, "it waits", waiting=True)
                self.pen.write(author, Cancel(run, "it", task, what % 3 == 0) if what % 2 else waiting, parents=parents)
            case _:
                pass

    def _claim(self, author: int, op: Claim, parents: list[Event] | None) -> None:
        self.claims.append((author, self.pen.write(author, op, parents=parents), op))


class Observer(EventReader):
    """A clock and a state that take events as they come; keeps few headers in memory when told so."""

    def __init__(self, coterie: Cid, recent_max: int = 8192, loaded_max: int = 256) -> None:
        self.stored: dict[Cid, Event] = {}
        self.clock = Clock(coterie, self, recent_max)
        self.state = State(self.clock, loaded_max)
        self.inserted: list[Event] = []
        self.touched: set[Touched] = set()

    def header(self, cid: Cid) -> Header | None:
        """The header of a stored event."""
        event = self.stored.get(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        """A stored event."""
        return self.stored.get(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """The hashes of an author's events with numbers in between."""
        own = (event.header for event in self.stored.values() if event.header.author == author)
        return (get_event_digest(header.cid) for header in own if after < header.seq <= until)

    def receive(self, event: Event) -> int:
        """Inserts an event; returns how many became known by it."""
        news = self.clock.insert(event)
        for each in news:
            wanted = {*each.header.parents, *([each.header.prev] if each.header.prev else [])}
            assert wanted <= self.stored.keys(), "parents come before children"
            assert each.cid not in self.stored, "nothing comes twice"
            self.stored[each.cid] = each
            self.touched = self.state.apply(each)
            self.state.unload_ended()
        self.inserted += news
        return len(news)

    def receive_all(self, events: Sequence[Event], chance: Random | None = None, copies: int = 1) -> None:
        """Delivers in a random order, with duplicates, and again until nothing new comes of it: as sync does."""
        while True:
            order = [event for event in events for _ in range(copies)]
            if chance is not None:
                chance.shuffle(order)
            if not sum([self.receive(event) for event in order]):
                return

    def look(self) -> dict[str, object]:
        """Lists all that a peer could say of what it knows, in a form to be compared."""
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
                (str(each.by), each.cancel) for each in self.state.groups.find_preemptions(GROUP.name, authority)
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
