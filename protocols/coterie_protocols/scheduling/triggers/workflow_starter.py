"""Starts registered workflows on `schedule` and `workflow_run` triggers, and decides which peer starts each run.

Each scheduled time and each status change of a run has a trigger key, which all peers compute identically. The members
with the `submit` role are ranked by their distance to the key. The nearest starts the run immediately, rank r waits r
times the stagger, and a peer that sees a run for the key does nothing. There is thus one run no matter which peers are
online. Duplicates caused by a partition are resolved in `trigger_dedup`.

All decisions follow from the Merkle clock and the wall time, so restarts, suspends and changes of the system time
neither lose nor duplicate runs. A peer whose system time disagrees with the other members' uses their time instead (see
`member_clocks`). Events carry their author's uncorrected time. One that lies in the future is treated as unknown, and
the activities of a run are moved forward by as much as their authors' clocks are known to be behind.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import OPS_MAX, Cancel, RunId, Submit, TriggerKey
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.member_clocks import SKEW_TOLERANCE_MS
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.claims.assignment import hash_task, rank
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.fitness import Fitness
from coterie_protocols.scheduling.named_state.addresses import SUBMITTED_TOPIC, may_write_state
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.triggers.cron import find_last_times, find_next_time
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.stimuli import Instant

MISSED_AFTER_MS: Final = 60_000
"""A scheduled time counts as missed if no peer has started its run within this time."""
CATCH_UP_MAX: Final = 100
"""The maximum number of runs that `missed: all` starts. The most recent missed times are chosen."""
SYNC_GRACE_PERIOD_S: Final = 10.0
"""How long a peer that was offline waits for other members' events before it starts missed runs."""
RETRY_S: Final = 30.0
ATTEMPTS_MAX: Final = 5
CLOCK_CHECK_S_MAX: Final = 60.0
"""The maximum time between two checks of the wall clock, which can be changed at any moment."""
TRIGGER_AGE_MS_MAX: Final = 3_600_000
"""The maximum age at which a status change of a run still triggers workflows."""
SNAPSHOT_GRACE_PERIOD_MS: Final = 600_000
"""How long a joining peer lets other members handle triggers after it has received a partial snapshot.

The joining peer knows all runs that are newer than the snapshot.
"""
CHAIN_MAX: Final = 3
"""The maximum length of a chain of `workflow_run` triggers. Source: docs.github.com, "Events that trigger workflows",
workflow_run.
"""
DISMISSED_MAX: Final = 10_000
RECENT_RUNS_MAX: Final = 100
SCHEDULE: Final = "schedule"
WORKFLOW_RUN: Final = "workflow_run"
_SCHEDULE_KEY: Final = re.compile(rf"{SCHEDULE}/(?P<cron>.*)/(?P<at_ms>\d{{1,16}})")
_NEVER: Final = float("inf")


class RunActivity(NamedTuple):
    """What a `workflow_run` run follows."""

    run: RunId
    action: str


def format_activity_key(workflow: str, run: RunId, action: str) -> TriggerKey:
    """Return the trigger key with which a workflow follows an activity of a run."""
    return TriggerKey(workflow, f"{WORKFLOW_RUN}/{run}/{action}")


def parse_activity_key(key: TriggerKey) -> RunActivity | None:
    """Return the activity that a trigger key names, or None if it belongs to another event."""
    if not key.key.startswith(f"{WORKFLOW_RUN}/"):
        return None
    run, _, action = key.key.removeprefix(f"{WORKFLOW_RUN}/").partition("/")
    return RunActivity(RunId(run), action)


def is_automatic_key(key: TriggerKey) -> bool:
    """Return whether a trigger key names a scheduled time or the activity of a run."""
    activity = parse_activity_key(key)
    return bool(activity.action if activity else _SCHEDULE_KEY.fullmatch(key.key))


def is_still_triggered(
    start: StartWorkflow, registration: Registration, get_run: Callable[[RunId], Run | None]
) -> bool:
    """Return whether a workflow still has the trigger, and whether the run that it follows, if any, still counts."""
    if start.event == SCHEDULE:
        return start.subject in dict(registration.op.schedules)
    upstream = get_run(RunId(start.subject))
    return start.event in registration.op.events and upstream is not None and not upstream.invalidation


@dataclass(slots=True)
class _DueTrigger:
    """A trigger that is due. `at_ms` is its wall time, and `opens_at` is the earliest monotonic start time.

    `unblock_delay_s` is None unless the trigger is blocked. It is the delay that applies once the block is lifted.
    """

    start: StartWorkflow
    at_ms: int
    is_missed: bool
    opens_at: float
    expires_at: float
    attempts: int = 0
    unblock_delay_s: float | None = None


@dataclass(slots=True)
class _ScheduleCursor:
    """The time up to which a schedule was evaluated, and its next time (Unix milliseconds; infinity for never)."""

    evaluated_ms: int
    next_ms: float


@dataclass(slots=True)
class WorkflowStarter:
    """Decides which registered workflows the local peer `me` starts."""

    me: PeerId
    state: State
    presence: Presence
    candidates: Candidates
    due: dict[TriggerKey, _DueTrigger] = field(default_factory=dict[TriggerKey, _DueTrigger])
    _due_times: dict[TriggerKey, _DueTrigger] = field(default_factory=dict[TriggerKey, _DueTrigger])
    """The part of `due` that comes from schedules."""
    _added: list[TriggerKey] = field(default_factory=list[TriggerKey])
    _review_at: float = _NEVER
    """No `workflow_run` trigger can start earlier, as long as `_reviewed_for` holds."""
    _reviewed_at: float = 0.0
    _reviewed_for: tuple[object, ...] = ()
    _cursors: dict[tuple[str, str, str], _ScheduleCursor] = field(
        default_factory=dict[tuple[str, str, str], _ScheduleCursor]
    )
    _dismissed: BoundedCache[TriggerKey, None] = field(default_factory=lambda: BoundedCache(DISMISSED_MAX))
    _listeners: list[Registration] = field(default_factory=list[Registration])
    """The workflows that have a `workflow_run` trigger."""
    _lags_ms: Mapping[PeerId, int] = field(default_factory=dict[PeerId, int])
    """How far the members with slow clocks are behind, possibly including this peer."""
    _assumed_lead_ms: int = 0
    """The lead from before a restart, while the schedules are based on it."""
    _evaluated_for: Mapping[str, Registration] | None = None
    _evaluated_ms: int = 0
    _next_ms: float = _NEVER

    def decide(self, changed: Collection[RunId], now: Instant) -> list[StartWorkflow]:
        """Return the workflows that this peer should start now. `changed` lists the runs that have new events."""
        system_ms, now = now.wall_ms, self._correct_time(now)
        if self._listeners and self._update_lags(system_ms, now):
            changed = [run.id for run in self.state.runs]
        lead_ms = system_ms - now.wall_ms
        was_corrected = self._assumed_lead_ms > max(lead_ms, 0) + SKEW_TOLERANCE_MS
        self._assumed_lead_ms = lead_ms if self.presence.clocks.has_stored_lead else 0
        if was_corrected or now.wall_ms < self._evaluated_ms - SKEW_TOLERANCE_MS:
            self._reset_schedules()
        changed = sorted(changed)  # the order of a set differs between processes
        self._evaluate_schedules(now)
        self._repeat_lost_times(changed, now)
        self._add_workflow_run_triggers(changed, now)
        starts: list[StartWorkflow] = []
        for trigger_key, due in self._select_for_review(changed, now).items():
            if self.candidates.versions.is_on_hold:  # the hold must not use up a trigger's lifetime
                due.expires_at = max(due.expires_at, now.monotonic + TRIGGER_AGE_MS_MAX / 1000)
            if due.attempts >= ATTEMPTS_MAX or now.monotonic >= due.expires_at or self._is_resolved(due, now):
                self._dismiss(trigger_key)
                continue
            self._update_block(due, now)
            if self._get_start_time(due) <= now.monotonic:
                due.attempts += 1
                due.opens_at = now.monotonic + RETRY_S * due.attempts
                starts.append(due.start)
            if trigger_key not in self._due_times:
                self._review_at = min(self._review_at, self._get_start_time(due))
        return starts

    def _select_for_review(self, changed: Iterable[RunId], now: Instant) -> dict[TriggerKey, _DueTrigger]:
        """Return the triggers for which the decision may have changed.

        A member can hold thousands of `workflow_run` triggers, far too many to review after every stimulus.
        """
        added, self._added = self._added, []
        if len(self.due) == len(self._due_times):
            return dict(self.due)
        submitters = (peer for peer in self.state.members if self.state.authority.has_role(peer, "submit"))
        alive = {peer: self.presence.is_alive(peer) for peer in submitters}
        conditions = (self.state.registrations, alive, self._get_common_block(now))
        is_old = now.monotonic >= min(self._review_at, self._reviewed_at + CLOCK_CHECK_S_MAX)
        if is_old or conditions != self._reviewed_for:
            self._review_at, self._reviewed_at, self._reviewed_for = _NEVER, now.monotonic, conditions
            return dict(self.due)
        started = (run.origin.trigger_key for run in map(self.state.run, changed) if run and run.origin)
        return {key: self.due[key] for key in (*self._due_times, *added, *started) if key and key in self.due}

    def cancel_superseded(self, submit: Submit) -> Iterator[Cancel]:
        """Yield ops that cancel unfinished scheduled runs that a new one replaces, if `overlap` is `cancel`."""
        registration = self.state.registrations.get(submit.trigger_key.workflow) if submit.trigger_key else None
        if registration is not None and registration.op.overlap == "cancel" and submit.event == SCHEDULE:
            runs = self._get_scheduled_runs(registration.op.name)
            unfinished = [run for run in runs if run.get_ended_ms(self.state.authority) is None]
            for run in unfinished[-(OPS_MAX - 1) :]:  # they share the submission's event; the next run cancels the rest
                yield Cancel(run.id, "superseded by the next scheduled run")

    def dismiss(self, trigger_key: TriggerKey) -> None:
        """Drop a trigger that the workflow's filters exclude."""
        if trigger_key in self.due:
            self._dismiss(trigger_key)

    def deadline(self, now: Instant) -> float:
        """Return the time at which `decide` next has work to do, or infinity if only new events can create work."""
        times = [self._get_start_time(due) for due in self._due_times.values()]
        if len(self.due) > len(self._due_times):
            times.append(self._review_at)
        if self._cursors and not self.candidates.versions.is_on_hold:
            wait_s = (self._next_ms - self._correct_time(now).wall_ms) / 1000
            times.append(now.monotonic + min(max(wait_s, 0.001), CLOCK_CHECK_S_MAX))
        return min(times, default=_NEVER)

    def _correct_time(self, now: Instant) -> Instant:
        """Return `now` with the members' time, if the local clock disagrees with theirs."""
        lead_ms = self.compute_lead_ms(now) if self.state.registrations else 0
        return replace(now, wall_ms=now.wall_ms - lead_ms) if lead_ms else now

    def compute_lead_ms(self, now: Instant) -> int:
        """Return how far the local clock is ahead of the members' time.

        Observers have no influence. Workers can only delay the time, because advancing it would let them start runs.
        """
        if len(self.state.members) == 1:
            return 0
        has_role = self.state.authority.has_role
        compute_lead_ms = partial(self.presence.clocks.compute_lead_ms, now.wall_ms, now.monotonic)
        lead_ms = compute_lead_ms(lambda peer: has_role(peer, "submit") or has_role(peer, "work"))
        if lead_ms < 0:
            lead_ms = max(lead_ms, min(0, compute_lead_ms(lambda peer: has_role(peer, "submit"))))
        return lead_ms

    def _update_lags(self, system_ms: int, now: Instant) -> bool:
        """Return whether another slow clock has become known, so that activities may be newer than they seemed."""
        known, lags_ms = self._lags_ms, self.presence.clocks.find_slow_clocks(now.wall_ms, now.monotonic)
        self._lags_ms = lags_ms | ({self.me: now.wall_ms - system_ms} if now.wall_ms > system_ms else {})
        return not self._lags_ms.keys() <= known.keys()

    def _dismiss(self, trigger_key: TriggerKey) -> None:
        """Drop a trigger and remember it, so that new events of its run do not add it again."""
        del self.due[trigger_key]
        self._due_times.pop(trigger_key, None)
        self._dismissed.put(trigger_key, None)

    # -- choosing the starting peer -------------------------------------------------------------------------------

    def _update_block(self, due: _DueTrigger, now: Instant) -> None:
        """Block a trigger while it may not start. The rank-based delay restarts when the block is lifted."""
        unblock_delay_s = self._get_common_block(now)
        if unblock_delay_s is None and (self._must_wait_for_previous(due) or self._follows_other_schedule(due)):
            unblock_delay_s = 0.0
        if unblock_delay_s is None and due.unblock_delay_s is not None:
            due.opens_at = max(due.opens_at, now.monotonic + due.unblock_delay_s)
        due.unblock_delay_s = unblock_delay_s

    def _get_common_block(self, now: Instant) -> float | None:
        """Return None unless all triggers are blocked, and then the delay that applies once the block is lifted."""
        if self.candidates.versions.is_on_hold:
            return SYNC_GRACE_PERIOD_S
        if self.candidates.is_isolated() and self.candidates.requires_connectivity(careful=False):
            return SYNC_GRACE_PERIOD_S
        return 0.0 if self._should_defer_to_others(now) else None

    def _should_defer_to_others(self, now: Instant) -> bool:
        """Return whether to leave a trigger to other online members.

        If our partial snapshot is recent, only the other members know whether the trigger already has a run.
        """
        is_new = self.state.is_partial and now.wall_ms - self.state.horizon_ms < SNAPSHOT_GRACE_PERIOD_MS
        return is_new and any(self.presence.is_alive(peer) for peer in self.state.members if peer != self.me)

    def _get_start_time(self, due: _DueTrigger) -> float:
        if due.unblock_delay_s is not None or not self.state.authority.has_role(self.me, "submit"):
            return _NEVER
        if due.start.register.shared:  # only the author has the workflow file, so no other member can start runs
            return due.opens_at if due.start.author == self.me else _NEVER
        trigger_key = due.start.trigger_key
        members = [peer for peer in self.state.members if self.state.authority.has_role(peer, "submit")]
        ranking = rank(hash_task({"workflow": trigger_key.workflow, "occasion": trigger_key.key}), members)
        # The run of a member that may only submit could not write the registrar's state.
        ranking.sort(key=lambda peer: may_write_state(peer, SUBMITTED_TOPIC, self.state.authority), reverse=True)
        ranking.sort(key=Fitness(self.candidates).is_fit, reverse=True)
        nearer = ranking[: ranking.index(self.me)]
        waiting = sum(1 for peer in nearer if self.presence.is_alive(peer))
        return due.opens_at + self.candidates.settings.careful_stagger_s * waiting

    def _is_resolved(self, due: _DueTrigger, now: Instant) -> bool:
        """Return whether the trigger has a run or needs none, because the workflow changed or `overlap` skips it."""
        trigger_key, event = due.start.trigger_key, due.start.event
        registration = self.state.registrations.get(trigger_key.workflow)
        if registration is None or self.state.get_run_for_trigger(trigger_key) is not None:
            return True
        op, author = registration.op, registration.header.author
        # The workflow may have been registered again, possibly just now.
        if (op, author) != (due.start.register, due.start.author):
            due.start = replace(due.start, register=op, author=author)
        if not is_still_triggered(due.start, registration, self.state.run):
            return True
        return event == SCHEDULE and registration.op.overlap == "skip" and self._overlaps_earlier_run(due, now)

    def _overlaps_earlier_run(self, due: _DueTrigger, now: Instant) -> bool:
        """Return whether a run was in progress at the scheduled time. A time in the future comes from a fast clock."""
        for run in self._get_scheduled_runs(due.start.trigger_key.workflow):
            ended_ms = run.get_ended_ms(self.state.authority)
            submitted_ms = min(run.origin.submitted_ms if run.origin else 0, now.wall_ms)
            was_unfinished = ended_ms is None or due.at_ms < ended_ms <= now.wall_ms
            if submitted_ms < due.at_ms + MISSED_AFTER_MS and was_unfinished:
                return True
        return False

    def _must_wait_for_previous(self, due: _DueTrigger) -> bool:
        """Return whether a missed run must wait for earlier runs.

        It never waits if `overlap` is `allow` and `missed` is not `all`.
        """
        op = due.start.register
        if not due.is_missed or (op.missed != "all" and op.overlap == "allow"):
            return False
        missed = (
            other for other in self._due_times.values() if other.is_missed and other.start.register.name == op.name
        )
        if any(other.at_ms < due.at_ms for other in missed):
            return True
        return any(run.get_ended_ms(self.state.authority) is None for run in self._get_scheduled_runs(op.name))

    def _follows_other_schedule(self, due: _DueTrigger) -> bool:
        """Return whether another schedule of the workflow starts first, unless its first attempt has failed.

        A run's number and its `overlap` depend on the runs that are already recorded.
        """
        if due.start.event != SCHEDULE or len(due.start.register.schedules) == 1:
            return False
        own = due.start.trigger_key
        return any(
            (other.at_ms, key.key) < (due.at_ms, own.key) and self.state.get_run_for_trigger(key) is None
            for key, other in self._due_times.items()
            if key.workflow == own.workflow and other.is_missed == due.is_missed and other.attempts <= 1
        )

    def _get_scheduled_runs(self, workflow: str) -> Iterator[Run]:
        """Return the most recent scheduled runs of a workflow, newest first."""
        runs = self.state.get_triggered_runs(workflow)[-RECENT_RUNS_MAX:]
        return (run for run in reversed(runs) if run.origin and run.origin.event == SCHEDULE)

    # -- schedules ------------------------------------------------------------------------------------------------

    def _reset_schedules(self) -> None:
        """Evaluate the schedules as after a restart, because all that was derived from the previous time is suspect."""
        self.due = {key: due for key, due in self.due.items() if due.start.event != SCHEDULE}
        self._due_times, self._cursors, self._dismissed = {}, {}, BoundedCache(DISMISSED_MAX)
        self._evaluated_for = None

    def _evaluate_schedules(self, now: Instant) -> None:
        registrations = self.state.registrations
        if registrations is self._evaluated_for and self._evaluated_ms <= now.wall_ms < self._next_ms:
            return
        self._listeners = [listener for listener in registrations.values() if WORKFLOW_RUN in listener.op.events]
        if self.candidates.versions.is_on_hold:
            return  # the cursors stay where they are, so `missed` later applies as it does after downtime
        cursors, self._cursors = self._cursors, {}
        for name, registration in registrations.items():
            for cron, zone in registration.op.schedules:
                key = (name, cron, zone)
                cursor = cursors.get(key)
                if cursor is None or not cursor.evaluated_ms <= now.wall_ms < cursor.next_ms:
                    since = self._find_start_ms(registration, now) if cursor is None else cursor.evaluated_ms
                    for at_ms in _list_wanted_times(registration, cron, zone, min(since, now.wall_ms), now):
                        self._add_scheduled_time(registration, cron, at_ms, now)
                    cursor = _ScheduleCursor(now.wall_ms, find_next_time(cron, zone, now.wall_ms) or _NEVER)
                self._cursors[key] = cursor
        self._evaluated_for, self._evaluated_ms = registrations, now.wall_ms
        self._next_ms = min((cursor.next_ms for cursor in self._cursors.values()), default=_NEVER)

    def _find_start_ms(self, registration: Registration, now: Instant) -> int:
        """Return the time after which scheduled times count: normally that of the registration.

        If that lies in the future, the author's clock was fast, and the schedule continues after its latest run.
        """
        registered_ms = registration.header.time_ms
        if registered_ms <= now.wall_ms + SKEW_TOLERANCE_MS:
            return registered_ms
        keys = (run.origin and run.origin.trigger_key for run in self._get_scheduled_runs(registration.op.name))
        times = (_SCHEDULE_KEY.fullmatch(key.key) for key in keys if key)
        return max((int(match["at_ms"]) for match in times if match), default=registered_ms)

    def _repeat_lost_times(self, changed: Iterable[RunId], now: Instant) -> None:
        """Make a scheduled time due again if all of its runs are lost, because they built on a commit's lost record."""
        for run in filter(None, map(self.state.run, changed if self._cursors else ())):
            key = run.origin.trigger_key if run.origin and run.invalidation else None
            if key is None or (match := _SCHEDULE_KEY.fullmatch(key.key)) is None:
                continue
            registration, cron, at_ms = self.state.registrations.get(key.workflow), match["cron"], int(match["at_ms"])
            if registration is None or self.state.get_confirmation(run) != "lost":
                continue
            zones = (zone for other, zone in registration.op.schedules if other == cron)
            if any(at_ms in _list_wanted_times(registration, cron, zone, at_ms - 1, now) for zone in zones):
                self._dismissed.discard(key)
                self._add_scheduled_time(registration, cron, at_ms, now)

    def _add_scheduled_time(self, registration: Registration, cron: str, at_ms: int, now: Instant) -> None:
        op, is_missed = registration.op, now.wall_ms - at_ms > MISSED_AFTER_MS
        if (is_missed and op.missed == "skip") or at_ms <= self.state.horizon_ms:
            return
        if op.missed != "all":
            self._drop_older(op.name, cron, at_ms)
        trigger_key = TriggerKey(op.name, f"{SCHEDULE}/{cron}/{at_ms}")
        start = StartWorkflow(op, registration.header.author, trigger_key, SCHEDULE, cron)
        self._add(start, at_ms, now, is_missed=is_missed)

    def _drop_older(self, name: str, cron: str, at_ms: int) -> None:
        """Drop the earlier times of a schedule for which no peer started a run."""
        for trigger_key, due in list(self._due_times.items()):
            if trigger_key.workflow == name and due.start.subject == cron and due.at_ms < at_ms:
                self._dismiss(trigger_key)

    def _add(self, start: StartWorkflow, at_ms: int, now: Instant, *, is_missed: bool) -> None:
        is_tracked = start.trigger_key in self.due or start.trigger_key in self._dismissed
        if not is_tracked and self.state.get_run_for_trigger(start.trigger_key) is None:
            was_offline = now.wall_ms - at_ms > 1000 * SYNC_GRACE_PERIOD_S and len(self.state.members) > 1
            opens_at = now.monotonic + (SYNC_GRACE_PERIOD_S if was_offline else 0.0)
            # Only the member that evaluates the filters learns that they exclude an activity. The others forget it.
            expires_at = _NEVER if start.event == SCHEDULE else now.monotonic + TRIGGER_AGE_MS_MAX / 1000
            due = self.due[start.trigger_key] = _DueTrigger(start, at_ms, is_missed, opens_at, expires_at)
            if start.event == SCHEDULE:
                self._due_times[start.trigger_key] = due
            else:
                self._added.append(start.trigger_key)

    # -- workflow_run triggers ------------------------------------------------------------------------------------

    def _add_workflow_run_triggers(self, changed: Iterable[RunId], now: Instant) -> None:
        for id in changed if self._listeners else ():
            run = self.state.run(id)
            if run is None or run.invalidation or is_for_workers(run) or self._get_chain_length(run) >= CHAIN_MAX:
                continue
            if run.origin is not None and run.origin.is_trial:
                continue
            for action, at_ms in self._get_activities(run, now):
                for registration in self._listeners:
                    is_known = registration.listening_since_ms <= now.wall_ms + SKEW_TOLERANCE_MS
                    since_ms = max(registration.listening_since_ms if is_known else 0, self.state.horizon_ms)
                    if at_ms >= since_ms and now.wall_ms - at_ms < TRIGGER_AGE_MS_MAX:
                        trigger_key = format_activity_key(registration.op.name, id, action)
                        author = registration.header.author
                        plan = run.submission.op.plan if run.submission else None
                        start = StartWorkflow(registration.op, author, trigger_key, WORKFLOW_RUN, id, action, plan)
                        self._add(start, at_ms, now, is_missed=False)

    def _get_activities(self, run: Run, now: Instant) -> Iterator[tuple[str, int]]:
        """Yield the `workflow_run` activity types of a run so far, each with its time."""
        authority = self.state.authority
        assert run.origin is not None, "a known run has a submission"
        submitted_ms = self._correct_event_time(run.origin.submitter, run.origin.submitted_ms, now)
        if run.origin.rerun is None:  # as on GitHub
            yield "requested", submitted_ms
        if run.get_status(authority) != "queued":
            yield "in_progress", submitted_ms
        if (ended_ms := run.get_ended_ms(authority)) is not None:
            may_be_recent = any(now.wall_ms - ended_ms - lag < TRIGGER_AGE_MS_MAX for lag in self._lags_ms.values())
            dones = (run.get_view(task, authority).done for task in run.specs) if may_be_recent else ()
            times = (self._correct_event_time(done.header.author, done.header.time_ms, now) for done in dones if done)
            yield "completed", max(ended_ms, submitted_ms, *times)

    def _correct_event_time(self, author: PeerId, time_ms: int, now: Instant) -> int:
        """Undo the lag of the author's clock. If that leads into the future, the clock was still right at the time."""
        corrected_ms = time_ms + self._lags_ms.get(author, 0)
        return corrected_ms if corrected_ms <= now.wall_ms + SKEW_TOLERANCE_MS else time_ms

    def _get_chain_length(self, run: Run) -> int:
        """Return the number of runs that precede this one in a chain of `workflow_run` triggers."""
        length = 0
        while run.origin is not None and length < CHAIN_MAX:
            followed = parse_activity_key(key) if (key := run.origin.trigger_key) else None
            if followed is None:
                break
            upstream = self.state.run(followed.run)
            length += 1
            if upstream is None:
                break
            run = upstream
        return length


def _list_wanted_times(registration: Registration, cron: str, zone: str, since_ms: int, now: Instant) -> Iterable[int]:
    """Return the latest scheduled time in (`since_ms`, now], or the latest ones if `missed` is `all`."""
    return find_last_times(cron, zone, since_ms, now.wall_ms, CATCH_UP_MAX if registration.op.missed == "all" else 1)
