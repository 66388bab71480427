"""Acts on behalf of people. Each action asks the forge for the person's permission, with this member's credential."""

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import structlog

from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.approvals import decide_tasks, list_waiting_gates
from coterie.cluster.runs.reruns import RerunPlanner
from coterie.cluster.runs.submission import require_capacity
from coterie.cluster.view_builders import format_run_command
from coterie.forge.client.api import GitHubApi
from coterie.forge.permission_estimates import estimate_permissions
from coterie.forge.permissions import Permission, fetch_permission, is_team_member, resolve_approver
from coterie.forge.sync.service import RepositoryService
from coterie.node.interface import Node
from coterie.source.git.repository_names import normalize_repository_name
from coterie_protocols.clock.ops import RunId, Submit, TaskSpec
from coterie_protocols.clock.people import TEAMS_MAX, Person, get_team, name_forge_approver
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.scheduling.authority.approval import SELF_REVIEW_DENIED, Gate, is_fork_request, may_decide
from coterie_protocols.scheduling.repository_patterns import matches_pattern
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.environments import is_self_review

ESTIMATED_REPOSITORIES_MIN: Final = 4
"""For fewer repositories of an owner, it takes no more requests to ask about each."""

_Gates = Sequence[tuple[TaskSpec, Gate]]

log = structlog.get_logger(__name__)


class Estimate(NamedTuple):
    """A permission that counts once it is confirmed for one repository of the `group` with the same estimate."""

    group: int
    permission: Permission


class _UnknownActor(NotAllowed):
    """No person can approve these gates, because any of them may have started the run."""

    def __init__(self, run: Run, gates: _Gates) -> None:
        hint = "dispatch the workflow instead; with a webhook, later pushers are known"
        if not all(name_forge_approver(entry) for _, gate in gates for entry in gate.approvers):
            hint = f"run `{format_run_command('approve', run)}` on a machine that is an approver, or {hint}"
        super().__init__(
            f"the forge did not say who pushed or otherwise caused this run, and {SELF_REVIEW_DENIED}", hint
        )


@dataclass(frozen=True, slots=True)
class _Access:
    permission: Permission
    api: GitHubApi | None = None


@dataclass(frozen=True, slots=True)
class PersonActions:
    """The methods raise UserError. To a person who cannot read it, a repository or run does not exist."""

    node: Node
    repositories: RepositoryService
    reruns: RerunPlanner

    async def fetch_permission(self, person: Person, repository_id: str) -> Permission:
        """Return a person's permission, which is `none` if this machine has no token for the repository."""
        return (await self._fetch_access(person, repository_id)).permission

    async def estimate_permissions(self, person: Person, repository_ids: Container[str]) -> dict[str, Estimate]:
        """Return those estimates that the forge offers, by repository ID. A failure only omits some."""
        poller, estimates = self.repositories.added_poller, dict[str, Estimate]()
        records = (item for item in self.node.coterie.repositories if item.name.startswith(f"{person.host}/"))
        targets = [
            (item, own) for item in records if item.id in repository_ids and (own := poller.added.find_entry(item))
        ]
        for group, batch in enumerate(poller.group_into_batches(targets)):
            if len(batch) < ESTIMATED_REPOSITORIES_MIN:
                continue
            try:
                api = await poller.added.get_api(*batch[0])
                names = {entry.host_id: item.full_name for item, entry in batch}
                found = await estimate_permissions(api, names, person) if api.token else {}
            except UserError as error:
                log.info("cannot list permissions", repository=batch[0][0].name, reason=error.message)
                continue
            estimates |= {item.id: Estimate(group, found[own.host_id]) for item, own in batch if own.host_id in found}
        return estimates

    async def rerun(self, person: Person, run_id: str, *, failed: bool = False, job: str | None = None) -> RunId:
        run = await self._find_changeable(person, run_id)
        return await self.node.submit(await self.build_rerun(person, run, RerunRequest(failed=failed, job=job)))

    async def build_rerun(self, person: Person, run: Run, request: RerunRequest) -> Submit:
        """Return the op for a rerun that the person is known to be allowed."""
        op = replace(await self.reruns.build_op(run, request), person=person)
        require_capacity(op, self.node)
        return op

    async def cancel(self, person: Person, run_id: str) -> None:
        """Cancel a run, unless it has finished."""
        run = await self._find_changeable(person, run_id)
        if not self.node.runs.has_ended(run):
            await self.node.cancel(run.id, f"cancelled by {person.login}", person)

    async def dispatch(
        self, person: Person, repository_id: str, path: str, ref: str, inputs: Mapping[str, str]
    ) -> RunId:
        """Run a workflow at the head of a ref, by default the default branch."""
        permission = await self.fetch_permission(person, repository_id)
        if permission == "none":
            raise NotFound("repository not found")
        self._require_writer(person, permission)
        return await self.repositories.dispatcher.dispatch_for(person, repository_id, path, ref, inputs)

    async def decide(
        self, person: Person, run_id: str, job: str | None = None, *, reject: bool = False, comment: str = ""
    ) -> None:
        """Approve or reject a fork's commit, or the waiting deployments of a run or of one job."""
        run, access = await self._find_run(person, run_id)
        person, gates = await self._select_gates(person, run, access, job)
        if not reject:
            gates = await self._exclude_self_review(person, run, gates)
        tasks = tuple(spec.id for spec, _ in gates)
        await decide_tasks(self.node, run, lambda: tasks, reject, comment, person)

    async def list_decidable(self, person: Person, run_id: str) -> dict[str, bool]:
        """Return the waiting tasks that a person may reject, each with whether to offer its approval as well."""
        run, access = await self._find_run(person, run_id)
        if not self.node.runs.get_pending_approvals(run):
            return {}
        try:
            person, gates = await self._select_gates(person, run, access, None)
        except NotAllowed:
            return {}
        try:
            approvable = await self._exclude_self_review(person, run, gates)
        except _UnknownActor:  # an attempt to approve names the way out
            approvable = gates
        except NotAllowed:
            approvable = []
        return {spec.id: False for spec, _ in gates} | {spec.id: True for spec, _ in approvable}

    async def resolve_approvers(self, approvers: Sequence[str], repository: str) -> tuple[str, ...]:
        """Look up each `@login` and `@org/slug` on a repository's forge, or without one, on the only forge."""
        node = self.node
        names = {text for text in approvers if text.startswith("@")}.difference(node.members.get_names().values())
        if not names:
            return tuple(approvers)
        records = [item for item in node.coterie.repositories if item.api_url and not item.state]
        if repository:
            scope = normalize_repository_name(repository)
            records = [item for item in records if item.name == scope or matches_pattern(scope, item.name)]
        is_unambiguous = len({item.server_url for item in records}) == 1
        for record in records if is_unambiguous else ():
            if found := await self._connect(record.id):
                return tuple([await resolve_approver(found[0], text) if text in names else text for text in approvers])
        raise UserError(
            f"cannot tell on which forge to look up {min(names)}",
            "use --repository with a repository that was added on this machine",
        )

    async def _connect(self, repository_id: str) -> tuple[GitHubApi, str] | None:
        """Return the client for a repository, and the name that this machine has verified."""
        access = await self.repositories.find_access(repository_id)
        if access is None or access.host is None or access.token is None:
            return None
        subscription = await self.repositories.subscribe(repository_id)
        return (subscription.api, access.repository.full_name) if subscription and subscription.api else None

    async def _fetch_access(self, person: Person, repository_id: str) -> _Access:
        record = self.node.coterie.repositories.get(repository_id)
        if record is None or not record.name.startswith(f"{person.host}/"):
            return _Access("none")
        found = await self._connect(repository_id)
        return _Access(await fetch_permission(*found, person), found[0]) if found else _Access("none")

    async def _find_run(self, person: Person, run_id: str) -> tuple[Run, _Access]:
        node = self.node
        run = node.runs.get(RunId(run_id))
        provenance = run and node.coterie.repositories.get_provenance(run)
        access = await self._fetch_access(person, provenance.repository_id) if provenance else _Access("none")
        if run is None or access.permission == "none":
            raise NotFound("run not found")
        return run, access

    async def _find_changeable(self, person: Person, run_id: str) -> Run:
        run, access = await self._find_run(person, run_id)
        self._require_writer(person, access.permission)
        if not self.is_changeable(run):
            raise NotAllowed(
                "people can change only the runs of the repository's own commits", "use a machine in the coterie"
            )
        return run

    def is_changeable(self, run: Run) -> bool:
        """Return whether a run has only files from the forge. A person must not lend this member's name to others."""
        runs, repositories = self.node.runs, self.node.coterie.repositories
        original = runs.get_original(run)
        first, current = map(repositories.get_provenance, (original, run))
        is_same = first and current and first.is_fetched and first.repository_id == current.repository_id
        return bool(is_same and run.submission and not run.submission.op.is_debug and runs.is_faithful_rerun(run))

    def _require_writer(self, person: Person, permission: Permission) -> None:
        if permission != "write":
            raise NotAllowed(f"{person.login} does not have write access to the repository")
        self.node.members.require_voucher()

    async def _select_gates(self, person: Person, run: Run, access: _Access, job: str | None) -> tuple[Person, _Gates]:
        """Return the person with the teams that matter, and the tasks that they may decide."""
        assert access.api is not None, "the person has a permission"
        node = self.node
        node.members.require_voucher()
        if is_fork_request(run):
            self._require_writer(person, access.permission)
        gates, teams = list_waiting_gates(node, run, job), dict[str, bool]()
        for _, gate in (item for item in gates if not may_decide(run, item[1], replace(person, teams=()))):
            for team in filter(None, (get_team(entry, person.host) for entry in gate.approvers)):
                if team not in teams:
                    teams[team] = await is_team_member(access.api, team, person)
                if teams[team]:
                    break
        person = replace(person, teams=tuple(team for team, is_member in teams.items() if is_member)[:TEAMS_MAX])
        gates = [(spec, gate) for spec, gate in gates if may_decide(run, gate, person)]
        if not gates:
            raise NotAllowed(f"{person.login} is not an approver of this environment")
        return person, gates

    async def _exclude_self_review(self, person: Person, run: Run, gates: _Gates) -> _Gates:
        """Return the gates that the person may also approve. Raise NotAllowed if there are none."""
        if any(gate.prevents_self_review for _, gate in gates):
            plan = await self.reruns.fetch_plan(run)
            if is_self_review(person, self.node.runs.list_all_initiators(run), plan):
                allowed = [(spec, gate) for spec, gate in gates if not gate.prevents_self_review]
                if not allowed and plan.git.has_unknown_actor:
                    raise _UnknownActor(run, gates)
                if not allowed:
                    raise NotAllowed(SELF_REVIEW_DENIED, "ask another approver")
                return allowed
        return gates
