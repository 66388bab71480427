"""Keeps a forge's statuses equal to the clock: compares the two, and writes the difference.

Forges have no conditional write, so a member that pauses before a write can always overwrite a newer status. The
reporter therefore reads the statuses back whenever another member may have written.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final

import structlog
import trio

from coterie.cluster.interface import RunViews
from coterie.cluster.singleton_tasks import SingletonTasks
from coterie.cluster.views import JobStepsView
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, RateLimited
from coterie.forge.client.write_budget import Priority
from coterie.forge.reporting.catch_up import CatchUpTracker
from coterie.forge.reporting.commit_runs import Commit, find_commit
from coterie.forge.reporting.duties import FAILING, REPORTED_UNTIL, Duty, Election
from coterie.forge.reporting.reconciler import Reconciler, TrackedCommit
from coterie.forge.reporting.reports import JobReport, strip_cause
from coterie.forge.reporting.senders import OVER_BUDGET, CommitReport, ReportSender, RulesCache, ShownStatus, WriteHeld
from coterie.forge.reporting.wanted import WantedStatuses, compute_wanted, get_ended_ms
from coterie.forge.sync.added_poller import describe_presence
from coterie.node.interface import Node
from coterie.system.changes import ChangeNotifier, Watcher
from coterie.system.error_boundaries import InternalError, contain_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.runs.run import Run

TICK_S: Final = 2.0
"""The interval at which a busy reporter looks at the clock and the election. It coalesces bursts of changes."""
IDLE_INTERVAL_S: Final = 60.0
"""The same for an idle reporter, if nothing changes."""
RESULT_DELAY_S: Final = 0.1
"""The shortest interval, which applies at the end of a run, because someone may be waiting for that."""
STALL_S: Final = 10.0
"""How long an attempt may make no progress before this member counts as failing. The attempt itself continues."""
TASK_WAIT_S: Final = 20.0
"""How long an elected member waits for a singleton task that nobody holds. It may lack the role to acquire it."""
RECENT_MS: Final = 24 * 3600 * 1000
"""How long a run is reconciled after its end. The runs of an added repository remain until the forge shows them."""
EXPIRY_INTERVAL_MS: Final = 3600 * 1000
INVALID_REQUEST: Final = (400, 422)

GetSender = Callable[[Commit], Awaitable[ReportSender | None]]
CommentUpdater = Callable[[GitHubApi, Run], Awaitable[None]]
"""Updates the comment on the pull request that a run belongs to, if any. May raise UserError."""

log = structlog.get_logger(__name__)


async def announce_presence(node: Node) -> None:
    """Wake the idle reporters when an election may have changed without an event, until cancelled."""
    announced = describe_presence(node)
    while True:
        await trio.sleep(TICK_S)
        if announced != (announced := describe_presence(node)):
            node.changes.notify(None)


@dataclass(slots=True)
class Attempt:
    """One comparison of a commit with the forge, and the writes that follow from it."""

    commit: Commit
    tracked: TrackedCommit
    wanted: WantedStatuses
    resumed_at: float
    started_at: float
    progress_at: float
    written: set[tuple[str, str]] = field(default_factory=set[tuple[str, str]])
    is_stalled: bool = False
    is_deferred: bool = False
    is_outdated: bool = False
    held: Priority | None = None


@dataclass(slots=True)
class CommitReporter:
    """This member's reporter for one duty. `get_sender` returns None if this member has no credentials for it.

    While it `is_idle`, it waits for the node's changes, so `announce_presence` must be running.
    """

    node: Node
    views: RunViews
    duty: Duty
    singleton_tasks: SingletonTasks
    get_sender: GetSender
    get_run_url: Callable[[str], str] = lambda _: ""
    update_comment: CommentUpdater | None = None
    quotes_output: Callable[[str], bool] = lambda _: False
    """Returns whether a status may contain a line of a log, given the visibility of its repository."""
    restored: frozenset[str] = frozenset()
    """The `settled_digests` before the daemon's start. They count only while no other member can have reported."""
    is_active: bool = False
    is_idle: bool = False
    _rules: RulesCache = field(default_factory=RulesCache)
    _reconciler: Reconciler = field(default_factory=Reconciler)
    _catch_up: CatchUpTracker = field(default_factory=CatchUpTracker)
    _election: Election = field(default_factory=Election)
    _ticks: ChangeNotifier[None] = field(default_factory=ChangeNotifier[None])
    _attempt: Attempt | None = None
    _is_failing: bool = False
    _holds_task: bool = False
    _task_free_since: float = inf
    _late_write_ms: int = 0
    _resumed_at: float = -inf
    _scanned: tuple[object, object] = (None, None)

    @property
    def problems(self) -> Mapping[RunId, str]:
        """The last error of each run whose statuses are waiting for a retry by this member."""
        return self._reconciler.problems if self.is_active else {}

    @property
    def settled_digests(self) -> set[str]:
        """The digests of the commits that need not be read again after a restart."""
        return self._reconciler.settled_digests if self.is_active and not self._election.is_shared else set()

    def retry_now(self, full_name: str) -> None:
        """End the delay after a failure to report on a repository."""
        self._reconciler.retry_now(full_name)

    async def run(self) -> None:
        """Take part in the election, and report whenever it is this member's turn, until cancelled."""
        self.is_active, self._attempt = False, None  # a restart has missed changes, so it counts as a takeover
        with self.node.changes.watch() as changes, self._ticks.watch() as work, self._ticks.watch() as turns:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._reconcile_forever, work)
                nursery.start_soon(self._hold_task_forever, turns)
                changed: Iterable[RunId | None] = ()
                while True:
                    self._tick(changed)
                    commits = self._reconciler.commits.values() if self.is_active else ()
                    is_busy = self._attempt or self._is_failing or not all(tracked.is_idle for tracked in commits)
                    self.is_idle = self._catch_up.is_steady and not (is_busy or self._election.needs_task)
                    self._ticks.notify()
                    await self._publish()
                    changed = await self._wait_for_tick(changes)

    async def _wait_for_tick(self, changes: Watcher[RunId | None]) -> Iterable[RunId | None]:
        """Wait for TICK_S, or until a run that this member reports has ended. Return the runs that have changed."""
        changed: list[RunId | None] = []
        with trio.move_on_after(TICK_S):
            if not self.is_active:
                await trio.sleep_forever()
            await trio.sleep(RESULT_DELAY_S)
            while True:
                await changes.wait()
                changed += (batch := changes.take(len(changes.pending)))
                if any(map(self.node.runs.has_ended, filter(self._find_commit, self._get_runs(batch)))):
                    break
        if self.is_idle and not changed:
            with trio.move_on_after(IDLE_INTERVAL_S):
                changed.append(await anext(changes))
        return dict.fromkeys((*changed, *changes.take(len(changes.pending))))

    # -- whose turn it is -------------------------------------------------------------------------------------------

    def _tick(self, changed: Iterable[RunId | None]) -> None:
        now, previous, was_active = self.node.now(), self._election, self.is_active
        self._catch_up.update(self.node, now)
        if self._attempt is not None and now.monotonic - self._attempt.progress_at > STALL_S:
            self._attempt.is_stalled = self._is_failing = True
        election = self._election = self.duty.elect(is_failing=self._is_failing)
        self.restored = frozenset() if election.is_shared else self.restored
        is_taken = election.other_holder is not None or not election.needs_task
        self._task_free_since = inf if is_taken else min(self._task_free_since, now.monotonic)
        self.is_active = self._is_my_turn(now.monotonic)
        has_paused, self._resumed_at = self._resumed_at != self._catch_up.resumed_at, self._catch_up.resumed_at
        if not self.is_active:
            return
        self._track_runs(changed, is_takeover=not was_active)
        if not was_active or (has_paused and election.is_shared):
            self._reconciler.take_over(now.monotonic, is_shared=election.is_shared)
        elif election.rivals.items() - previous.rivals.items():
            self._reconciler.read_back(now.monotonic)
        if previous.rivals.keys() - election.rivals.keys():
            self._reconciler.contest_unfinished()
        if self._is_current:
            self._reconciler.resume_deferred(now.monotonic)

    def _is_my_turn(self, now: float) -> bool:
        election = self._election
        if election.is_vacant:
            return election.other_holder is None
        has_task = self._holds_task or now - self._task_free_since >= TASK_WAIT_S
        return election.is_elected and (has_task or not election.needs_task)

    @property
    def _is_current(self) -> bool:
        """Whether no status on the forge can come from a clock that is ahead of this member's."""
        return self._catch_up.is_caught_up or (self._catch_up.has_waited and not self._election.is_shared)

    async def _hold_task_forever(self, ticks: Watcher[None]) -> None:
        async def wait_until(is_wanted: bool) -> None:
            while (self._election.is_elected and self._election.needs_task) != is_wanted:
                await ticks.wait()

        while True:
            await wait_until(True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._hold_task)
                await wait_until(False)
                nursery.cancel_scope.cancel()

    async def _hold_task(self) -> None:
        while True:
            async with self.singleton_tasks.hold(self.duty.name):
                self._holds_task = True
                try:
                    await trio.sleep_forever()
                finally:
                    self._holds_task = False

    async def _publish(self) -> None:
        """Share this member's state. Any change of its note makes the reporter read the statuses back."""
        words = (
            FAILING if self._is_failing else "",
            f"late-write {self._late_write_ms}" if self._late_write_ms else "",
        )
        notes: dict[str, str] = {self.node.me: " ".join(filter(None, words))}
        if self.is_active and self._is_current and self._reconciler.is_settled:
            until_ms, is_recorded = self.node.now().wall_ms - RECENT_MS, bool(self.duty.read_note(REPORTED_UNTIL))
            expired_ms = until_ms - EXPIRY_INTERVAL_MS if is_recorded else inf
            if any(tracked.ended_ms <= expired_ms for tracked in self._reconciler.commits.values()):
                notes[REPORTED_UNTIL] = str(until_ms)
        try:
            await self.duty.write_notes(notes)
        except UserError as error:
            self.is_idle = False  # the next tick tries again
            log.warning("cannot publish the reporter's state", duty=self.duty.name, reason=error.message)

    # -- which commits count ----------------------------------------------------------------------------------------

    def _track_runs(self, changed: Iterable[RunId | None], *, is_takeover: bool) -> None:
        node, since_ms = self.node, self._get_since_ms()
        # These can change the wanted statuses without a change to any run.
        inputs = self._election.record, node.finality.missing_voters, since_ms // EXPIRY_INTERVAL_MS
        if is_takeover or self._scanned[0] is not node.runs.epoch or self._scanned[1] != inputs:
            self._scanned = node.runs.epoch, inputs
            self._reconciler.retain(self._track(node.runs.all, since_ms, is_urgent=False))
        self._track(self._get_runs(changed), since_ms, is_urgent=True)

    def _get_runs(self, changed: Iterable[RunId | None]) -> Iterable[Run]:
        return filter(None, map(self.node.runs.get, filter(None, changed)))

    def _find_commit(self, run: Run) -> Commit | None:
        """Return the commit of a run if this reporter's duty covers it."""
        node = self.node
        commit = find_commit(run, node.runs, node.coterie.repositories)
        return commit if commit is not None and self.duty.covers(commit) else None

    def _track(self, runs: Iterable[Run], since_ms: int, *, is_urgent: bool) -> set[Commit]:
        node, commits = self.node, set[Commit]()
        for run in runs:
            if run.origin is None or get_ended_ms(run, node.runs) < since_ms:
                continue
            if (commit := self._find_commit(run)) is not None:
                self._reconciler.track(commit, run.id, is_urgent=is_urgent)
                commits.add(commit)
        return commits

    def _get_since_ms(self) -> int:
        """Return the Unix time before which ended runs are left alone."""
        recent_ms, recorded = self.node.now().wall_ms - RECENT_MS, self.duty.read_note(REPORTED_UNTIL)
        return min(recent_ms, int(recorded)) if recorded.isdecimal() else recent_ms

    # -- comparing and writing --------------------------------------------------------------------------------------

    async def _reconcile_forever(self, ticks: Watcher[None]) -> None:
        while True:
            await ticks.wait()
            while self.is_active and (commit := self._reconciler.find_due(trio.current_time())) is not None:
                wanted, now = compute_wanted(commit, self.node, self.views), trio.current_time()
                tracked = self._reconciler.commits[commit]
                tracked.digest = wanted.compute_digest(commit)
                if tracked.begun_at == -inf and tracked.digest in self.restored:
                    tracked.confirmed, tracked.read_at = wanted.fingerprint, inf
                if self._reconciler.begin(commit, wanted.fingerprint, wanted.ended_ms, now):
                    self._attempt = Attempt(commit, tracked, wanted, self._catch_up.resumed_at, now, now)
                    await self._reconcile(self._attempt)
                    self._attempt = None
                await trio.lowlevel.checkpoint()

    async def _reconcile(self, attempt: Attempt) -> None:
        commit, tracked = attempt.commit, attempt.tracked
        try:
            with contain_errors():
                if (sender := await self.get_sender(commit)) is None:
                    self._is_failing = True
                    self._reconciler.record_failure(commit, "", trio.current_time())  # the poller reports this
                    return
                try:
                    await sender.send(self._build_report(attempt))
                except WriteHeld as held:
                    attempt.held = held.priority
                if self.update_comment is not None and not (attempt.is_deferred or attempt.is_outdated):
                    for run in attempt.wanted.runs:
                        await self.update_comment(sender.api, run)
        except UserError as error:
            self._record_error(attempt, error)
        else:
            self._record_success(attempt)
        tracked.shown |= attempt.written
        # If any success counted, members whose tokens can only read would hand over to each other forever.
        self._is_failing = attempt.is_stalled or self._reconciler.has_failures
        now = self.node.now()
        has_paused = self.node.local.get_resume_time(now) > attempt.resumed_at
        if attempt.written and (attempt.is_stalled or has_paused or not self.is_active):
            self._late_write_ms = now.wall_ms

    def _record_success(self, attempt: Attempt) -> None:
        tracked, wanted, now = attempt.tracked, attempt.wanted, trio.current_time()
        self._reconciler.record_success(attempt.commit, wanted.fingerprint, now, has_written=bool(attempt.written))
        tracked.is_deferred = attempt.is_deferred
        if attempt.is_outdated or attempt.held is Priority.OPTIONAL:  # others have used the surplus in the meantime
            tracked.confirmed, tracked.is_stale = None, True
        elif attempt.held is not None:
            problem = OVER_BUDGET if attempt.held < Priority.OWED else ""
            self._reconciler.record_hold(attempt.commit, attempt.held, problem, now)
        elif not attempt.is_deferred:
            tracked.shown = {
                (report.context, strip_cause(form.description))
                for report in wanted.reports
                for form in (report, report.as_required())
            }

    def _record_error(self, attempt: Attempt, error: UserError) -> None:
        commit, now = attempt.commit, trio.current_time()
        if error.message != attempt.tracked.problem:
            log.warning("cannot report statuses", repository=commit.repository, commit=commit.sha, reason=error.message)
        status = error.status if isinstance(error, ApiError) else 0
        if status in INVALID_REQUEST or isinstance(error, InternalError):  # other commits must not wait for this one
            self._reconciler.record_rejection(commit, error.message, now)
            return
        # Without a response, or with one from a proxy, the forge may still process the write.
        attempt.tracked.is_contested |= bool(attempt.written) and not 400 <= status <= 500
        wait_s = error.wait_s if isinstance(error, RateLimited) else 0.0
        self._reconciler.record_failure(commit, error.message, now, wait_s)

    def _build_report(self, attempt: Attempt) -> CommitReport:
        steps = dict[str, Sequence[JobStepsView]]()

        async def fetch_steps(run: str) -> Sequence[JobStepsView]:
            if run not in steps:
                steps[run] = await self.views.fetch_steps(run, summaries=False)
            return steps[run]

        wanted, may_write = attempt.wanted, partial(self._may_write, attempt)
        repositories = self.node.coterie.repositories
        provenance = next(filter(None, map(repositories.get_provenance, wanted.runs)), None)
        record = repositories.get(provenance.repository_id) if provenance else None
        quotes = self.quotes_output(record.visibility if record else "")
        options = wanted.has_duplicate, may_write, quotes, self._rules, partial(self._give_way, attempt)
        return CommitReport(attempt.commit, wanted.reports, fetch_steps, self.get_run_url, *options)

    def _give_way(self, attempt: Attempt) -> None:
        """End a long attempt if another commit has changed, which may have a required result. The rest follows."""
        if trio.current_time() - attempt.started_at > STALL_S:
            attempt.is_outdated |= any(tracked.is_urgent for tracked in self._reconciler.commits.values())

    def _may_write(self, attempt: Attempt, report: JobReport, shown: ShownStatus | None) -> bool:
        """Return whether a status may be written now over the one that the forge showed at the start of the attempt."""
        node, now = self.node, self.node.now()
        self._catch_up.update(node, now)
        attempt.progress_at = now.monotonic
        attempt.is_outdated |= attempt.resumed_at < self._catch_up.resumed_at or (
            not attempt.is_outdated
            and now.monotonic - attempt.started_at > STALL_S
            and (attempt.tracked.is_stale or attempt.is_stalled or not self.is_active)  # a large run is slow to compute
            and compute_wanted(attempt.commit, node, self.views).fingerprint != attempt.wanted.fingerprint
        )
        if attempt.is_outdated:
            return False
        is_finished = shown is not None and shown.state != "pending"
        is_own = shown is not None and (report.context, shown.description) in attempt.tracked.shown
        if is_finished and not is_own and not self._is_current:
            attempt.is_deferred = True
            return False
        attempt.written.add((report.context, strip_cause(report.description)))
        return True
