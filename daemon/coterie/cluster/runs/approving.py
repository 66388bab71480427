"""The rules of environments and the approvals that they ask for, as the user of this machine sees them."""

from collections.abc import Iterator
from dataclasses import dataclass

from coterie.cluster.secrets.environment_store import EnvironmentStore
from coterie.cluster.view_building import run_command, spec_of
from coterie.cluster.views import EnvironmentView
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.run import Run
from coterie_protocols.workflow.environments import EnvironmentRules


@dataclass(frozen=True, slots=True)
class KeptEnvironments:
    """Implements `views.Environments`; approvers are members of the coterie."""

    store: EnvironmentStore
    replica: Replica

    def list(self) -> tuple[EnvironmentView, ...]:
        """All environments that have rules."""
        return tuple(_view(*each) for each in self.store.list())

    def set(self, wanted: EnvironmentView) -> EnvironmentView:
        """Replaces the rules of one. Raises UserError, DiskFailed."""
        approvers = tuple(dict.fromkeys(self._approver(text) for text in wanted.approvers))
        rules = EnvironmentRules(wanted.branches, wanted.tags, approvers)
        repository, name = self.store.set(wanted.name, wanted.repository, rules)
        return _view(repository, name, rules)

    def remove(self, name: str, repository: str = "") -> None:
        """Forgets the rules of one. Raises NotFound, DiskFailed."""
        self.store.remove(name, repository)

    def _approver(self, text: str) -> PeerId:
        """A member by its id or its name. The id is kept: any machine may take another's name."""
        found = [peer for peer in self.replica.members if text in (peer, self.replica.members.name_of(peer))]
        if not found:
            raise NotFound(f"no member is called {text!r}", "see: coterie peer list")
        if len(found) > 1:
            raise NotFound(f"{len(found)} members are called {text!r}", f"give the id of one: {' or '.join(found)}")
        if not self.replica.members.may(found[0], "work"):
            raise UserError(f"{text} has not the role work, and so cannot approve", "name a member that has it")
        return found[0]


def _view(repository: str, name: str, rules: EnvironmentRules) -> EnvironmentView:
    return EnvironmentView(name, repository, rules.branches, rules.tags, rules.approvers)


def approvals_wanted(replica: Replica) -> Iterator[str]:
    """The runs that wait for an approval by this peer."""
    for run in replica.runs.all:
        if not replica.runs.has_ended(run) and any(
            replica.me in gate.approvers for _, gate in replica.runs.pending_approvals(run)
        ):
            yield run.id


def tasks_to_decide(replica: Replica, run: Run, job: str | None) -> tuple[str, ...]:
    """The tasks of a run, or of one job, that wait for an approval by this peer. Raises UserError where none does."""
    chosen = None if job is None else {spec.id for spec in spec_of(run, job)}
    waiting = [
        (spec, gate) for spec, gate in replica.runs.pending_approvals(run) if chosen is None or spec.id in chosen
    ]
    mine = tuple(spec.id for spec, gate in waiting if replica.me in gate.approvers)
    if mine:
        return mine
    if not waiting:
        what = f"the run {run.id}" if job is None else f"{job} of the run {run.id}"
        raise UserError(f"{what} waits for no approval", f"see: coterie workflow status {run.id}")
    named = " or ".join(dict.fromkeys(replica.members.name_of(peer) for _, gate in waiting for peer in gate.approvers))
    command = run_command("approve", run)
    raise NotAllowed(f"only {named} may decide about {waiting[0][0].job}", f"there, type: {command}")
