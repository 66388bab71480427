"""A survey of the tagged workflows of several owners and hosts, and of whether the forge also runs them.

A forge ignores tags, so a workflow that is allowed in the coterie runs twice until it is disabled on the forge.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal
from urllib.parse import quote

import httpx

from coterie.forge.answers import ApiError, Limited
from coterie.forge.api import GitHubApi
from coterie.forge.found import Found, FoundWorkflow
from coterie.forge.hosts import Owner, read_host, read_owner, recognised
from coterie.forge.limits import RequestLimits
from coterie.forge.scanning import KnownTags, Scanner
from coterie.forge.tokens import find_token, token_variables
from coterie_protocols.errors import UserError
from coterie_protocols.policy import allows_found
from coterie_protocols.workflow.tags import BROKEN

RunsThere = Literal["yes", "disabled", "unknown"]


@dataclass(frozen=True, slots=True)
class Surveyed:
    """A tagged workflow. `repository` includes the host, and `allowed` is whether it may start automatically."""

    repository: str
    branch: str
    commit: str
    workflow: FoundWorkflow
    allowed: bool
    there: RunsThere
    account: "Account"

    @property
    def is_for_us(self) -> bool:
        """Whether the workflow's tags request or permit a run in the coterie."""
        return self.workflow.tags.route != "github" and self.workflow.tags.why != BROKEN

    @property
    def runs_twice(self) -> bool:
        """Whether the workflow runs both on the forge and in a coterie that watches the owner."""
        return self.allowed and self.is_for_us and self.there == "yes"


@dataclass(slots=True)
class Account:
    """An owner and the result of its last scan."""

    owner: Owner
    scanner: Scanner | None = None
    problem: UserError | None = None
    there: dict[str, dict[str, RunsThere]] = field(default_factory=dict[str, dict[str, RunsThere]])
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
        floor: float = 0.0,
    ) -> None:
        self.accounts = [Account(owner) for owner in {str(owner).lower(): owner for owner in owners}.values()]
        self._allow = allow
        self._environment = environment
        self._http = http
        self._floor = floor
        self._apis: dict[str, GitHubApi] = {}
        self._known = KnownTags()

    async def look(self) -> bool:
        """Scan all owners, continuing after errors. Return whether anything changed."""
        has_changes = False
        for account in self.accounts:
            try:
                has_changes |= await self._look(account)
                account.problem = None
            except UserError as error:
                account.problem = error
        return has_changes

    @property
    def workflows(self) -> list[Surveyed]:
        """All tagged workflows, sorted by repository and path."""
        surveyed = [
            self._surveyed(account, result, workflow)
            for account in self.accounts
            for result in (account.scanner.found.values() if account.scanner else ())
            for workflow in result.workflows
        ]
        return sorted(surveyed, key=lambda result: (result.repository, result.workflow.path))

    async def disable_there(self, surveyed: Surveyed) -> None:
        """Disable a workflow on its forge. A failure is stored in the owner's `problem`."""
        api, path = await self._api(surveyed.account.owner), surveyed.workflow.path
        full_name = surveyed.repository.removeprefix(f"{api.host.name}/")
        try:
            await api.send("PUT", f"/repos/{full_name}/actions/workflows/{quote(path.rpartition('/')[2])}/disable")
            surveyed.account.there[full_name][path] = "disabled"
        except ApiError as error:
            surveyed.account.problem = error

    async def _look(self, account: Account) -> bool:
        if account.scanner is None:
            account.scanner = Scanner(await self._api(account.owner), account.owner.name, self._known)
        changed = await account.scanner.look()
        for result in changed:
            account.there.pop(result.repository.full_name, None)
        for result in account.scanner.found.values():
            has_coterie_workflow = any(workflow.tags.route != "github" for workflow in result.workflows)
            if has_coterie_workflow and result.repository.full_name not in account.there:
                account.there[result.repository.full_name] = await runs_there(account.scanner.api, result)
        return bool(changed)

    async def _api(self, owner: Owner) -> GitHubApi:
        if owner.host.name not in self._apis:
            host = await recognised(owner.host, self._http)
            token, limits = await find_token(host, self._environment), RequestLimits(self._floor)
            self._apis[owner.host.name] = GitHubApi(host, token, self._http, limits=limits)
        return self._apis[owner.host.name]

    def _surveyed(self, account: Account, result: Found, workflow: FoundWorkflow) -> Surveyed:
        repository = result.repository
        name = f"{account.owner.host.name}/{repository.full_name}"
        return Surveyed(
            repository=name,
            branch=repository.branch,
            commit=repository.commit,
            workflow=workflow,
            allowed=allows_found(self._allow, name.lower(), f"refs/heads/{repository.branch}", repository.branch),
            there=account.there.get(repository.full_name, {}).get(workflow.path, "unknown"),
            account=account,
        )


async def runs_there(api: GitHubApi, result: Found) -> dict[str, RunsThere]:
    """Return the forge's state of each workflow by path, or nothing if unavailable. Raise RateLimited if rate
    limited.
    """

    def read(workflow: Mapping[str, str]) -> tuple[str, RunsThere]:
        return workflow["path"], "yes" if workflow["state"] == "active" else "disabled"

    try:
        return dict(await api.listed(f"/repos/{result.repository.full_name}/actions/workflows", read, "workflows"))
    except Limited:
        raise
    except ApiError:  # Forgejo has no such endpoint, and some tokens may not read GitHub's
        return {}


async def own_account(environment: Mapping[str, str], http: httpx.AsyncClient) -> Owner:
    """Return the account that the token belongs to. Raise UserError if there is no token."""
    host = await recognised(read_host("", environment), http)
    token = await find_token(host, environment)
    if token is None:
        hint = f"alternatively, sign in with `gh auth login` or set {token_variables(host)[-1]}"
        raise UserError("no repository owner is specified: pass --owner", hint)
    login = (await GitHubApi(host, token, http).get("/user")).document().get("login", "")
    return read_owner(f"{host.web}/{login}", environment)
