"""Queries about this peer."""

from collections.abc import Collection
from dataclasses import dataclass

from coterie_protocols.clock.ops import Role
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.members.duplicate_identity import DuplicateIdentityDetector
from coterie_protocols.scheduling.authority.permissions import may_change
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.scheduling.claims.workers import Tags
from coterie_protocols.scheduling.finality.confirmations import WAIT_REASON
from coterie_protocols.scheduling.lists.jobs import JobKind
from coterie_protocols.scheduling.lists.loan import Loan
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import Instant


@dataclass(frozen=True, slots=True)
class LocalQueries:
    """The permissions, slots and claims of this peer."""

    _me: PeerId
    _state: State
    _scheduler: Scheduler
    _duplicate_detector: DuplicateIdentityDetector

    def may(self, role: Role) -> bool:
        """Return whether this peer may act in a role."""
        return self._state.authority.has_role(self._me, role)

    def get_resume_time(self, now: Instant) -> float:
        """Return the monotonic time at which this machine last woke up from a pause."""
        return self._scheduler.confirmations.get_resume_time(now.monotonic)

    def may_change(self, owners: Collection[PeerId]) -> bool:
        """Return whether this peer may cancel or replace something that belongs to `owners`."""
        return may_change(self._me, owners, self._state.authority)

    @property
    def slots(self) -> int:
        """The configured number of slots, even while this peer is draining. Without the role `work`, it has none."""
        return self._scheduler.settings.slots if self.may("work") else 0

    @property
    def free_slots(self) -> int:
        """The number of additional jobs that this peer would accept now, if necessary by recalling lent slots."""
        return max(0, min(self.slots, self._scheduler.candidates.get_slots(self._me) - len(self.jobs)))

    @property
    def jobs(self) -> list[TaskKey]:
        """The tasks that occupy a slot. Tasks for workers and dispatchers do not, and borrowers share the lent ones."""
        claims = self._scheduler.held.values()
        borrowers = [held.key for held in claims if held.is_set_up]
        return [*(held.key for held in claims if held.occupies_slot), *borrowers[: self.loan.lent]]

    @property
    def loan(self) -> Loan:
        """The slots that this machine lends to all of its borrowers together."""
        return self._scheduler.claimer.loan

    def is_borrower(self, claim: Cid) -> bool:
        """Return whether a held claim is for a pilot that uses the loan instead of a slot and a reservation."""
        held = self._scheduler.held.get(claim)
        return held is not None and held.kind is JobKind.BORROWER

    def must_yield(self, claim: Cid) -> bool:
        """Return whether a pilot with a reservation should release its claim instead of starting another item."""
        return claim in self._scheduler.sharing.yielding

    def count_member_slots(self, member: PeerId) -> int | None:
        """Return how many lent slots `member_running` leaves for a member's items, or None if there is no limit."""
        return self._scheduler.member_limits.count_remaining(member, self._scheduler.claimer.count_running()[member])

    @property
    def is_winding_down(self) -> bool:
        """Whether this peer is draining or stopping, so that dispatchers and pilots should move to other members."""
        return self._scheduler.candidates.draining or self._scheduler.stopping

    @property
    def is_drain_requested(self) -> bool:
        """Whether the user or an admin has asked this peer to drain."""
        return self._scheduler.candidates.draining

    @property
    def has_stopped(self) -> bool:
        """Whether this peer is shutting down and holds no more claims."""
        return self._scheduler.stopping and not self._scheduler.held

    @property
    def duplicate_identity(self) -> str:
        """A description of another machine that runs with this peer's key; empty if there is none."""
        return self._duplicate_detector.machine

    def holds(self, claim: Cid) -> bool:
        """Return whether this peer still holds a claim."""
        return claim in self._scheduler.held

    def find_start_obstacle(self, claim: Cid, now: float) -> str:
        """Return why a job may no longer start at a monotonic time, although `StartTask` was issued for it, or ""."""
        held, confirmations = self._scheduler.held.get(claim), self._scheduler.confirmations
        if held is None:
            return ""
        if held.stop in ("lost", "released"):
            return held.reason
        if held.is_protected:
            return "the lease expired before the job could start" if held.lease_until <= now else ""
        run = self._state.run(held.key[0])
        return WAIT_REASON if run is not None and confirmations.holds_again(run, held.key[1], now) else ""

    def has_task_for(self, worker: int, tags: Tags) -> bool:
        """Return whether a task has been assigned to a worker, or is open for its tags."""
        workers = self._scheduler.claimer.workers
        return worker not in workers.local.waiting or bool(workers.find_queues([tags]))
