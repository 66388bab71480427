"""Watches the concurrency groups to find the runs that may proceed, and to cancel preempted runs and tasks."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from coterie_protocols.clock.ops import Cancel, RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.concurrency.deadlocks import break_deadlock
from coterie_protocols.scheduling.concurrency.groups import Preemption
from coterie_protocols.scheduling.finality.confirmations import ConfirmationGate
from coterie_protocols.scheduling.finality.deployment_order import is_later_state
from coterie_protocols.scheduling.runs.run import Run, may_cancel
from coterie_protocols.scheduling.state import State


@dataclass(slots=True)
class GroupWatcher:
    """The last observed holder of each concurrency group."""

    me: PeerId
    state: State
    presence: Presence
    confirmations: ConfirmationGate
    _holders: dict[str, tuple[RunId, str] | None] = field(default_factory=dict[str, tuple[RunId, str] | None])
    _delegated: dict[str, PeerId] = field(default_factory=dict[str, PeerId])
    """The groups that are waiting for a cancel, each with the other online member that has to write it."""

    def find_affected_runs(self, names: Iterable[str]) -> list[Run]:
        """Return the runs in the named groups whose holder has changed since the last call."""
        runs: dict[RunId, Run] = {}
        for name in names:
            holder = self.state.groups.get_holder(name, self.state.authority)
            key = None if holder is None else holder.key
            if self._holders.get(name) != key:
                runs |= {run.id: run for run in self.state.groups.get_runs(name)}
            if key is None:
                self._holders.pop(name, None)
            else:
                self._holders[name] = key
        return list(runs.values())

    def build_cancels(self, names: Sequence[str]) -> list[Cancel]:
        """Return the cancels of preempted or deadlocked runs and tasks that this peer is responsible for writing."""
        groups, authority = self.state.groups, self.state.authority
        preemptions = [(name, item) for name in names for item in groups.find_preemptions(name, authority)]
        preemptions = [(name, item) for name, item in preemptions if self._may_preempt(item)]
        if not preemptions:  # a preemption may end the deadlock
            preemptions = [(name, item) for name in names if (item := break_deadlock(groups, name, authority))]
        for name in names:
            self._delegated.pop(name, None)
        cancels: dict[Cancel, None] = {}
        for name, preemption in preemptions:
            if (author := self._choose_author(preemption)) == self.me:
                cancels[preemption.cancel] = None
            elif self.presence.is_alive(author):
                self._delegated[name] = author
        return list(cancels)

    def _may_preempt(self, preemption: Preemption) -> bool:
        """Return false if the run that arrived later may be a duplicate, or is for an earlier state of the same ref."""
        newer, victim = preemption.by.run, self.state.run(preemption.cancel.run)
        if victim is None or victim is newer:
            return True
        if newer.invalidation or self.confirmations.holds(newer) or is_later_state(victim, newer, self.state.authority):
            return False
        are_unconfirmed = all(map(self.confirmations.is_unconfirmed, (newer, victim)))
        return not are_unconfirmed or self.state.get_owners(newer)[0] == self.state.get_owners(victim)[0]

    def build_overdue_cancels(self) -> list[Cancel]:
        """Return the cancels that this peer has to write because their previous author has gone offline."""
        names = [name for name, peer in self._delegated.items() if not self.presence.is_alive(peer)]
        return self.build_cancels(names) if names else []

    def _choose_author(self, preemption: Preemption) -> PeerId:
        """Choose the member that writes the cancel.

        This is the submitter of the newer run. If that submitter is offline, it is the online member with the lowest
        peer id that may write the cancel.
        """
        submission, authority = preemption.by.run.submission, self.state.authority
        assert submission is not None, "only submitted runs have a group"
        submitter = submission.header.author
        if submitter == self.me or self.presence.is_alive(submitter):
            return submitter
        online = [peer for peer in authority.members if peer == self.me or self.presence.is_alive(peer)]
        if preemption.needs_owner:
            online = [peer for peer in online if authority.has_role(peer, "admin")]
        return min((peer for peer in online if may_cancel(peer, preemption.cancel.task, authority)), default=submitter)
