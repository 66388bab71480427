"""Selection of the API and token that are used to report on a commit."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import httpx

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.rate_limits import RateLimiter
from coterie.forge.client.responses import ApiError, ApiResponse
from coterie.forge.client.write_budget import WriteBudgets
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.credentials.tokens import Token, find_token, list_token_variables
from coterie.forge.hosts import Host, Owner, detect_forge
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.senders import CheckRunSender, CommitStatusSender, ReportSender
from coterie_protocols.bounded_cache import BoundedCache

TOKENS_MAX: Final = 64


@dataclass(slots=True)
class ReportingAccounts:
    """The credentials for reporting: `app` if it is set and belongs to the forge, otherwise any available token."""

    http: httpx.AsyncClient
    environment: Mapping[str, str]
    app: AppKey | None = None
    has_comments: bool = True
    budgets: WriteBudgets = field(default_factory=WriteBudgets)
    _hosts: dict[str, Host] = field(default_factory=dict[str, Host])
    _apis: BoundedCache[tuple[str, str], GitHubApi] = field(default_factory=lambda: BoundedCache(TOKENS_MAX, lru=False))
    _app_limits: dict[tuple[str, str], RateLimiter] = field(default_factory=dict[tuple[str, str], RateLimiter])
    """By host and owner. GitHub limits an installation, however often its token is renewed."""

    def reset(self, app: AppKey | None) -> None:
        self.app, self._apis = app, BoundedCache(TOKENS_MAX, lru=False)

    async def get_sender(self, owner: Owner, commit: Commit) -> ReportSender:
        """Return the sender for a commit in one of an owner's repositories. Raise UserError on failure."""
        return await self.get_host_sender(await self._detect_host(owner.host), commit)

    async def get_host_sender(self, host: Host, commit: Commit, token: Token | None = None) -> ReportSender:
        """Return the sender for a commit on `host`. `token` defaults to one from the environment. Raise UserError."""
        if self.app is not None and self.app.serves(host):
            token = await self.app.get_token(commit.repository, host, self.http)
            owner = host.name, commit.repository.partition("/")[0].lower()
            limits = RateLimiter(write_budget=self.budgets.get_for_app(host.name, commit.repository))
            return CheckRunSender(self._get_api(host, token, self._app_limits.setdefault(owner, limits)))
        token = token or await find_token(host, self.environment)
        if token is None:
            hint = f"set {list_token_variables(host)[-1]} in the daemon's environment"
            raise ApiError(f"no token for {host.name}", hint, ApiResponse(401, host.api))
        budget = self.budgets.get_for_token(host.name, token.digest)
        limits = RateLimiter(is_unlimited_by_default=not host.dialect.has_rate_limits, write_budget=budget)
        return CommitStatusSender(self._get_api(host, token, limits), self.has_comments)

    async def _detect_host(self, host: Host) -> Host:
        if host.name not in self._hosts:
            self._hosts[host.name] = await detect_forge(host, self.http)
        return self._hosts[host.name]

    def _get_api(self, host: Host, token: Token, limits: RateLimiter) -> GitHubApi:
        """Return the client for a token, reusing its response cache and rate limits. App tokens change every hour."""
        key = host.name, token.digest
        return self._apis.get(key) or self._apis.put(key, GitHubApi(host, token, self.http, limits=limits))
