"""Environment protection rules, and the approvals that this machine can give."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import trio

from coterie.cluster.secrets.environment_store import EnvironmentStore
from coterie.cluster.secrets.views import EnvironmentView
from coterie.cluster.view_builders import explain_lost_approvers, find_task_specs, format_run_command, name_approvers
from coterie.cluster.workflow_modes import require_running_here
from coterie.node.interface import Node
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.clock.people import Person, name_forge_approver
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE, Gate
from coterie_protocols.scheduling.finality.confirmations import CONFIRMATION_WAIT_S
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules

CONFIRMATION_S_MAX: Final = 5.0
RECORDING_S_MAX: Final = 20.0


@dataclass(frozen=True, slots=True)
class EnvironmentService:
    """Implements `interface.Environments`, resolving approvers to members of the coterie."""

    store: EnvironmentStore
    replica: ReplicaQueries

    def list(self) -> tuple[EnvironmentView, ...]:
        """Return all environments that have rules."""
        return tuple(self._build_view(*entry) for entry in self.store.list())

    def set(self, environment: EnvironmentView) -> EnvironmentView:
        """Replace the rules of an environment. May raise UserError or DiskFailed."""
        rules = self.resolve_rules(environment)
        repository, name = self.store.set(environment.name, environment.repository, rules)
        return self._build_view(repository, name, rules)

    def _build_view(self, repository: str, name: str, rules: EnvironmentRules) -> EnvironmentView:
        is_pattern = self.store.is_pattern(repository, name)
        return build_environment_view(repository, name, rules, is_pattern=is_pattern)

    def remove(self, name: str, repository: str = "") -> None:
        """Delete the rules of an environment. May raise NotFound or DiskFailed."""
        self.store.remove(name, repository)

    def resolve_rules(self, environment: EnvironmentView) -> EnvironmentRules:
        """Return the rules of an environment, with its approvers as IDs. May raise UserError."""
        approvers = tuple(dict.fromkeys(self._resolve_approver(text) for text in environment.approvers))
        return EnvironmentRules(
            environment.branches, environment.tags, approvers, environment.protected, environment.prevent_self_review
        )

    def _resolve_approver(self, text: str) -> PeerId:
        """Resolve a member's name or ID to its ID. Rules store IDs, because any machine can adopt another's name."""
        if name_forge_approver(text):
            return PeerId(text)
        matches = [peer for peer in self.replica.members if text in (peer, self.replica.members.get_name(peer))]
        if not matches:
            raise NotFound(f"machine {text!r} not found", "see: coterie peer list")
        if len(matches) > 1:
            raise NotFound(f"{len(matches)} machines are named {text!r}", f"use an ID instead: {' or '.join(matches)}")
        if not self.replica.members.may(matches[0], "work"):
            raise UserError(
                f"{text} cannot be an approver: it does not have the `work` role", "choose a machine that has this role"
            )
        return matches[0]


def build_environment_view(
    repository: str,
    name: str,
    rules: EnvironmentRules,
    *,
    is_shared: bool = False,
    is_pattern: bool = False,
) -> EnvironmentView:
    settings = rules.branches, rules.tags, rules.approvers, rules.protected, rules.prevent_self_review
    return EnvironmentView(name, repository, *settings, is_shared=is_shared, is_pattern=is_pattern)


def find_runs_awaiting_approval(replica: ReplicaQueries) -> Iterator[str]:
    """Yield the IDs of the runs that are waiting for this peer's approval."""
    for run in replica.runs.all:
        if not replica.runs.has_ended(run) and any(
            replica.me in gate.approvers for _, gate in replica.runs.get_pending_approvals(run)
        ):
            yield run.id


async def decide_approvals(node: Node, run: Run, job: str | None, reject: bool, comment: str) -> None:
    """Approve or reject the tasks of a run, or of one job, that are waiting for this peer. May raise UserError."""
    await decide_tasks(node, run, lambda: find_tasks_to_approve(node, run, job), reject, comment)


async def decide_tasks(
    node: Node,
    run: Run,
    select: Callable[[], tuple[str, ...]],
    reject: bool,
    comment: str,
    person: Person | None = None,
) -> None:
    """Decide the tasks that `select` returns once the run is confirmed, and wait until that is recorded."""

    def find_obstacle() -> str:
        return next(filter(None, (node.finality.get_wait_reason(run, task) for task in select())), "")

    # A run is shown before the voters have confirmed it.
    with trio.move_on_after(CONFIRMATION_S_MAX), node.changes.watch() as changes:
        while find_obstacle():
            await anext(changes)
    if obstacle := find_obstacle():
        hint = f"try again in {CONFIRMATION_WAIT_S:.0f} s; it then no longer waits for unreachable voters"
        raise TryLater(f"run {run.id} is {obstacle}", hint)
    tasks = select()
    if not reject:
        require_running_here(node, run)
    for task in tasks:
        await node.decide(run.id, task, reject, comment, person)
    await _wait_until_recorded(node, run, tasks)


async def _wait_until_recorded(node: Node, run: Run, tasks: tuple[str, ...]) -> None:
    """An approval exists only in memory until its gate has been executed, so a restart would lose it."""

    def list_phases() -> set[str]:
        return {node.runs.get_task_state(run, task).phase for task in tasks}

    with trio.move_on_after(RECORDING_S_MAX), node.changes.watch() as changes:
        while "claimed" in list_phases():
            await anext(changes)
    if list_phases() != {"ended"}:
        hint = f"see `coterie status {run.id}`, and repeat the command if the run still asks for approval"
        raise TryLater("the decision is not recorded yet", hint)


def list_waiting_gates(replica: ReplicaQueries, run: Run, job: str | None) -> list[tuple[TaskSpec, Gate]]:
    """Return the tasks of a run, or of one job, that are waiting for approval. Raise UserError if there are none."""
    selected_ids = None if job is None else {spec.id for spec in find_task_specs(run, job)}
    waiting = [
        (spec, gate)
        for spec, gate in replica.runs.get_pending_approvals(run)
        if selected_ids is None or not selected_ids.isdisjoint((spec.id, *spec.callers))
    ]
    if not waiting:
        subject = f"run {run.id}" if job is None else f"job {job} of run {run.id}"
        raise UserError(f"{subject} is not waiting for approval", f"see: coterie status {run.id}")
    return waiting


def find_tasks_to_approve(replica: ReplicaQueries, run: Run, job: str | None) -> tuple[str, ...]:
    """Like `list_waiting_gates`, for the tasks that this peer can approve."""
    waiting = list_waiting_gates(replica, run, job)
    if approvable := tuple(spec.id for spec, gate in waiting if replica.me in gate.approvers):
        return approvable
    if lost := explain_lost_approvers(waiting[0][1], replica, run):
        raise lost
    approver_names = " or ".join(dict.fromkeys(name for _, gate in waiting for name in name_approvers(gate, replica)))
    command = format_run_command("approve", run)
    facts = run.submission.op.facts if run.submission else None
    subject = "this pull request from a fork" if facts and facts.workflow == APPROVAL_FILE else waiting[0][0].job
    has_machine = any(not name_forge_approver(entry) for _, gate in waiting for entry in gate.approvers)
    hint = f"on that machine, run: {command}" if has_machine else "they can do so on the run's page, after signing in"
    raise NotAllowed(f"only {approver_names} can approve or reject {subject}", hint)
