"""The API clients that this daemon's pollers share, one per host and token."""

from collections.abc import Mapping
from dataclasses import dataclass, field

import httpx
import trio

from coterie.forge.api import GitHubApi, create_http_client
from coterie.forge.hosts import Host, detect_forge
from coterie.forge.rate_limits import RESERVED_FRACTION, RateLimiter
from coterie.forge.tokens import Token, find_token


@dataclass(slots=True)
class ForgeClients:
    """The clients, with their caches and rate limiters. Tokens come from `environment` unless one is given."""

    environment: Mapping[str, str]
    http: httpx.AsyncClient | None = None
    _apis: dict[tuple[str, str], GitHubApi] = field(default_factory=dict[tuple[str, str], GitHubApi])
    _limits: dict[tuple[str, str], RateLimiter] = field(default_factory=dict[tuple[str, str], RateLimiter])

    async def get(self, host: Host, token: Token | None = None) -> GitHubApi:
        """Return the client for a host, detecting the kind of forge on first use. Raise UserError on failure."""
        key = host.web, token.digest if token else ""
        if key not in self._apis:
            http = self.http = self.http or create_http_client()
            host = await detect_forge(host, http)
            token = token or await find_token(host, self.environment)
            limits = self._limits.setdefault((host.name, token.digest if token else ""), RateLimiter(RESERVED_FRACTION))
            self._apis.setdefault(key, GitHubApi(host, token, http, limits=limits))
        return self._apis[key]

    def discard(self, host: Host) -> None:
        """Look up a host's token again on next use, since it may have been replaced."""
        self._apis = {key: api for key, api in self._apis.items() if key[0] != host.web}

    async def aclose(self) -> None:
        if self.http is not None:
            with trio.CancelScope(shield=True):
                await self.http.aclose()
