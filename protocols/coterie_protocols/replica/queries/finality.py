"""Queries about final results, protected tasks and the voters."""

from dataclasses import dataclass
from typing import Literal

from coterie_protocols.clock.decisions import COTERIE_SEQUENCE, VOTERS_MAX
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.consensus.sequence import Epoch
from coterie_protocols.identity import PeerId
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.replica.finality.finalizer import Finalizer
from coterie_protocols.results import QUORUM_WAIT
from coterie_protocols.scheduling.finality.confirmations import WAIT_REASON
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.tasks.task import ClaimRecord

Finality = Literal["unsupported", "pending", "provisional", "final"]
"""`unsupported`: the run follows the older rules, and never becomes final. `pending`: the run has not ended."""


@dataclass(frozen=True, slots=True)
class FinalityQueries:
    """Evaluates runs and voters against the current roles and connections."""

    _scheduler: Scheduler
    _finalizer: Finalizer

    def get_state(self, run: Run) -> Finality:
        """Return whether a run's result is final. Every result is provisional until the voters have responded."""
        authority = self._scheduler.state.authority
        if run.sequence is None:
            return "unsupported"
        if not run.awaits_seal(authority):
            return "final"
        return "provisional" if run.has_ended(authority) else "pending"

    def is_forced(self, run: Run) -> bool:
        """Return whether a run was sealed by other voters because an admin had replaced or removed its own."""
        state = self._scheduler.state
        if self.get_state(run) != "final":
            return False
        sealed_in = run.get_decisions(state.authority).seal_epoch
        if run.sequence != COTERIE_SEQUENCE:
            return sealed_in != run.epoch
        epochs = state.sequence.get_epochs(state.authority)
        return any(epoch.forced_by and run.epoch < epoch.position <= sealed_in for epoch in epochs)

    def get_missing_voters(self, run: Run) -> tuple[PeerId, ...]:
        """Return the unreachable voters that prevent decisions about a run. Empty if a quorum is reachable."""
        quorum = self._scheduler.quorum
        epoch = quorum.get_epoch(run) if run.awaits_seal(self._scheduler.state.authority) else None
        return () if epoch is None else self._find_missing(epoch)

    def is_delivery_held(self, run: Run, now: float) -> bool:
        """Return whether clients must wait with a run's results, because this peer has lost the quorum during it."""
        return self._scheduler.quorum_loss.holds(run, now)

    def _find_missing(self, epoch: Epoch) -> tuple[PeerId, ...]:
        quorum = self._scheduler.quorum
        if self.lacks_history:
            return (quorum.me,)
        if self._finalizer.awaits_sync:  # any of the other members may have become a voter since the backup
            return tuple(peer for peer in quorum.state.authority.ranking if peer != quorum.me)[:VOTERS_MAX]
        missing = tuple(voter for voter in epoch.voters if not quorum.is_reachable(voter))
        is_restored = self._finalizer.is_restored
        reliable = [voter for voter in epoch.voters if voter not in missing and not is_restored(voter, epoch.position)]
        return () if is_quorum(epoch.voters, reliable) else missing

    def get_wait_reason(self, run: Run, task: str) -> str:
        """Return why a task that is ready or claimed waits for the voters, its turn to write or rules, or ""."""
        key = run.id, task
        if reason := self._scheduler.get_writer_wait(key) or self._scheduler.get_rules_wait(key):
            return reason
        authority = self._scheduler.state.authority
        view = run.get_view(task, authority)
        is_waiting = view.status is None and (view.ready or view.state.phase == "claimed")
        if is_waiting and self._scheduler.confirmations.holds(run, task) and not self.missing_voters:
            return WAIT_REASON
        is_held = task in run.protected_tasks or self._scheduler.confirmations.holds(run, task)
        if not is_waiting or not is_held or run.get_grant(task, authority) is not None:
            return ""
        if view.ready and self._scheduler.conditions.may_skip(run, task):
            return ""
        if missing := self.get_missing_voters(run):
            outlook = ", and starts when the voters return" if task in run.protected_tasks else ""
            return f"{QUORUM_WAIT}{outlook}; unreachable voters: {', '.join(map(self._scheduler.get_name, missing))}"
        if view.ready:
            return ""
        holder = view.state.claim and view.state.claim.author
        if holder and authority.lacks_privilege(holder, "protected"):
            name = self._scheduler.get_name(holder)
            return f"{name} has claimed it, but {explain_missing_privilege('protected')}; upgrade or remove it"
        return "waiting for the voters to confirm that no other protected job of its group or environment is running"

    def is_protected(self, run: Run, task: str) -> bool:
        """Return whether a task starts at most once, and only with the consent of a quorum."""
        return task in run.protected_tasks

    def is_discarded(self, run: Run, claim: ClaimRecord) -> bool:
        """Return whether the result of a claim was withdrawn because the results of the task's needs had changed."""
        return run.is_discarded(claim, self._scheduler.state.authority)

    @property
    def epoch(self) -> Epoch:
        """The current voters, and who forced their appointment if anyone did."""
        state = self._scheduler.state
        return state.sequence.get_epochs(state.authority)[-1]

    @property
    def voters(self) -> tuple[PeerId, ...]:
        """The current voters, the most senior first."""
        return self.epoch.voters

    @property
    def missing_voters(self) -> tuple[PeerId, ...]:
        """The current voters that are unreachable. Empty if a quorum is reachable."""
        return self._find_missing(self.epoch)

    @property
    def lacks_history(self) -> bool:
        """Whether this peer has lost its database, and does not vote until a member has resent the history."""
        return self._finalizer.lacks_history

    @property
    def awaits_lost_events(self) -> bool:
        """Whether this peer, voter or not, has lost its database and has not received the history again."""
        return self._finalizer.promises.has_lost_history and self._finalizer.awaits_sync

    @property
    def desired_voters(self) -> tuple[PeerId, ...]:
        """The members to which the current voters hand over once both have a quorum."""
        return self._finalizer.selection.select()

    @property
    def is_handover_due(self) -> bool:
        """Whether the voters are about to change: they differ from the desired ones, and both have a quorum."""
        desired = self.desired_voters
        return (
            bool(desired)
            and desired != self.voters
            and not self.missing_voters
            and self._scheduler.quorum.has_quorum(desired)
        )

    @property
    def has_named_voters(self) -> bool:
        """Whether an admin has named the voters."""
        state = self._scheduler.state
        return bool(state.sequence.get_named_voters(state.authority))

    @property
    def servers(self) -> tuple[PeerId, ...]:
        """The servers, in the order in which they would vote."""
        return self._finalizer.selection.list_servers()

    @property
    def follows_servers(self) -> bool:
        """Whether an admin's machine names the servers as the voters whenever they change."""
        return self._finalizer.selection.follows_servers()

    @property
    def is_synced(self) -> bool:
        """Whether this peer has had all events of another one at some time since it started."""
        return self._finalizer.is_synced

    def is_reachable(self, voter: PeerId) -> bool:
        return self._scheduler.quorum.is_reachable(voter)

    def is_restored(self, voter: PeerId) -> bool:
        """Return whether a current voter is known to have lost votes, so that it does not count toward a quorum."""
        return self._finalizer.is_restored(voter, self.epoch.position)
