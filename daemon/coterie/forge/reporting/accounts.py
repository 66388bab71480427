"""Chooses how a commit is reported: by which service, with which token."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import httpx

from coterie.forge.answers import Answer, ApiError
from coterie.forge.api import GitHubApi
from coterie.forge.app_key import AppKey
from coterie.forge.hosts import Host, Owner, recognised
from coterie.forge.reporting.reports import Commit
from coterie.forge.reporting.senders import CheckRuns, Sender, Statuses
from coterie.forge.tokens import Token, find_token, token_variables
from coterie_protocols.bounded_cache import BoundedCache

TOKENS_MAX: Final = 64


@dataclass(slots=True)
class Accounts:
    """Reports by `app`, if there is one and GitHub has the repository, else by any token."""

    http: httpx.AsyncClient
    environment: Mapping[str, str]
    app: AppKey | None = None
    _hosts: dict[str, Host] = field(default_factory=dict[str, Host])
    _apis: BoundedCache[tuple[str, str], GitHubApi] = field(default_factory=lambda: BoundedCache(TOKENS_MAX, lru=False))

    async def sender_for(self, owner: Owner, commit: Commit) -> Sender | None:
        """The way to report a commit; None if its repository is not one of `owner`. Raises UserError."""
        name = commit.repository.partition("/")[0].lower()
        if (commit.host, name) != (owner.host.name, owner.name.lower()):
            return None
        host = await self._host(owner.host)
        if self.app is not None and host.kind == "github":
            return CheckRuns(self._api(host, await self.app.token_for(commit.repository, host, self.http)))
        token = await find_token(host, self.environment)
        if token is None:
            hint = f"set {token_variables(host)[-1]} for the daemon"
            raise ApiError(f"no token for {host.name}", hint, Answer(401, host.api))
        return Statuses(self._api(host, token))

    async def _host(self, host: Host) -> Host:
        if host.name not in self._hosts:
            self._hosts[host.name] = await recognised(host, self.http)
        return self._hosts[host.name]

    def _api(self, host: Host, token: Token) -> GitHubApi:
        """The API for a token, which remembers answers and limits. Tokens of Apps change every hour."""
        key = host.name, token.digest
        return self._apis.get(key) or self._apis.put(key, GitHubApi(host, token, self.http))
