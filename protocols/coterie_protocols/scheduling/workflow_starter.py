"""Starts registered workflows, by their schedules and after other runs, and decides which peer does so.

Each time of a schedule and each change of a run's status is an occasion. All peers compute the same name for it. All
members that may submit are ranked by distance to it: the nearest starts the run at once, rank r waits r times the
stagger, and whoever sees a run for the occasion lets it be. So whichever peers are up, there is one run; of two that a
partition brought about one counts (`occasions`).

Whatever is decided here follows from the clock and the wall time, so that nothing is lost or done twice when peers are
restarted, suspended, or have their clocks set.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import Cancel, Occasion, RunId, Submit
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.assignment import rank, task_hash
from coterie_protocols.scheduling.candidates import Candidates
from coterie_protocols.scheduling.cron import last_times, next_time
from coterie_protocols.scheduling.registrations import Registration
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.workers import is_for_workers
from coterie_protocols.stimuli import Instant

ON_TIME_MS: Final = 60_000
"""An occasion that nobody started for this long counts as missed."""
CATCH_UP_MAX: Final = 100
"""The number of missed times, the newest, for which `missed: all` still starts runs."""
PATIENCE_S: Final = 10.0
"""After an absence a peer waits this long for events of others before it starts missed runs."""
RETRY_S: Final = 30.0
TRIES_MAX: Final = 5
LOOK_S_MAX: Final = 60.0
"""The longest time between two looks at the wall clock, which may be set at any moment."""
NEWS_MS_MAX: Final = 3_600_000
"""The age beyond which a change of a run starts no workflows."""
NEWCOMER_MS: Final = 600_000
"""The age of its excerpt until which a newcomer leaves what is due to others. It knows all that came since."""
CHAIN_MAX: Final = 3
"""So many workflows may follow one another by `workflow_run`. Source: docs.github.com, "Events that trigger
workflows", workflow_run."""
PASSED_MAX: Final = 10_000
RUNS_LOOKED_AT_MAX: Final = 100
SCHEDULE: Final = "schedule"
WORKFLOW_RUN: Final = "workflow_run"
_NEVER: Final = float("inf")


@dataclass(slots=True)
class _Due:
    """An occasion that has come. `at_ms` is its wall time; from `opens_at` (monotonic) on a run may be started.

    While it is barred it waits for news; `bar_s` is how long it waits after that.
    """

    start: StartWorkflow
    at_ms: int
    late: bool
    opens_at: float
    tries: int = 0
    bar_s: float | None = None


@dataclass(slots=True)
class _Page:
    """How far a schedule was evaluated, and its next time (Unix milliseconds, infinity for never)."""

    read_ms: int
    next_ms: float


@dataclass(slots=True)
class WorkflowStarter:
    """The decisions of one peer, `me`."""

    me: PeerId
    state: State
    presence: Presence
    candidates: Candidates
    due: dict[Occasion, _Due] = field(default_factory=dict[Occasion, _Due])
    _pages: dict[tuple[str, str, str], _Page] = field(default_factory=dict[tuple[str, str, str], _Page])
    _passed: BoundedCache[Occasion, None] = field(default_factory=lambda: BoundedCache(PASSED_MAX))
    _listening: list[Registration] = field(default_factory=list[Registration])
    """The workflows that runs may start."""
    _read_for: Mapping[str, Registration] | None = None
    _read_ms: int = 0
    _next_ms: float = _NEVER

    def decide(self, changed: Iterable[RunId], now: Instant) -> list[StartWorkflow]:
        """Returns the workflows that this peer is to start now. `changed` are the runs with new events."""
        self._read_registrations(now)
        self._follow(changed, now)
        starts: list[StartWorkflow] = []
        for occasion, due in list(self.due.items()):
            if due.tries >= TRIES_MAX or self._is_settled(due):
                self._pass(occasion)
                continue
            self._bar(due, now)
            if self._opens_at(due) <= now.monotonic:
                due.tries += 1
                due.opens_at = now.monotonic + RETRY_S * due.tries
                starts.append(due.start)
        return starts

    def superseded(self, submit: Submit) -> Iterator[Cancel]:
        """Cancels the earlier runs of a schedule for its next one, if the workflow has `overlap: cancel`."""
        registration = self.state.registrations.get(submit.occasion.workflow) if submit.occasion else None
        if registration is not None and registration.op.overlap == "cancel" and submit.event == SCHEDULE:
            for run in self._runs_of(registration.op.name):
                if run.ended_ms(self.state.authority) is None:
                    yield Cancel(run.id, "the next scheduled run began")

    def refuse(self, occasion: Occasion) -> None:
        """Drops an occasion that the filters of the workflow exclude."""
        if occasion in self.due:
            self._pass(occasion)

    def deadline(self, now: Instant) -> float:
        """The time at which `decide` has something to do next; infinity if nothing but news can bring that about."""
        times = [self._opens_at(due) for due in self.due.values()]
        if self._pages:
            times.append(now.monotonic + min(max((self._next_ms - now.wall_ms) / 1000, 0.001), LOOK_S_MAX))
        return min(times, default=_NEVER)

    def _pass(self, occasion: Occasion) -> None:
        """Drops an occasion, and remembers it: else new events of a run would bring it up again."""
        del self.due[occasion]
        self._passed.put(occasion, None)

    # -- whose turn it is -----------------------------------------------------------------------------------------

    def _bar(self, due: _Due, now: Instant) -> None:
        """Bars an occasion while it may not start. Afterwards the waiting by rank begins again."""
        bar_s = 0.0 if self._is_held_back(due) or self._others_know_more(now) else None
        if self.candidates.alone() and self.candidates.needs_company(careful=False):
            bar_s = PATIENCE_S
        if bar_s is None and due.bar_s is not None:
            due.opens_at = max(due.opens_at, now.monotonic + due.bar_s)
        due.bar_s = bar_s

    def _others_know_more(self, now: Instant) -> bool:
        """Has this peer a new excerpt only, and somebody else may know whether an occasion has had its run?"""
        is_new = self.state.is_excerpt and now.wall_ms - self.state.forgotten_ms < NEWCOMER_MS
        return is_new and any(self.presence.alive(peer) for peer in self.state.members if peer != self.me)

    def _opens_at(self, due: _Due) -> float:
        if due.bar_s is not None or not self.state.authority.may(self.me, "submit"):
            return _NEVER
        if due.start.register.shared:  # the text is its author's, and so are the runs
            return due.opens_at if due.start.author == self.me else _NEVER
        occasion = due.start.occasion
        members = [peer for peer in self.state.members if self.state.authority.may(peer, "submit")]
        ranking = rank(task_hash({"workflow": occasion.workflow, "occasion": occasion.key}), members)
        nearer = ranking[: ranking.index(self.me)]
        waiting = sum(1 for peer in nearer if self.presence.alive(peer))
        return due.opens_at + self.candidates.settings.careful_stagger_s * waiting

    def _is_settled(self, due: _Due) -> bool:
        """Does the occasion have its run, or need none: the workflow changed, or its last run was still going on?"""
        occasion, event = due.start.occasion, due.start.event
        registration = self.state.registrations.get(occasion.workflow)
        if registration is None or self.state.run_for(occasion) is not None:
            return True
        op, author = registration.op, registration.header.author
        if (op, author) != (
            due.start.register,
            due.start.author,
        ):  # it was registered anew, perhaps in this very moment
            due.start = replace(due.start, register=op, author=author)
        if event != SCHEDULE:
            before = self.state.run(RunId(due.start.subject))
            return event not in registration.op.events or before is None or bool(before.void)
        if due.start.subject not in {cron for cron, _ in registration.op.schedules}:
            return True
        return registration.op.overlap == "skip" and self._was_busy(due)

    def _was_busy(self, due: _Due) -> bool:
        for run in self._runs_of(due.start.occasion.workflow):
            ended_ms = run.ended_ms(self.state.authority)
            begun_ms = run.origin.submitted_ms if run.origin else 0
            if begun_ms < due.at_ms + ON_TIME_MS and (ended_ms is None or ended_ms > due.at_ms):
                return True
        return False

    def _is_held_back(self, due: _Due) -> bool:
        """Must a missed run wait for the one before it? It must, unless `overlap` allows both."""
        op = due.start.register
        if not due.late or (op.missed != "all" and op.overlap == "allow"):
            return False
        rivals = (each for each in self.due.values() if each.late and each.start.register.name == op.name)
        if any(each.at_ms < due.at_ms for each in rivals):
            return True
        return any(run.ended_ms(self.state.authority) is None for run in self._runs_of(op.name))

    def _runs_of(self, workflow: str) -> Iterator[Run]:
        """The newest runs that schedules of the workflow started."""
        runs = self.state.runs_for(workflow)[-RUNS_LOOKED_AT_MAX:]
        return (run for run in reversed(runs) if run.origin and run.origin.event == SCHEDULE)

    # -- schedules ------------------------------------------------------------------------------------------------

    def _read_registrations(self, now: Instant) -> None:
        registrations = self.state.registrations
        if registrations is self._read_for and self._read_ms <= now.wall_ms < self._next_ms:
            return
        pages, self._pages = self._pages, {}
        for name, registered in registrations.items():
            for cron, zone in registered.op.schedules:
                key = (name, cron, zone)
                page = pages.get(key)
                if page is None or not page.read_ms <= now.wall_ms < page.next_ms:
                    since = registered.header.time_ms if page is None else min(page.read_ms, now.wall_ms)
                    self._read(registered, cron, zone, since, now)
                    page = _Page(now.wall_ms, next_time(cron, zone, now.wall_ms) or _NEVER)
                self._pages[key] = page
        self._listening = [each for each in registrations.values() if WORKFLOW_RUN in each.op.events]
        self._read_for, self._read_ms = registrations, now.wall_ms
        self._next_ms = min((page.next_ms for page in self._pages.values()), default=_NEVER)

    def _read(self, registration: Registration, cron: str, zone: str, since_ms: int, now: Instant) -> None:
        """Adds the times in (`since_ms`, now] that need a run, by the rule for missed ones."""
        op = registration.op
        for at_ms in last_times(cron, zone, since_ms, now.wall_ms, CATCH_UP_MAX if op.missed == "all" else 1):
            late = now.wall_ms - at_ms > ON_TIME_MS
            if (late and op.missed == "skip") or at_ms <= self.state.forgotten_ms:
                continue
            if op.missed != "all":
                self._drop_older(op.name, cron)
            occasion = Occasion(op.name, f"{SCHEDULE}/{cron}/{at_ms}")
            self._add(StartWorkflow(op, registration.header.author, occasion, SCHEDULE, cron), at_ms, now, late=late)

    def _drop_older(self, name: str, cron: str) -> None:
        """Drops older times of a schedule that nobody could start."""
        for occasion, due in list(self.due.items()):
            if occasion.workflow == name and due.start.subject == cron:
                self._pass(occasion)

    def _add(self, start: StartWorkflow, at_ms: int, now: Instant, *, late: bool) -> None:
        known = start.occasion in self.due or start.occasion in self._passed
        if not known and self.state.run_for(start.occasion) is None:
            away = now.wall_ms - at_ms > 1000 * PATIENCE_S and len(self.state.members) > 1
            self.due[start.occasion] = _Due(start, at_ms, late, now.monotonic + (PATIENCE_S if away else 0.0))

    # -- runs that follow runs ------------------------------------------------------------------------------------

    def _follow(self, changed: Iterable[RunId], now: Instant) -> None:
        for id in changed if self._listening else ():
            run = self.state.run(id)
            if run is None or run.void or is_for_workers(run) or self._chain(run) >= CHAIN_MAX:
                continue
            for action, at_ms in self._life(run):
                for registered in self._listening:
                    since_ms = max(registered.header.time_ms, self.state.forgotten_ms)
                    if at_ms >= since_ms and now.wall_ms - at_ms < NEWS_MS_MAX:
                        occasion = Occasion(registered.op.name, f"{WORKFLOW_RUN}/{id}/{action}")
                        author = registered.header.author
                        plan = run.submission.op.plan if run.submission else None
                        start = StartWorkflow(registered.op, author, occasion, WORKFLOW_RUN, id, action, plan)
                        self._add(start, at_ms, now, late=False)

    def _life(self, run: Run) -> Iterator[tuple[str, int]]:
        """The `workflow_run` activities of a run so far, and their times."""
        authority = self.state.authority
        assert run.origin is not None, "a known run was submitted"
        submitted_ms = run.origin.submitted_ms
        yield "requested", submitted_ms
        if run.status(authority) != "queued":
            yield "in_progress", submitted_ms
        if (ended_ms := run.ended_ms(authority)) is not None:
            yield "completed", ended_ms

    def _chain(self, run: Run) -> int:
        """The number of runs before this one in a chain of `workflow_run` events."""
        length = 0
        while run.origin is not None and length < CHAIN_MAX:
            occasion = run.origin.occasion
            if occasion is None or not occasion.key.startswith(f"{WORKFLOW_RUN}/"):
                break
            before = self.state.run(RunId(occasion.key.split("/")[1]))
            length += 1
            if before is None:
                break
            run = before
        return length
