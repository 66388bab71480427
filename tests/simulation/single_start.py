"""Guarantee 4: every job starts exactly once while no lease expires and no member is declared offline.

The premise is evaluated for each job, so an expired lease or an offline member elsewhere excuses nothing. That every
job starts at least once is checked at the end of a simulation.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from coterie_protocols.clock.ops import Claim, RunId
from coterie_protocols.effects import Effect, Save, StartTask, StopTask
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.stimuli import ShutdownStarted, Stimulus, TaskEnded


@dataclass(slots=True)
class JobHistory:
    """What all machines have done about one job."""

    claimants: set[PeerId] = field(default_factory=set[PeerId])
    starts: dict[Cid, StartTask] = field(default_factory=dict[Cid, StartTask])
    """The starts that rule out another one: all except those that the runner declined, or whose failure is retried."""
    failures: int = 0
    stopped: set[Cid] = field(default_factory=set[Cid])
    has_expired_lease: bool = False
    was_repeated: bool = False


class SingleStartChecker:
    """Yields a description of each violation."""

    def __init__(self) -> None:
        self._jobs: defaultdict[TaskKey, JobHistory] = defaultdict(JobHistory)
        self._first_claimed_at: dict[RunId, float] = {}
        self._offline_at: dict[tuple[PeerId, PeerId], float] = {}
        """When one member last considered another offline. A daemon that stops is offline in its own view."""
        self._offline: dict[PeerId, list[PeerId]] = {}
        self._lease_ends: dict[PeerId, dict[TaskKey, float]] = {}

    def check_step(
        self, replica: Replica, stimulus: Stimulus | None, effects: Sequence[Effect], now: float
    ) -> Iterator[str]:
        """Record one step of a replica. `stimulus` is None at its start."""
        self._record_presence(replica, stimulus, now)
        self._record_leases(replica, now)
        if isinstance(stimulus, TaskEnded):
            self._record_end(replica, stimulus)
        for effect in effects:
            if isinstance(effect, Save) and effect.event.header.author == replica.me:
                for op in (op for op in effect.event.ops if isinstance(op, Claim)):
                    self._jobs[op.run, op.task].claimants.add(replica.me)
                    self._first_claimed_at.setdefault(op.run, now)
            elif isinstance(effect, StopTask):
                job = self._jobs[effect.run, effect.task]
                job.stopped.add(effect.claim)
                job.has_expired_lease |= effect.reason.startswith("the lease expired")
            elif isinstance(effect, StartTask) and effect.worker is None and not effect.gate:
                yield from self._check_start(replica, effect)

    def _record_end(self, replica: Replica, end: TaskEnded) -> None:
        job, run = self._jobs[end.run, end.task], replica.runs.get(end.run)
        if end.claim in job.stopped or run is None or run.submission is None:
            return
        has_failed = end.result is not None and end.result.status == "failure"
        job.failures += has_failed
        if end.result is None or (has_failed and job.failures <= run.submission.op.retries):
            job.starts.pop(end.claim, None)

    def _record_presence(self, replica: Replica, stimulus: Stimulus | None, now: float) -> None:
        me = replica.me
        if isinstance(stimulus, ShutdownStarted) or (stimulus is None and me in self._offline):
            self._offline_at[me, me] = now
        offline = list(filter(replica.presence.is_offline, replica.state.members))
        for peer in (*self._offline.get(me, ()), *offline):
            self._offline_at[me, peer] = now
        self._offline[me] = offline

    def _record_leases(self, replica: Replica, now: float) -> None:
        for key, ends_at in self._lease_ends.get(replica.me, {}).items():
            if ends_at <= now:
                self._jobs[key].has_expired_lease = True
        self._lease_ends[replica.me] = {key: lease.expires_at for key, lease in replica.scheduler.leases.items()}

    def _check_start(self, replica: Replica, start: StartTask) -> Iterator[str]:
        job = self._jobs[start.run, start.task]
        if job.starts:
            job.was_repeated = True
            if self._holds_premise(job, start.run) and not self._has_changed_ancestor(replica, start):
                attempts = [earlier.attempt for earlier in (*job.starts.values(), start)]
                yield f"4: {start.task} of {start.run} started more than once (attempts {attempts})"
        job.starts[start.claim] = start

    def _holds_premise(self, job: JobHistory, run: RunId) -> bool:
        """Return whether the job's leases have lasted, and its claimants have been online since its run began."""
        return not job.has_expired_lease and all(
            self._offline_at.get((observer, peer), float("-inf")) < self._first_claimed_at[run]
            and peer not in self._offline[observer]
            for observer in job.claimants
            for peer in job.claimants
        )

    def _has_changed_ancestor(self, replica: Replica, start: StartTask) -> bool:
        """Return whether the premise has failed for a task that determines the job's inputs, so that they may change.

        These are its dependencies, and the deferred tasks whose expansions have replaced them in the run. A
        protected task is not repeated when its lease expires, but the voters may replace its result with a failure.
        """
        run = replica.runs.get(start.run)
        if run is None:
            return False
        jobs = {task: self._jobs[start.run, task] for task in (*run.get_ancestor_tasks(start.task), *run.deferred)}
        return any(
            job.was_repeated or (job.has_expired_lease and task in run.protected_tasks) for task, job in jobs.items()
        )
