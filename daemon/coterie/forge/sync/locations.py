"""Identifies the repository at a URL or path that a user gave to `coterie repository add`."""

import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import trio

from coterie.forge.client.clients import ForgeClients
from coterie.forge.client.responses import APP_SOURCE, STORED_TOKEN, ApiError, ForgeUnreachable
from coterie.forge.credentials.tokens import (
    Token,
    format_token_advice,
    list_token_variables,
    needs_new_token,
    parse_token,
)
from coterie.forge.hosts import Host, is_undetected, parse_host, parse_owner
from coterie.forge.repositories.directories import derive_repository_name
from coterie.forge.repositories.forge_queries import RepositoryStatus, fetch_status
from coterie.forge.repositories.git import GitReadError, open_repository
from coterie.forge.sync.added_list import AddedEntry
from coterie.forge.sync.mirrors import RemoteRepository, find_remote_default_branch
from coterie.source.git.repository_names import build_host_facts, normalize_repository_name
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX, Repository, derive_repository_id

_SCHEMES: Final = ("https", "http", "ssh", "git")
_SCP_LIKE: Final = re.compile(r"(?:\w[\w.-]*@)?\w[\w.-]*:(?!:|\d+/).+")
_WEB_PAGE: Final = re.compile(r"/(?:src/(?:branch|tag|commit)|tree|blob|pulls?|issues|actions)(?:/.*)?$")
_NAME: Final = re.compile(r"[\w.-]+(?:/[\w.-]+)?")
_PATTERN: Final = re.compile(r".+/[\w.-]+/(?=.*\*)[\w.*-]+")
_HINT: Final = "give a URL such as https://git.example.org/acme/app, or the path of a Git repository"


@dataclass(frozen=True, slots=True)
class Location:
    """A repository's new record, and what this machine stores about it."""

    repository: Repository
    entry: AddedEntry


async def locate(
    text: str,
    name: str,
    token: str,
    member: str,
    clients: ForgeClients,
    known: Sequence[Location] = (),
    siblings: Sequence[Location] = (),
) -> Location:
    """Identify a repository. `name` applies to a directory, and `token` to a forge. Raise UserError on failure.

    A `known` repository on a forge can be given by its name, and its stored token is the default. Otherwise, the
    default is the token of one of the `siblings` that has the same host and owner.
    """
    urls = {item.repository.name: f"{item.entry.location}/{item.repository.full_name}" for item in known}
    text = urls.get(text.strip(), text.strip())
    if text.startswith(("/", "file://")):
        if token:
            raise UserError("a directory needs no token", "omit --with-token")
        return await _locate_directory(normalize_repository_name(text), name, member)
    if name:
        raise UserError("only a directory can be given a name", "omit --name: the host names the repository")
    url = _parse_url(text)
    try:
        if (location := await _locate_on_forge(url, token, clients, known, siblings)) is not None:
            return location
    except ForgeUnreachable:
        if url.startswith("http"):
            raise
    if token:
        raise UserError(f"{url} is not on GitHub, Gitea or Forgejo", "omit --with-token; Git uses its own credentials")
    return await _locate_on_git_server(url)


def normalize_location(text: str) -> str:
    """Return the name that a URL would have in the coterie, or the text itself if it is not a valid URL."""
    try:
        return text if text.startswith(("/", "file://")) else normalize_repository_name(_parse_url(text.strip()))
    except UserError:
        return text


def parse_pattern(text: str, environment: Mapping[str, str]) -> tuple[Host, str]:
    """Return the host and the name of a pattern such as `acme/*`. Raise UserError if it is invalid."""
    url = _parse_url(text.strip())
    name = normalize_location(url)
    if not _PATTERN.fullmatch(name) or "*" in name.rpartition("/")[0]:
        hint = "only the repository's name can contain *, as in 'acme/*' or 'https://git.example.org/acme/web-*'"
        raise UserError(f"invalid pattern {name[:80]!r}", hint)
    *_, owner, wildcard = name.split("/")
    parsed = parse_owner(f"{build_host_facts(url).server_url or 'github.com'}/{owner}", environment)
    return parsed.host, f"{parsed}/{wildcard}".lower()


def _parse_url(text: str) -> str:
    """Return a clone URL without a password. `acme/app` is on github.com, and a bare host name implies HTTPS."""
    if len(text) > NOTE_CHARS_MAX or not text.isprintable() or " " in text:
        raise UserError(f"invalid repository URL {text[:40]!r}", _HINT)
    if "://" not in text:
        if _SCP_LIKE.fullmatch(text):
            return text
        text = f"https://{'github.com/' if text.count('/') == 1 and '.' not in text.partition('/')[0] else ''}{text}"
    try:
        url = urlsplit(text)
        is_valid = url.scheme in _SCHEMES and url.hostname and url.port != 0 and url.path.strip("/")
    except ValueError:
        is_valid = False
    if not is_valid or url.netloc.startswith("-"):
        raise UserError(f"invalid repository URL {re.sub(r'//[^/]*@', '//', text)!r}", _HINT)
    user = f"{url.username}@" if url.scheme == "ssh" and url.username else ""
    owner, _, rest = url.path.strip("/").partition("/")
    path = f"{owner}/{_WEB_PAGE.sub('', rest)}".rstrip("/")
    return f"{url.scheme}://{user}{url.netloc.rpartition('@')[2].lower()}/{path}"


async def _locate_directory(path: str, name: str, member: str) -> Location:
    if not await trio.Path(path).is_dir():
        raise NotFound(f"{path} is not a directory on the daemon's machine", _HINT)
    git = await open_repository(Path(path))
    path = (
        normalize_repository_name(str(git.git_dir))
        if git.git_dir.is_relative_to(path) or git.git_dir.name == ".git"
        else path
    )
    if name and not _NAME.fullmatch(name):
        raise UserError(f"invalid repository name {name!r}", "use NAME or OWNER/NAME")
    if len(path) > NOTE_CHARS_MAX:
        raise UserError(f"the path is longer than {NOTE_CHARS_MAX} characters", "move the repository")
    name, id_ = name or await derive_repository_name(git), derive_repository_id("directory", member, path)
    repository = Repository(id_, name, "added", "directory", full_name=name, url=path, member=member)
    return Location(repository, AddedEntry(id_, "directory", path))


async def _locate_on_forge(
    url: str, token: str, clients: ForgeClients, known: Sequence[Location], siblings: Sequence[Location]
) -> Location | None:
    """Return None if the server is not a forge."""
    full_name = "/".join(normalize_repository_name(url).split("/")[1:][-2:])
    if url.startswith("http") and "/" not in full_name:
        host = parse_host(url.rpartition("/")[0], clients.environment)
        if not is_undetected(host, (await clients.get(host)).host):
            hint = f"add the repository's name, or use {shlex.quote(f'{url}/*')} for all repositories of that owner"
            raise UserError(f"{url} names an organization or a user, not a repository", hint)
    if url.startswith("git://") or "/" not in full_name:
        return None
    host = parse_host(build_host_facts(url).server_url or "github.com", clients.environment)
    clients.discard(host)
    if clients.app is not None:
        clients.app.discard_tokens()
    tokens = {(item.entry.location, item.repository.full_name.lower()): item.entry.token for item in known}
    owners = {(item.entry.location, _get_owner(item.repository.full_name)): item.entry.token for item in siblings}
    token = token or tokens.get((host.web, full_name.lower())) or owners.get((host.web, _get_owner(full_name)), "")
    api = await clients.get(host, parse_token(token, STORED_TOKEN) if token else None, full_name)
    is_guess = is_undetected(host, api.host)
    try:
        status = await fetch_status(api, full_name)
    except ApiError as error:
        if is_guess and not (error.response and "x-github-request-id" in error.response.headers):
            return None
        if api.host.dialect.has_fine_grained_tokens and needs_new_token(f"{error.message} {error.hint}"):
            error.hint = f"{error.hint}; {format_token_advice(api.host.web, full_name)}"
        raise
    if status is None:
        if is_guess and api.token is None:
            return None
        hint = format_access_hint(api.host, api.token)
        if api.token is not None and api.token.source == APP_SOURCE:
            hint = "check the name, and install the GitHub App on that repository"
        elif api.host.dialect.has_fine_grained_tokens:
            suggests_app = api.host.dialect.has_apps and api.token is None
            hint += "; a GitHub App works too, see `coterie github app --help`" if suggests_app else ""
            hint += f"; {format_token_advice(api.host.web, full_name)}"
        raise NotFound(f"{api.host.name}/{full_name} was not found", hint)
    repository = describe_on_forge(api.host, status)
    return Location(repository, AddedEntry(repository.id, api.host.kind, api.host.web, status.id, token))


def _get_owner(full_name: str) -> str:
    return full_name.partition("/")[0].lower()


def format_access_hint(host: Host, token: Token | None) -> str:
    if token is not None:
        return f"check the name, and that the token from {token.source} can read the repository"
    login = "run `gh auth login` as the daemon's user, or " if host.dialect.has_gh_login else ""
    variable = list_token_variables(host)[1]
    return f"if it is private, {login}pass a token with --with-token; {variable} counts only when the daemon starts"


def describe_on_forge(host: Host, status: RepositoryStatus) -> Repository:
    """Return the record of an added repository with this status."""
    owner, _, name = status.full_name.partition("/")
    remote = RemoteRepository(host, owner, name, status.default_branch, status.id, status.is_private)
    return replace(remote.build_record("added"), state="archived" if status.is_archived else "")


async def _locate_on_git_server(url: str) -> Location:
    try:
        await find_remote_default_branch(url)
    except GitReadError as error:
        raise UserError(error.message, "check the URL, and that the daemon's user can clone it") from None
    name = normalize_repository_name(url)
    id_, server_url = derive_repository_id("git", name), build_host_facts(url).server_url
    full_name = "/".join(name.split("/")[1:][-2:])
    repository = Repository(id_, name, "added", "git", full_name=full_name, url=url, server_url=server_url)
    return Location(repository, AddedEntry(id_, "git", url))
