"""Speaks as a GitHub App: its private key signs a short-lived word, for which GitHub gives a token for one owner's
repositories. Checks with annotations are written with such tokens alone."""

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Final

import httpx

from coterie.forge.answers import ApiError
from coterie.forge.api import GitHubApi
from coterie.forge.hosts import Host
from coterie.forge.tokens import Token
from coterie_protocols.errors import UserError

WORD_S: Final = 540
"""GitHub takes ten minutes at most, and looks at its own clock."""
CLOCK_AHEAD_S: Final = 60
RENEWED_S: Final = 300
"""Tokens are renewed that long before they end."""
SOURCE: Final = "the GitHub App"


@dataclass(slots=True)
class AppKey:
    """The App `id`, with its private key in PEM. `now_ms` is Unix time."""

    id: str
    key: str = field(repr=False)
    now_ms: Callable[[], int]
    _tokens: dict[str, tuple[float, Token]] = field(default_factory=dict[str, tuple[float, Token]], repr=False)

    async def token_for(self, repository: str, host: Host, http: httpx.AsyncClient) -> Token:
        """A token for a repository, and its owner's others. Raises ApiError where the App is not installed there."""
        owner = f"{host.name}/{repository.partition('/')[0]}"
        until, token = self._tokens.get(owner, (0.0, None))
        if token is None or until - RENEWED_S < self.now_ms() / 1000:
            api = GitHubApi(host, Token(self._word(), SOURCE), http)
            until, token = await _token(api, repository)
            self._tokens[owner] = until, token
        return token

    def _word(self) -> str:
        """The JSON web token by which GitHub knows the App."""
        from Crypto.Hash import SHA256  # imported where an App is set: it takes a while
        from Crypto.PublicKey import RSA
        from Crypto.Signature import pkcs1_15

        now = self.now_ms() // 1000
        claims = {"iat": now - CLOCK_AHEAD_S, "exp": now + WORD_S, "iss": self.id}
        signed = ".".join(_encoded(json.dumps(each).encode()) for each in ({"alg": "RS256", "typ": "JWT"}, claims))
        return f"{signed}.{_encoded(pkcs1_15.new(RSA.import_key(self.key)).sign(SHA256.new(signed.encode())))}"


def read_app_key(id_: str, path: Path, now_ms: Callable[[], int]) -> AppKey:
    """The key in the file that GitHub offered for download. Raises UserError."""
    from Crypto.PublicKey import RSA

    try:
        text = path.read_text(encoding="ascii")
        if RSA.import_key(text).has_private():
            return AppKey(id_, text, now_ms)
    except OSError as error:
        raise UserError(f"{path} cannot be read: {error.strerror}", "check `github.app_key`") from None
    except (ValueError, IndexError, TypeError):
        pass
    raise UserError(f"{path} holds no private key of a GitHub App", "make one in the App's settings, and download it")


async def _token(api: GitHubApi, repository: str) -> tuple[float, Token]:
    try:
        with (await api.get(f"/repos/{repository}/installation")).read() as found:
            installation = int(found["id"])
    except ApiError as error:
        if error.status == 404:
            error = ApiError(f"the GitHub App is not installed for {repository}", "install it there", error.answer)
        raise error from None
    with (await api.send("POST", f"/app/installations/{installation}/access_tokens", {})).read() as told:
        return datetime.fromisoformat(told["expires_at"]).timestamp(), Token(told["token"], SOURCE)


def _encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
