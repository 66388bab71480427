"""Forge hosts, repository owners and API URLs.

A bare name such as `acme` refers to github.com, unless the environment selects another server in the same way as for
GitHub's own tools: with `GH_HOST`, or with `GITHUB_SERVER_URL`, `GITHUB_API_URL` and `GITHUB_GRAPHQL_URL`.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from coterie.forge.client.responses import ForgeUnreachable
from coterie.formats.secret_url import redact_user_info
from coterie_protocols.dialects import DIALECTS, Dialect, ForgeKind
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    import httpx

GITHUB: Final = "https://github.com"
DETECT_S_MAX: Final = 10.0
OK: Final = 200
_WELL_KNOWN_HOSTS: Final[Mapping[str, ForgeKind]] = {
    "github.com": "github",
    "codeberg.org": "forgejo",
    "gitea.com": "gitea",
}
_VERSION: Final = re.compile(r'"version"\s*:\s*"([^"]+)"')
_SIGN_IN_REQUIRED: Final = "Only signed in user is allowed to call APIs"
"""What Gitea answers to any anonymous request if REQUIRE_SIGNIN_VIEW is set."""
_OWNER_HINT: Final = "specify a user or an organization: acme, github.com/acme or https://git.example.org/team"


@dataclass(frozen=True, slots=True)
class Host:
    """A forge server. `graphql` is empty if it has no GraphQL API."""

    name: str
    """The host name, such as `github.com`, followed by any non-default port and path prefix."""
    kind: ForgeKind
    web: str
    api: str
    graphql: str = ""
    is_assumed: bool = False
    """True if `kind` is only a guess. `detect_forge` determines the actual kind."""

    @property
    def dialect(self) -> Dialect:
        return DIALECTS[self.kind]


@dataclass(frozen=True, slots=True)
class Owner:
    """A user or an organization on a host."""

    host: Host
    name: str

    def __str__(self) -> str:
        return f"{self.host.name}/{self.name}"


def parse_owner(text: str, environment: Mapping[str, str]) -> Owner:
    """Parse `acme`, `github.com/acme` or `https://git.example.org/team`. Raise UserError if invalid."""
    web, _, name = text.strip().rstrip("/").rpartition("/")
    name = name.removeprefix("@")
    if not name or not name.replace("-", "").replace("_", "").replace(".", "").isalnum():
        raise UserError(f"invalid repository owner {text!r}", _OWNER_HINT)
    if web and "://" not in web and not _is_host(web):
        raise UserError(f"{text!r} is a repository, not an owner", f"specify only the owner: {web}")
    return Owner(parse_host(web, environment), name)


def parse_host(text: str, environment: Mapping[str, str]) -> Host:
    """Parse `github.com` or `https://git.example.org`; empty selects the default host. Raise UserError if invalid."""
    server = environment.get("GITHUB_SERVER_URL") or GITHUB
    web = text.rstrip("/") or environment.get("GH_HOST") or server
    host = _build_host(web if "://" in web else f"https://{web}")
    api = environment.get("GITHUB_API_URL", "").rstrip("/")
    if not api or host.name != _build_host(server).name:
        return host
    graphql = environment.get("GITHUB_GRAPHQL_URL") or f"{api.removesuffix('/v3')}/graphql"
    return replace(host, kind="github", api=api, graphql=graphql, is_assumed=False)


async def detect_forge(host: Host, http: "httpx.AsyncClient") -> Host:
    """Detect Gitea or Forgejo with an unauthenticated request. Any other server is assumed to be GitHub Enterprise.

    Raise ForgeUnreachable if the host does not respond.
    """
    if not host.is_assumed:
        return host
    import httpx  # slow to import, and not needed for parsing names

    try:
        response = await http.get(f"{host.web}/api/v1/version", timeout=DETECT_S_MAX)
    except httpx.RequestError as error:
        raise ForgeUnreachable(host.web, error) from error
    version = _VERSION.search(response.text) if response.status_code == OK else None
    if version is None and _SIGN_IN_REQUIRED in response.text:
        return apply_kind(host, "gitea")
    if version is None:
        return replace(host, is_assumed=False)
    return apply_kind(host, "forgejo" if "+gitea" in version[1] else "gitea")


def is_undetected(parsed: Host, detected: Host) -> bool:
    """Return whether `detect_forge` only assumed GitHub Enterprise, so that the server may not be a forge at all."""
    return parsed.is_assumed and detected.kind == "github"


def is_public_host(web: str) -> bool:
    """Return whether a URL is that of a well-known public forge."""
    return urlsplit(web).netloc in _WELL_KNOWN_HOSTS


def _build_host(web: str) -> Host:
    try:
        url = urlsplit(web)
        port = url.port
    except ValueError:
        raise UserError(f"invalid server URL {redact_user_info(web)!r}", _OWNER_HINT) from None
    if url.scheme not in ("https", "http") or not url.hostname or url.username or url.query or url.fragment:
        raise UserError(f"invalid server URL {redact_user_info(web)!r}", _OWNER_HINT)
    authority = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
    authority += f":{port}" if port not in (None, {"https": 443, "http": 80}[url.scheme]) else ""
    name = f"{authority}{url.path.rstrip('/')}"
    host = Host(name, "github", f"{url.scheme}://{name}", "")
    kind = _WELL_KNOWN_HOSTS.get(name) or ("github" if name.endswith(".ghe.com") else None)
    return apply_kind(host, kind) if kind else replace(apply_kind(host, "github"), is_assumed=True)


def apply_kind(host: Host, kind: ForgeKind) -> Host:
    """Return a host with the API URLs of the given kind of forge."""
    if kind != "github":
        return replace(host, kind=kind, api=f"{host.web}/api/v1", graphql="", is_assumed=False)
    if host.name == "github.com" or host.name.endswith(".ghe.com"):
        api = f"https://api.{host.name}"
        return replace(host, kind=kind, api=api, graphql=f"{api}/graphql")
    return replace(host, kind=kind, api=f"{host.web}/api/v3", graphql=f"{host.web}/api/graphql")


def _is_host(text: str) -> bool:
    first = text.partition("/")[0]
    return "." in first or ":" in first or first == "localhost"
