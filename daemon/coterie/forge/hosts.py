"""Names the servers that hold repositories, and the addresses of their APIs.

A name such as `acme` means github.com, or the server that GitHub's own tools are told to use: by `GH_HOST`, or by
`GITHUB_SERVER_URL` with `GITHUB_API_URL` and `GITHUB_GRAPHQL_URL`.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import urlsplit

from coterie.forge.answers import Unreachable
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    import httpx

Kind = Literal["github", "gitea", "forgejo"]

GITHUB: Final = "https://github.com"
RECOGNISE_S_MAX: Final = 10.0
OK: Final = 200
_KNOWN: Final[Mapping[str, Kind]] = {"github.com": "github", "codeberg.org": "forgejo", "gitea.com": "gitea"}
_VERSION: Final = re.compile(r'"version"\s*:\s*"([^"]+)"')
_EXAMPLES: Final = "name a user or an organisation: acme, github.com/acme or https://git.example.org/team"


@dataclass(frozen=True, slots=True)
class Host:
    """One server. `graphql` is empty where there is none."""

    name: str
    """`github.com`; with its port if that is not the usual one, and with the path below which it serves."""
    kind: Kind
    web: str
    api: str
    graphql: str = ""
    is_assumed: bool = False
    """True where nobody said which software it is; `recognised` asks it."""


@dataclass(frozen=True, slots=True)
class Owner:
    """A user or an organisation on a host."""

    host: Host
    name: str

    def __str__(self) -> str:
        return f"{self.host.name}/{self.name}"


def read_owner(text: str, environment: Mapping[str, str]) -> Owner:
    """Reads `acme`, `github.com/acme` or `https://git.example.org/team`. Raises UserError."""
    web, _, name = text.strip().rstrip("/").rpartition("/")
    name = name.removeprefix("@")
    if not name or not name.replace("-", "").replace("_", "").replace(".", "").isalnum():
        raise UserError(f"{text!r} names no owner of repositories", _EXAMPLES)
    if web and "://" not in web and not _is_host(web):
        raise UserError(f"{text!r} is a repository, not its owner", f"name the owner alone: {web}")
    return Owner(read_host(web, environment), name)


def read_host(text: str, environment: Mapping[str, str]) -> Host:
    """Reads `github.com` or `https://git.example.org`; empty means the usual host. Raises UserError."""
    server = environment.get("GITHUB_SERVER_URL") or GITHUB
    web = text.rstrip("/") or environment.get("GH_HOST") or server
    host = _host_at(web if "://" in web else f"https://{web}")
    api = environment.get("GITHUB_API_URL", "").rstrip("/")
    if not api or host.name != _host_at(server).name:
        return host
    graphql = environment.get("GITHUB_GRAPHQL_URL") or f"{api.removesuffix('/v3')}/graphql"
    return replace(host, kind="github", api=api, graphql=graphql, is_assumed=False)


async def recognised(host: Host, http: "httpx.AsyncClient") -> Host:
    """Asks a host, without a token, whether it is Gitea or Forgejo. What answers neither way is GitHub Enterprise.

    Raises Unreachable.
    """
    if not host.is_assumed:
        return host
    import httpx  # who only reads names need not wait for it

    try:
        answer = await http.get(f"{host.web}/api/v1/version", timeout=RECOGNISE_S_MAX)
    except httpx.RequestError as error:
        raise Unreachable(host.web, error) from error
    told = _VERSION.search(answer.text) if answer.status_code == OK else None
    if told is None:
        return replace(host, is_assumed=False)
    return _of_kind(host, "forgejo" if "+gitea" in told[1] else "gitea")


def _host_at(web: str) -> Host:
    try:
        url = urlsplit(web)
        port = url.port
    except ValueError:
        raise UserError(f"{web!r} is no address of a server", _EXAMPLES) from None
    if url.scheme not in ("https", "http") or not url.hostname or url.username or url.query or url.fragment:
        raise UserError(f"{web!r} is no address of a server", _EXAMPLES)
    place = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
    place += f":{port}" if port not in (None, {"https": 443, "http": 80}[url.scheme]) else ""
    name = f"{place}{url.path.rstrip('/')}"
    host = Host(name, "github", f"{url.scheme}://{name}", "")
    kind = _KNOWN.get(name) or ("github" if name.endswith(".ghe.com") else None)
    return _of_kind(host, kind) if kind else replace(_of_kind(host, "github"), is_assumed=True)


def _of_kind(host: Host, kind: Kind) -> Host:
    if kind != "github":
        return replace(host, kind=kind, api=f"{host.web}/api/v1", graphql="", is_assumed=False)
    if host.name == "github.com" or host.name.endswith(".ghe.com"):
        api = f"https://api.{host.name}"
        return replace(host, kind=kind, api=api, graphql=f"{api}/graphql")
    return replace(host, kind=kind, api=f"{host.web}/api/v3", graphql=f"{host.web}/api/graphql")


def _is_host(text: str) -> bool:
    first = text.partition("/")[0]
    return "." in first or ":" in first or first == "localhost"
