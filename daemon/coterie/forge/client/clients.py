"""The API clients that this daemon's pollers share, one per host and token."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import httpx
import trio

from coterie.forge.client.api import GitHubApi, create_http_client
from coterie.forge.client.rate_limits import RESERVED_FRACTION, RateLimiter
from coterie.forge.client.responses import ApiError
from coterie.forge.client.write_budget import WriteBudget, WriteBudgets
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.credentials.tokens import Token, find_token
from coterie.forge.discovery.rest_source import NOT_FOUND
from coterie.forge.hosts import Host, detect_forge

LOGIN_CHECK_S: Final = 60.0
"""How often a client without a token looks for one, because the user may have logged in with `gh`."""


@dataclass(slots=True)
class ForgeClients:
    """The clients, with their caches and rate limiters. Tokens come from `environment` unless one is given."""

    environment: Mapping[str, str]
    http: httpx.AsyncClient | None = None
    app: AppKey | None = None
    budgets: WriteBudgets = field(default_factory=WriteBudgets)
    _apis: dict[tuple[str, str], GitHubApi] = field(default_factory=dict[tuple[str, str], GitHubApi])
    _limits: dict[tuple[str, str], RateLimiter] = field(default_factory=dict[tuple[str, str], RateLimiter])
    _searched_at: dict[str, float] = field(default_factory=dict[str, float])

    async def get(self, host: Host, token: Token | None = None, repository: str = "") -> GitHubApi:
        """Return the client for a host, detecting the kind of forge on first use. Raise UserError on failure.

        Without any other token, the GitHub App provides one for `repository`.
        """
        key, http = (host.web, token.digest if token else ""), self._get_http()
        api = self._apis.get(key)
        if api is None or (api.token is None and trio.current_time() >= self._searched_at[host.web] + LOGIN_CHECK_S):
            self._searched_at[host.web] = trio.current_time()
            host = api.host if api else await detect_forge(host, http)
            token = token or await find_token(host, self.environment)
            digest = token.digest if token else ""
            api = self._store(key, host, token, digest, self.budgets.get_for_token(host.name, digest))
        if api.token is None and repository and self.app is not None and self.app.serves(api.host):
            try:
                return await self.get_for_app(self.app, api.host, repository)
            except ApiError as error:
                if error.status != NOT_FOUND:  # a public repository can be read without the App
                    raise
        return api

    async def get_for_app(self, app: AppKey, host: Host, repository: str) -> GitHubApi:
        """Return the client that authenticates as the App's installation. Raise UserError on failure."""
        owner = f"app {repository.partition('/')[0].lower()}"
        token = await app.get_token(repository, host, self._get_http())
        return self._store((host.web, owner), host, token, owner, self.budgets.get_for_app(host.name, repository))

    def _get_http(self) -> httpx.AsyncClient:
        self.http = self.http or create_http_client()
        return self.http

    def _store(
        self, key: tuple[str, str], host: Host, token: Token | None, account: str, budget: WriteBudget
    ) -> GitHubApi:
        """Return the client under `key`, after replacing it if it has another token."""
        if key not in self._apis or self._apis[key].token != token:
            budget = budget if host.dialect.has_rate_limits else WriteBudget()
            limits = RateLimiter(RESERVED_FRACTION, write_budget=budget, waits_for_budget=False)
            limits = self._limits.setdefault((host.name, account), limits)
            self._apis[key] = GitHubApi(host, token, self._get_http(), limits=limits)
        return self._apis[key]

    def discard(self, host: Host) -> None:
        """Look up a host's token again on next use, since it may have been replaced."""
        self._apis = {key: api for key, api in self._apis.items() if key[0] != host.web}

    def discard_all(self) -> None:
        self._apis.clear()

    async def aclose(self) -> None:
        if self.http is not None:
            with trio.CancelScope(shield=True):
                await self.http.aclose()
