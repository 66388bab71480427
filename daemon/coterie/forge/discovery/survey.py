"""A survey of the tagged workflows of several owners and hosts, and of whether the forge also runs them.

A forge ignores tags, so a workflow that is allowed in the coterie runs twice until it is disabled on the forge.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal
from urllib.parse import quote

import httpx

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.rate_limits import RateLimiter
from coterie.forge.client.responses import ApiError, RateLimited
from coterie.forge.credentials.tokens import find_token, list_token_variables
from coterie.forge.discovery.models import ScanResult, TaggedWorkflow
from coterie.forge.discovery.scanner import RepositoryScanner, TagCache
from coterie.forge.hosts import Owner, detect_forge, parse_host, parse_owner
from coterie_protocols.errors import UserError
from coterie_protocols.policy import allows_discovered_workflows
from coterie_protocols.workflow.syntax.tags import INVALID_WORKFLOW_REASON

ForgeWorkflowState = Literal["yes", "disabled", "unknown"]


@dataclass(frozen=True, slots=True)
class SurveyedWorkflow:
    """A tagged workflow. `repository` includes the host, and `allowed` is whether it may start automatically."""

    repository: str
    branch: str
    commit: str
    workflow: TaggedWorkflow
    allowed: bool
    forge_state: ForgeWorkflowState
    account: "SurveyedOwner"

    @property
    def targets_coterie(self) -> bool:
        """Whether the workflow's tags request or permit a run in the coterie."""
        return self.workflow.tags.route != "github" and self.workflow.tags.why != INVALID_WORKFLOW_REASON

    @property
    def runs_twice(self) -> bool:
        """Whether the workflow runs both on the forge and in a coterie that watches the owner."""
        return self.allowed and self.targets_coterie and self.forge_state == "yes"


@dataclass(slots=True)
class SurveyedOwner:
    """An owner and the result of its last scan."""

    owner: Owner
    scanner: RepositoryScanner | None = None
    problem: UserError | None = None
    forge_states: dict[str, dict[str, ForgeWorkflowState]] = field(
        default_factory=dict[str, dict[str, ForgeWorkflowState]]
    )
    """The state of each workflow on the forge, by repository and path, for the repositories queried so far."""


class Survey:
    """A set of owners to scan.

    Owners on the same host share one API client, token and rate limit, of which `reserved_fraction` is left unused.
    """

    def __init__(
        self,
        owners: Iterable[Owner],
        allow: Sequence[str],
        environment: Mapping[str, str],
        http: httpx.AsyncClient,
        reserved_fraction: float = 0.0,
    ) -> None:
        self.accounts = [SurveyedOwner(owner) for owner in {str(owner).lower(): owner for owner in owners}.values()]
        self._allow = allow
        self._environment = environment
        self._http = http
        self._reserved_fraction = reserved_fraction
        self._apis: dict[str, GitHubApi] = {}
        self._tag_cache = TagCache()

    async def scan(self) -> bool:
        """Scan all owners, continuing after errors. Return whether anything changed."""
        has_changes = False
        for account in self.accounts:
            try:
                has_changes |= await self._scan_owner(account)
                account.problem = None
            except UserError as error:
                account.problem = error
        return has_changes

    @property
    def workflows(self) -> list[SurveyedWorkflow]:
        """All tagged workflows, sorted by repository and path."""
        surveyed = [
            self._describe_workflow(account, result, workflow)
            for account in self.accounts
            for result in (account.scanner.results.values() if account.scanner else ())
            for workflow in result.workflows
        ]
        return sorted(surveyed, key=lambda result: (result.repository, result.workflow.path))

    async def disable_on_forge(self, surveyed: SurveyedWorkflow) -> None:
        """Disable a workflow on its forge. A failure is stored in the owner's `problem`."""
        api, path = await self._get_api(surveyed.account.owner), surveyed.workflow.path
        full_name = surveyed.repository.removeprefix(f"{api.host.name}/")
        try:
            await api.send("PUT", f"/repos/{full_name}/actions/workflows/{quote(path.rpartition('/')[2])}/disable")
            surveyed.account.forge_states[full_name][path] = "disabled"
        except ApiError as error:
            surveyed.account.problem = error

    async def _scan_owner(self, account: SurveyedOwner) -> bool:
        if account.scanner is None:
            account.scanner = RepositoryScanner(await self._get_api(account.owner), account.owner.name, self._tag_cache)
        changed = await account.scanner.scan()
        for result in changed:
            account.forge_states.pop(result.repository.full_name, None)
        for result in account.scanner.results.values():
            has_coterie_workflow = any(workflow.tags.route != "github" for workflow in result.workflows)
            if has_coterie_workflow and result.repository.full_name not in account.forge_states:
                try:
                    states = await fetch_forge_states(account.scanner.api, result)
                except RateLimited:  # only REST has the states, so they stay unknown until a later scan
                    break
                account.forge_states[result.repository.full_name] = states
        return bool(changed)

    async def _get_api(self, owner: Owner) -> GitHubApi:
        if owner.host.name not in self._apis:
            host = await detect_forge(owner.host, self._http)
            token, limits = await find_token(host, self._environment), RateLimiter(self._reserved_fraction)
            self._apis[owner.host.name] = GitHubApi(host, token, self._http, limits=limits)
        return self._apis[owner.host.name]

    def _describe_workflow(
        self, account: SurveyedOwner, result: ScanResult, workflow: TaggedWorkflow
    ) -> SurveyedWorkflow:
        repository = result.repository
        name = f"{account.owner.host.name}/{repository.full_name}"
        return SurveyedWorkflow(
            repository=name,
            branch=repository.branch,
            commit=repository.commit,
            workflow=workflow,
            allowed=allows_discovered_workflows(
                self._allow, name.lower(), f"refs/heads/{repository.branch}", repository.branch
            ),
            forge_state=account.forge_states.get(repository.full_name, {}).get(workflow.path, "unknown"),
            account=account,
        )


async def fetch_forge_states(api: GitHubApi, result: ScanResult) -> dict[str, ForgeWorkflowState]:
    """Return the state of each workflow on the forge, by path, or an empty dict if the states are unavailable.

    Raise RateLimited if the rate limit is exceeded.
    """

    def read(workflow: Mapping[str, str]) -> tuple[str, ForgeWorkflowState]:
        return workflow["path"], "yes" if workflow["state"] == "active" else "disabled"

    try:
        return dict(await api.list_all(f"/repos/{result.repository.full_name}/actions/workflows", read, "workflows"))
    except RateLimited:
        raise
    except ApiError:  # Forgejo has no such endpoint, and GitHub denies it to some tokens
        return {}


async def fetch_token_owner(environment: Mapping[str, str], http: httpx.AsyncClient) -> Owner:
    """Return the account that the token belongs to. Raise UserError if there is no token."""
    host = await detect_forge(parse_host("", environment), http)
    token = await find_token(host, environment)
    if token is None:
        hint = f"alternatively, sign in with `gh auth login` or set {list_token_variables(host)[-1]}"
        raise UserError("no repository owner is specified: pass --owner", hint)
    login = (await GitHubApi(host, token, http).get("/user")).json_object().get("login", "")
    return parse_owner(f"{host.web}/{login}", environment)
