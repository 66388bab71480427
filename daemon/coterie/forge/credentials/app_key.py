"""GitHub App authentication: sign a short-lived JWT and exchange it for an installation token.

An installation token covers one owner's repositories, and is required to write check runs with annotations.
"""

import base64
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import httpx

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import APP_SOURCE, ApiError, ApiResponse
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie_protocols.errors import UserError

if TYPE_CHECKING:  # cryptography is slow to import, so it is loaded only if an App is configured
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

JWT_LIFETIME_S: Final = 540
"""GitHub allows at most ten minutes, measured by its own clock."""
CLOCK_SKEW_S: Final = 60
RENEWAL_MARGIN_S: Final = 300
"""How long before its expiry a token is renewed."""
REFUSED_AGE_S_MAX: Final = 60
"""The age at which a token that GitHub has refused is renewed. Only a new one reflects changes to the installation."""
_KEY_HINT: Final = "generate a private key in the settings of the GitHub App and download it"
APP_HOST_HINT: Final = "set `github.app_host` to the App's host, such as github.com, and run `coterie restart`"
_PEM_BLOCK: Final = re.compile(
    rb"-----BEGIN (?P<label>[A-Z ]*KEY)-----(?P<body>.*?)-----END (?P=label)-----", re.DOTALL
)


class Installation(NamedTuple):
    """A token of the App, its expiry in Unix seconds, and the permissions that the owner has granted to the App."""

    token: Token
    expires_at: float
    permissions: Mapping[str, str]


@dataclass(slots=True)
class AppKey:
    """A GitHub App's ID and private key. `now_ms` returns Unix time.

    `server_url` is the App's host. If the settings omit it, the App is tried on every GitHub host that is polled.
    """

    id: str
    key: "RSAPrivateKey" = field(repr=False)
    now_ms: Callable[[], int]
    server_url: str = ""
    _installations: dict[str, Installation] = field(default_factory=dict[str, Installation], repr=False)
    _issued_at: dict[str, float] = field(default_factory=dict[str, float], repr=False)

    def serves(self, host: Host) -> bool:
        """Return whether the App may authenticate to a host. Any other host could replay the JWT to the App's own."""
        return host.dialect.has_apps and self.server_url in ("", host.web)

    async def get_token(self, repository: str, host: Host, http: httpx.AsyncClient) -> Token:
        """Return an installation token for the repository's owner. `repository` may also be an owner.

        Raise ApiError if the App is not installed for the repository.
        """
        return (await self.get_installation(repository, host, http)).token

    async def get_installation(self, repository: str, host: Host, http: httpx.AsyncClient) -> Installation:
        """Like `get_token`, with the token's permissions."""
        owner = f"{host.name}/{repository.partition('/')[0]}".lower()
        found, now = self._installations.get(owner), self.now_ms() / 1000
        if (
            found is None
            or found.expires_at - RENEWAL_MARGIN_S < now
            or (found.token.refused.is_set() and self._issued_at[owner] + REFUSED_AGE_S_MAX <= now)
        ):
            api = self._create_api(host, http)
            found = self._installations[owner] = await _request_installation_token(api, repository)
            self._issued_at[owner] = now
        return found

    def discard_tokens(self) -> None:
        """Request new tokens on next use, since the App's permissions may have changed."""
        self._installations.clear()

    async def create_scoped_token(
        self, repository: str, permissions: Mapping[str, str], host: Host, http: httpx.AsyncClient
    ) -> Token:
        """Return a new token for one repository, with those of `permissions` that the App has. Raise ApiError."""
        return (await _request_installation_token(self._create_api(host, http), repository, permissions)).token

    def _create_api(self, host: Host, http: httpx.AsyncClient) -> GitHubApi:
        if not self.serves(host):
            raise UserError(f"the GitHub App does not belong to {host.web}", "check the `github.app_host` setting")
        return GitHubApi(host, Token(self._sign_jwt(), APP_SOURCE), http)

    def export_key(self) -> str:
        """Return the private key in PEM format."""
        from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()

    def _sign_jwt(self) -> str:
        """Return a JSON Web Token that authenticates the App."""
        from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
        from cryptography.hazmat.primitives.hashes import SHA256

        now = self.now_ms() // 1000
        claims = {"iat": now - CLOCK_SKEW_S, "exp": now + JWT_LIFETIME_S, "iss": self.id}
        signing_input = ".".join(
            _encode_base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "typ": "JWT"}, claims)
        )
        return f"{signing_input}.{_encode_base64url(self.key.sign(signing_input.encode(), PKCS1v15(), SHA256()))}"


def read_app_key(id_: str, path: Path, now_ms: Callable[[], int], server_url: str = "") -> AppKey:
    """Load the App's RSA private key from a PKCS#1, PKCS#8 or OpenSSH file. Raise UserError on failure."""
    try:
        return parse_app_key(id_, path.read_bytes(), str(path), now_ms, server_url)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}", "check the `github.app_key` setting") from None


def parse_app_key(id_: str, data: bytes, path: str, now_ms: Callable[[], int], server_url: str) -> AppKey:
    """Like `read_app_key`, for the content of a file. Errors call it `path`."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

    try:
        key = _parse_private_key(data)
    except TypeError:  # how cryptography reports a missing password
        raise UserError(f"the private key in {path} is encrypted", f"remove its passphrase, or {_KEY_HINT}") from None
    except (ValueError, UnsupportedAlgorithm):
        raise UserError(f"{path} does not contain a valid private key in PEM format", _KEY_HINT) from None
    if not isinstance(key, RSAPrivateKey):
        raise UserError(f"the private key in {path} is not an RSA key", _KEY_HINT)
    return AppKey(id_, key, now_ms, server_url)


def _parse_private_key(data: bytes) -> object:
    """Parse a PEM file.

    The PEM parser of the `cryptography` package is strict. Decoding the body here also accepts keys that were indented,
    rewrapped or mislabeled when they were pasted into a file.

    Raise TypeError if the key is encrypted, and ValueError or UnsupportedAlgorithm if it is invalid.
    """
    from cryptography.hazmat.primitives import serialization

    block = _PEM_BLOCK.search(data)
    if block is None:
        raise ValueError("no PEM block with a private key")
    if b"Proc-Type:" in block["body"]:
        raise TypeError("the key is encrypted")
    if block["label"].startswith(b"OPENSSH"):
        return serialization.load_ssh_private_key(block[0], password=None)
    return serialization.load_der_private_key(base64.b64decode(block["body"]), password=None)


async def _fetch_installation(api: GitHubApi, name: str) -> ApiResponse:
    """`name` is a repository, an organization or a user."""
    try:
        return await api.get(f"/{'repos' if '/' in name else 'orgs'}/{name}/installation")
    except ApiError as error:
        if "/" in name or error.status != 404:
            raise
    return await api.get(f"/users/{name}/installation")


async def _request_installation_token(
    api: GitHubApi, repository: str, permissions: Mapping[str, str] | None = None
) -> Installation:
    try:
        with (await _fetch_installation(api, repository)).read() as document:
            installation, available = int(document["id"]), dict(document.get("permissions") or {})
    except ApiError as error:
        if error.status == 404:
            error = ApiError(
                f"the GitHub App is not installed for {repository}",
                "install the App on that repository",
                error.response,
            )
        elif error.status == 401:
            hint = "check `github.app_id`, `github.app_key` and this machine's clock"
            error = ApiError(f"GitHub rejects the App's key: {error.message}", hint, error.response)
        raise error from None
    limits: dict[str, object] = {}
    if permissions is not None:
        # GitHub rejects a request for more than the App has, and grants everything if no permission is named.
        granted = {scope: min(level, available[scope]) for scope, level in permissions.items() if scope in available}
        limits = {"repositories": [repository.partition("/")[2]], "permissions": {"metadata": "read", **granted}}
    with (await api.send("POST", f"/app/installations/{installation}/access_tokens", limits)).read() as grant:
        return Installation(
            Token(grant["token"], APP_SOURCE), datetime.fromisoformat(grant["expires_at"]).timestamp(), available
        )


def _encode_base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
