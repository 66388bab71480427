"""Surveys the repositories of several owners, on several hosts: their tagged workflows, and which of them run there.

A host runs a workflow whatever its tags say, so what is allowed here runs twice until it is disabled there.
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
    """A tagged workflow. `repository` has its host; `allowed` tells whether it may start here by itself."""

    repository: str
    branch: str
    commit: str
    workflow: FoundWorkflow
    allowed: bool
    there: RunsThere
    account: "Account"

    @property
    def is_for_us(self) -> bool:
        """Do its tags ask for a run in the coterie, or allow it?"""
        return self.workflow.tags.route != "github" and self.workflow.tags.why != BROKEN

    @property
    def runs_twice(self) -> bool:
        """Does its host run what a daemon that looks after the owner runs too?"""
        return self.allowed and self.is_for_us and self.there == "yes"


@dataclass(slots=True)
class Account:
    """An owner, and what became of the last look."""

    owner: Owner
    scanner: Scanner | None = None
    problem: UserError | None = None
    there: dict[str, dict[str, RunsThere]] = field(default_factory=dict[str, dict[str, RunsThere]])
    """The workflows that their host runs, by their paths, for each repository that was asked about."""


class Survey:
    """The owners. Those on one host share its API, and so its token and limits, of which `floor` is left to others."""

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
        """Looks at all owners; one that cannot be asked keeps no other from it. Tells whether anything is new."""
        is_new = False
        for account in self.accounts:
            try:
                is_new |= await self._look(account)
                account.problem = None
            except UserError as error:
                account.problem = error
        return is_new

    @property
    def workflows(self) -> list[Surveyed]:
        """Sorts what was found by names."""
        found = [
            self._surveyed(account, each, workflow)
            for account in self.accounts
            for each in (account.scanner.found.values() if account.scanner else ())
            for workflow in each.workflows
        ]
        return sorted(found, key=lambda each: (each.repository, each.workflow.path))

    async def disable_there(self, found: Surveyed) -> None:
        """Makes its host leave a workflow alone from now on. What keeps it from that is a problem of the account."""
        api, path = await self._api(found.account.owner), found.workflow.path
        full_name = found.repository.removeprefix(f"{api.host.name}/")
        try:
            await api.send("PUT", f"/repos/{full_name}/actions/workflows/{quote(path.rpartition('/')[2])}/disable")
            found.account.there[full_name][path] = "disabled"
        except ApiError as error:
            found.account.problem = error

    async def _look(self, account: Account) -> bool:
        if account.scanner is None:
            account.scanner = Scanner(await self._api(account.owner), account.owner.name, self._known)
        changed = await account.scanner.look()
        for each in changed:
            account.there.pop(each.repository.full_name, None)
        for each in account.scanner.found.values():
            is_ours = any(workflow.tags.route != "github" for workflow in each.workflows)
            if is_ours and each.repository.full_name not in account.there:
                account.there[each.repository.full_name] = await runs_there(account.scanner.api, each)
        return bool(changed)

    async def _api(self, owner: Owner) -> GitHubApi:
        if owner.host.name not in self._apis:
            host = await recognised(owner.host, self._http)
            token, limits = await find_token(host, self._environment), RequestLimits(self._floor)
            self._apis[owner.host.name] = GitHubApi(host, token, self._http, limits=limits)
        return self._apis[owner.host.name]

    def _surveyed(self, account: Account, found: Found, workflow: FoundWorkflow) -> Surveyed:
        repository = found.repository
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


async def runs_there(api: GitHubApi, found: Found) -> dict[str, RunsThere]:
    """The workflows of a repository that its host runs, by path; empty where it does not tell. Raises Limited."""

    def read(workflow: Mapping[str, str]) -> tuple[str, RunsThere]:
        return workflow["path"], "yes" if workflow["state"] == "active" else "disabled"

    try:
        return dict(await api.listed(f"/repos/{found.repository.full_name}/actions/workflows", read, "workflows"))
    except Limited:
        raise
    except ApiError:  # Forgejo has no such list, and some tokens may not see GitHub's
        return {}


async def own_account(environment: Mapping[str, str], http: httpx.AsyncClient) -> Owner:
    """Whoever the token is of. Raises UserError without one."""
    host = await recognised(read_host("", environment), http)
    token = await find_token(host, environment)
    if token is None:
        hint = f"or sign in by `gh auth login`, or set {token_variables(host)[-1]}"
        raise UserError("nobody says whose repositories to look at: name them by --owner", hint)
    login = (await GitHubApi(host, token, http).get("/user")).document().get("login", "")
    return read_owner(f"{host.web}/{login}", environment)
