"""Starts registered workflows on `schedule` and `workflow_run` triggers, and decides which peer starts each run.

Each scheduled time and each status change of a run has a trigger key, which all peers compute identically. The members
with the `submit` role are ranked by their distance to the key. The nearest starts the run immediately, rank r waits r
times the stagger, and a peer that sees a run for the key does nothing. There is thus one run no matter which peers are
online. Duplicates caused by a partition are resolved in `trigger_dedup`.

All decisions follow from the Merkle clock and the wall time, so restarts, suspends and changes of the system time
neither lose nor duplicate runs.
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
"""A scheduled time counts as missed if no peer has started its run within this time."""
CATCH_UP_MAX: Final = 100
"""The maximum number of most recent missed times for which `missed: all` starts runs."""
PATIENCE_S: Final = 10.0
"""How long a peer that was offline waits for other members' events before it starts missed runs."""
RETRY_S: Final = 30.0
TRIES_MAX: Final = 5
LOOK_S_MAX: Final = 60.0
"""The maximum time between two checks of the wall clock, which can be changed at any moment."""
NEWS_MS_MAX: Final = 3_600_000
"""A status change of a run that is older than this triggers no workflows."""
NEWCOMER_MS: Final = 600_000
"""How long after its partial snapshot a joining peer leaves triggers to other members. It knows all later runs."""
CHAIN_MAX: Final = 3
"""The maximum length of a chain of `workflow_run` triggers. Source: docs.github.com, "Events that trigger workflows",
workflow_run.
"""
PASSED_MAX: Final = 10_000
RUNS_LOOKED_AT_MAX: Final = 100
SCHEDULE: Final = "schedule"
WORKFLOW_RUN: Final = "workflow_run"
_NEVER: Final = float("inf")


@dataclass(slots=True)
class _Due:
    """A trigger that is due. `at_ms` is its wall time, and a run may be started from `opens_at` (monotonic) on.

    `unblock_delay_s` is None unless the trigger is blocked. It is the delay that applies once the block is lifted.
    """

    start: StartWorkflow
    at_ms: int
    late: bool
    opens_at: float
    tries: int = 0
    bar_s: float | None = None


@dataclass(slots=True)
class _Page:
    """The time up to which a schedule was evaluated, and its next time (Unix milliseconds; infinity for never)."""

    read_ms: int
    next_ms: float


@dataclass(slots=True)
class WorkflowStarter:
    """Decides which registered workflows the local peer `me` starts."""

    me: PeerId
    state: State
    presence: Presence
    candidates: Candidates
    due: dict[Occasion, _Due] = field(default_factory=dict[Occasion, _Due])
    _pages: dict[tuple[str, str, str], _Page] = field(default_factory=dict[tuple[str, str, str], _Page])
    _passed: BoundedCache[Occasion, None] = field(default_factory=lambda: BoundedCache(PASSED_MAX))
    _listening: list[Registration] = field(default_factory=list[Registration])
    """The workflows that have a `workflow_run` trigger."""
    _read_for: Mapping[str, Registration] | None = None
    _read_ms: int = 0
    _next_ms: float = _NEVER

    def decide(self, changed: Iterable[RunId], now: Instant) -> list[StartWorkflow]:
        """Return the workflows that this peer should start now. `changed` lists the runs that have new events."""
        self._read_registrations(now)
        self._follow(changed, now)
        starts: list[StartWorkflow] = []
        for trigger_key, due in list(self.due.items()):
            if due.tries >= TRIES_MAX or self._is_settled(due):
                self._pass(trigger_key)
                continue
            self._bar(due, now)
            if self._opens_at(due) <= now.monotonic:
                due.tries += 1
                due.opens_at = now.monotonic + RETRY_S * due.tries
                starts.append(due.start)
        return starts

    def superseded(self, submit: Submit) -> Iterator[Cancel]:
        """Yield cancels for the unfinished scheduled runs that a new one replaces, if `overlap` is `cancel`."""
        registration = self.state.registrations.get(submit.occasion.workflow) if submit.occasion else None
        if registration is not None and registration.op.overlap == "cancel" and submit.event == SCHEDULE:
            for run in self._runs_of(registration.op.name):
                if run.ended_ms(self.state.authority) is None:
                    yield Cancel(run.id, "superseded by the next scheduled run")

    def refuse(self, trigger_key: Occasion) -> None:
        """Drop a trigger that the workflow's filters exclude."""
        if trigger_key in self.due:
            self._pass(trigger_key)

    def deadline(self, now: Instant) -> float:
        """Return the time at which `decide` next has work to do, or infinity if only new events can create work."""
        times = [self._opens_at(due) for due in self.due.values()]
        if self._pages:
            times.append(now.monotonic + min(max((self._next_ms - now.wall_ms) / 1000, 0.001), LOOK_S_MAX))
        return min(times, default=_NEVER)

    def _pass(self, trigger_key: Occasion) -> None:
        """Drop a trigger and remember it, so that new events of its run do not add it again."""
        del self.due[trigger_key]
        self._passed.put(trigger_key, None)

    # -- choosing the starting peer -------------------------------------------------------------------------------

    def _bar(self, due: _Due, now: Instant) -> None:
        """Block a trigger while it may not start. The rank-based delay restarts when the block is lifted."""
        unblock_delay_s = 0.0 if self._is_held_back(due) or self._others_know_more(now) else None
        if self.candidates.alone() and self.candidates.needs_company(careful=False):
            unblock_delay_s = PATIENCE_S
        if unblock_delay_s is None and due.bar_s is not None:
            due.opens_at = max(due.opens_at, now.monotonic + due.bar_s)
        due.bar_s = unblock_delay_s

    def _others_know_more(self, now: Instant) -> bool:
        """Return whether our partial snapshot is so recent that only other online members know if a trigger has a
        run.
        """
        is_new = self.state.is_excerpt and now.wall_ms - self.state.forgotten_ms < NEWCOMER_MS
        return is_new and any(self.presence.alive(peer) for peer in self.state.members if peer != self.me)

    def _opens_at(self, due: _Due) -> float:
        if due.bar_s is not None or not self.state.authority.may(self.me, "submit"):
            return _NEVER
        if due.start.register.shared:  # only the author has the workflow file, so only it starts runs
            return due.opens_at if due.start.author == self.me else _NEVER
        trigger_key = due.start.occasion
        members = [peer for peer in self.state.members if self.state.authority.may(peer, "submit")]
        ranking = rank(task_hash({"workflow": trigger_key.workflow, "occasion": trigger_key.key}), members)
        nearer = ranking[: ranking.index(self.me)]
        waiting = sum(1 for peer in nearer if self.presence.alive(peer))
        return due.opens_at + self.candidates.settings.careful_stagger_s * waiting

    def _is_settled(self, due: _Due) -> bool:
        """Return whether the trigger has a run or needs none, because the workflow changed or `overlap` skips it."""
        trigger_key, event = due.start.occasion, due.start.event
        registration = self.state.registrations.get(trigger_key.workflow)
        if registration is None or self.state.run_for(trigger_key) is not None:
            return True
        op, author = registration.op, registration.header.author
        if (op, author) != (
            due.start.register,
            due.start.author,
        ):  # the workflow was registered again, possibly just now
            due.start = replace(due.start, register=op, author=author)
        if event != SCHEDULE:
            upstream = self.state.run(RunId(due.start.subject))
            return event not in registration.op.events or upstream is None or bool(upstream.void)
        if due.start.subject not in {cron for cron, _ in registration.op.schedules}:
            return True
        return registration.op.overlap == "skip" and self._was_busy(due)

    def _was_busy(self, due: _Due) -> bool:
        for run in self._runs_of(due.start.occasion.workflow):
            ended_ms = run.ended_ms(self.state.authority)
            submitted_ms = run.origin.submitted_ms if run.origin else 0
            if submitted_ms < due.at_ms + ON_TIME_MS and (ended_ms is None or ended_ms > due.at_ms):
                return True
        return False

    def _is_held_back(self, due: _Due) -> bool:
        """Return whether a missed run must wait for earlier runs. Only `overlap: allow` without `missed: all` exempts
        it.
        """
        op = due.start.register
        if not due.late or (op.missed != "all" and op.overlap == "allow"):
            return False
        missed = (other for other in self.due.values() if other.late and other.start.register.name == op.name)
        if any(other.at_ms < due.at_ms for other in missed):
            return True
        return any(run.ended_ms(self.state.authority) is None for run in self._runs_of(op.name))

    def _runs_of(self, workflow: str) -> Iterator[Run]:
        """Return the most recent scheduled runs of a workflow, newest first."""
        runs = self.state.runs_for(workflow)[-RUNS_LOOKED_AT_MAX:]
        return (run for run in reversed(runs) if run.origin and run.origin.event == SCHEDULE)

    # -- schedules ------------------------------------------------------------------------------------------------

    def _read_registrations(self, now: Instant) -> None:
        registrations = self.state.registrations
        if registrations is self._read_for and self._read_ms <= now.wall_ms < self._next_ms:
            return
        cursors, self._pages = self._pages, {}
        for name, registration in registrations.items():
            for cron, zone in registration.op.schedules:
                key = (name, cron, zone)
                cursor = cursors.get(key)
                if cursor is None or not cursor.read_ms <= now.wall_ms < cursor.next_ms:
                    since = registration.header.time_ms if cursor is None else min(cursor.read_ms, now.wall_ms)
                    self._read(registration, cron, zone, since, now)
                    cursor = _Page(now.wall_ms, next_time(cron, zone, now.wall_ms) or _NEVER)
                self._pages[key] = cursor
        self._listening = [listener for listener in registrations.values() if WORKFLOW_RUN in listener.op.events]
        self._read_for, self._read_ms = registrations, now.wall_ms
        self._next_ms = min((cursor.next_ms for cursor in self._pages.values()), default=_NEVER)

    def _read(self, registration: Registration, cron: str, zone: str, since_ms: int, now: Instant) -> None:
        """Add the scheduled times in (`since_ms`, now] that need a run, according to the `missed` setting."""
        op = registration.op
        for at_ms in last_times(cron, zone, since_ms, now.wall_ms, CATCH_UP_MAX if op.missed == "all" else 1):
            is_missed = now.wall_ms - at_ms > ON_TIME_MS
            if (is_missed and op.missed == "skip") or at_ms <= self.state.forgotten_ms:
                continue
            if op.missed != "all":
                self._drop_older(op.name, cron)
            trigger_key = Occasion(op.name, f"{SCHEDULE}/{cron}/{at_ms}")
            self._add(
                StartWorkflow(op, registration.header.author, trigger_key, SCHEDULE, cron), at_ms, now, late=is_missed
            )

    def _drop_older(self, name: str, cron: str) -> None:
        """Drop the earlier times of a schedule for which no peer started a run."""
        for trigger_key, due in list(self.due.items()):
            if trigger_key.workflow == name and due.start.subject == cron:
                self._pass(trigger_key)

    def _add(self, start: StartWorkflow, at_ms: int, now: Instant, *, late: bool) -> None:
        is_tracked = start.occasion in self.due or start.occasion in self._passed
        if not is_tracked and self.state.run_for(start.occasion) is None:
            was_offline = now.wall_ms - at_ms > 1000 * PATIENCE_S and len(self.state.members) > 1
            self.due[start.occasion] = _Due(start, at_ms, late, now.monotonic + (PATIENCE_S if was_offline else 0.0))

    # -- workflow_run triggers ------------------------------------------------------------------------------------

    def _follow(self, changed: Iterable[RunId], now: Instant) -> None:
        for id in changed if self._listening else ():
            run = self.state.run(id)
            if run is None or run.void or is_for_workers(run) or self._chain(run) >= CHAIN_MAX:
                continue
            for action, at_ms in self._life(run):
                for registration in self._listening:
                    since_ms = max(registration.header.time_ms, self.state.forgotten_ms)
                    if at_ms >= since_ms and now.wall_ms - at_ms < NEWS_MS_MAX:
                        trigger_key = Occasion(registration.op.name, f"{WORKFLOW_RUN}/{id}/{action}")
                        author = registration.header.author
                        plan = run.submission.op.plan if run.submission else None
                        start = StartWorkflow(registration.op, author, trigger_key, WORKFLOW_RUN, id, action, plan)
                        self._add(start, at_ms, now, late=False)

    def _life(self, run: Run) -> Iterator[tuple[str, int]]:
        """Yield the `workflow_run` activity types of a run so far, each with its time."""
        authority = self.state.authority
        assert run.origin is not None, "a known run has a submission"
        submitted_ms = run.origin.submitted_ms
        yield "requested", submitted_ms
        if run.status(authority) != "queued":
            yield "in_progress", submitted_ms
        if (ended_ms := run.ended_ms(authority)) is not None:
            yield "completed", ended_ms

    def _chain(self, run: Run) -> int:
        """Return the number of runs that precede this one in a chain of `workflow_run` triggers."""
        length = 0
        while run.origin is not None and length < CHAIN_MAX:
            trigger_key = run.origin.occasion
            if trigger_key is None or not trigger_key.key.startswith(f"{WORKFLOW_RUN}/"):
                break
            upstream = self.state.run(RunId(trigger_key.key.split("/")[1]))
            length += 1
            if upstream is None:
                break
            run = upstream
        return length
