"""Canonical repository names, to which secrets and variables are bound: `github.com/acme/app`, or a directory path."""

import hashlib
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from coterie.source.git.git_command import query_git
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.secret_validation import BadValue

NAME_CHARS_MAX: Final = 4096
_DIRECTORY_HASH_CHARS: Final = 16
_SOURCES_MAX: Final = 16
_DEFAULT_PORTS: Final = {"https": 443, "http": 80, "ssh": 22, "git+ssh": 22, "git": 9418}
_WITH_USER: Final = re.compile(r"[^@/]*@(\[[^]/]+\]|[^:/]+):(.+)")
_WITH_HOST: Final = re.compile(r"((?:\[[^]/]+\]|[^:/]+)(?::\d+(?=/))?)[:/](.+)")
_GITHUB_ALIAS: Final = re.compile(r"(?:www\.|ssh\.)?github(?:\.com)?(?:[-_][\w-]+)?")
_HINT: Final = "include the host, as in github.com/acme/app, or give the path of the watched directory"
EXPLICIT_BARE_ONLY: Final = ("-c", "safe.bareRepository=explicit")
"""Stops git from discovering embedded bare repositories, which a commit can contain with an arbitrary origin.

Git ignores this setting before 2.38, so callers also check for `.git`, which no commit can contain.
"""


def normalize_repository_name(text: str) -> str:
    """Return the canonical name for a clone URL or an absolute directory path. Raise BadValue if it is invalid."""
    text = text.strip()
    if not _is_valid_name(text):
        raise BadValue(f"invalid repository name {text[:80]!r}", "use a shorter name with only printable characters")
    if text.startswith("file://"):
        text = unquote(urlsplit(text).path)
    if text.startswith("/"):
        return _normalize_directory(text)
    host, path = _split_host_and_path(text)
    path = "/".join(part for part in path.lower().split("/") if part not in ("", ".")).removesuffix(".git")
    has_host = ":" in text or "." in host or host.lower() == "localhost" or "/" in path  # acme/app has no host
    if not host or not path or not has_host:
        raise BadValue(f"{_strip_credentials(text)[:80]!r} does not identify a repository", _HINT)
    return f"{host.lower()}/{path}"


def _split_host_and_path(text: str) -> tuple[str, str]:
    """Return the host and path of a URL. A non-default port is part of the host, because it may be another server."""
    if "://" in text:
        try:
            url = urlsplit(text)
            port = url.port
        except ValueError:
            return "", ""
        host = f"[{url.hostname}]" if ":" in (url.hostname or "") else url.hostname or ""
        return host if port in (None, _DEFAULT_PORTS.get(url.scheme)) else f"{host}:{port}", unquote(url.path)
    match = _WITH_USER.fullmatch(text) or _WITH_HOST.fullmatch(text)
    return (match[1], match[2]) if match else ("", "")


def _normalize_directory(path: str) -> str:
    """Return a directory's real path. A work tree and its `.git` directory get the same name."""
    real = os.path.realpath(path)
    if not os.path.exists(real) and os.path.isdir(f"{real}.git"):
        real = f"{real}.git"  # git clone accepts both spellings
    return real.removesuffix("/.git")


def _strip_credentials(text: str) -> str:
    return re.sub(r"//[^/]*@", "//", text)


def resolve_origin(directory: str | Path, origin: str) -> str:
    """Return the URL of a remote of the repository in `directory`. A path is made absolute as git would read it."""
    is_path = origin and ":" not in origin.partition("/")[0]
    return os.path.realpath(os.path.join(directory, os.path.expanduser(origin))) if is_path else origin


def list_repository_names(directory: str, origin: str) -> tuple[str, ...]:
    """Return the names to which secrets and variables for `directory` can be bound, most specific last.

    `origin` is the URL or path of its remote. It is ignored if it does not identify a repository.
    """
    local_name = _normalize_directory(directory)
    try:
        remote = normalize_repository_name(resolve_origin(local_name, origin))
    except BadValue:
        remote = local_name
    return tuple(name for name in dict.fromkeys((remote, local_name)) if _is_valid_name(name))


def derive_full_name(directory: str, origin: str, *, is_bare: bool = False) -> str:
    """Return the default value of `github.repository`: `owner/name` on a host, or else the name of a directory.

    A clone is named after its origin. A bare repository is itself an origin, so it ignores a local one, which is
    usually the work tree that it was created from.
    """
    names = list_repository_names(directory, origin.strip())
    if not find_hosted_name(names):
        return _name_directory(list_sources(names[0])[-1] if len(names) > 1 and not is_bare else directory)
    parts = [part for part in _split_host_and_path(origin.strip())[1].split("/") if part not in ("", ".", ".git")]
    return "/".join(parts[-2:]).removesuffix(".git")


def choose_recorded_name(paths: Sequence[str], recorded: Mapping[str, Sequence[str]]) -> str:
    """Return the name in a coterie of a work tree that has no host. `paths` come from `list_repository_names`.

    `recorded` maps the name of each recorded repository to its bound names. If the origin's name belongs to another
    repository, prefix it with the parent directory, because policies match by name.
    """
    if match := _match_recorded_name(paths, recorded):
        return match
    is_root = len(paths) == 1 and os.path.isdir(os.path.join(paths[0], ".git"))  # saves most runs a Git command
    sources = [paths[0]] if is_root else list_sources(paths[0])
    root, base = sources[-1], _name_directory(sources[-1])
    match = _match_recorded_name(sources[::-1], recorded) or _name_remote(root, recorded)
    if match or len(paths) == 1:  # a work tree without an origin may push to its namesake through another remote
        return match or base
    taken = {name.lower() for name, bound_names in recorded.items() if any(map(os.path.isabs, bound_names))}
    parent = os.path.basename(os.path.dirname(root))
    return next((name for name in (base, f"{parent}/{base}") if name.lower() not in taken), f"{_hash(root)}/{base}")


def list_sources(directory: str) -> list[str]:
    """Return `directory`, the directory that it is a worktree or a clone of, the source of that one, and so on.

    They share only their name. Secrets remain bound to the names from `list_repository_names`.
    """
    sources = [directory]
    while len(sources) < _SOURCES_MAX and (source := _find_source(sources[-1])) not in sources:
        sources.append(source)
    return sources


def _find_source(directory: str) -> str:
    """Return the repository of a linked worktree, the local origin of a clone, or else `directory` itself."""
    git_path = Path(directory, ".git")
    if not os.path.exists(git_path):  # a bare repository is itself an origin
        return directory
    if os.path.isfile(git_path):
        output = query_git(git_path.parent, *EXPLICIT_BARE_ONLY, "rev-parse", "--git-dir", "--git-common-dir")
        git_dirs = [os.path.realpath(os.path.join(directory, line)) for line in output.splitlines()]
        if len(set(git_dirs)) == 2 and git_dirs[1].endswith(".git"):  # in a submodule, they are the same
            return _normalize_directory(git_dirs[1])
    names = list_repository_names(directory, _read_origin(directory))
    return names[0] if names and not find_hosted_name(names) else directory


def _read_origin(directory: str) -> str:
    return query_git(Path(directory), *EXPLICIT_BARE_ONLY, "config", "--local", "--get", "remote.origin.url")


def _name_remote(directory: str, recorded: Mapping[str, Sequence[str]]) -> str:
    """Return the name of a work tree's only remote if that is a recorded directory, or an empty string."""
    remotes = _read_remotes(directory) if recorded else []
    paths = list_repository_names(directory, remotes[0]) if len(remotes) == 1 else ()
    return "" if find_hosted_name(paths) else _match_recorded_name(paths, recorded)


def _read_remotes(directory: str) -> list[str]:
    if not os.path.exists(os.path.join(directory, ".git")):
        return []
    query = (*EXPLICIT_BARE_ONLY, "config", "--local", "--get-regexp", r"^remote\..*\.url$")
    return [line.partition(" ")[2] for line in query_git(Path(directory), *query).splitlines()]


def list_remote_names(directory: str) -> set[str]:
    """Return the names of all remotes of a work tree, and of the directories that it is a worktree or a clone of."""
    return {
        name
        for source in list_sources(directory)
        for remote in _read_remotes(source)
        for name in list_repository_names(source, remote)[:-1]
    }


def _match_recorded_name(paths: Sequence[str], recorded: Mapping[str, Sequence[str]]) -> str:
    for path in reversed(paths):
        if matches := [name for name, bound_names in recorded.items() if path in bound_names]:
            return min(matches, key=lambda name: recorded[name][-1] != path)  # the directory itself, before its clones
    return ""


def _name_directory(path: str) -> str:
    return os.path.basename(_normalize_directory(path)).removesuffix(".git")


def _hash(path: str) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:_DIRECTORY_HASH_CHARS]


def find_hosted_name(names: Iterable[str]) -> str:
    """Return the name that includes a host, and so is valid on other machines too, or an empty string."""
    return next((name for name in names if not name.startswith("/")), "")


def build_repository_facts(names: Iterable[str]) -> RunMetadata:
    """Return the facts that identify a repository in a submission. A local path is hashed so that it stays private."""
    names = tuple(names)
    hosted = find_hosted_name(names)
    return RunMetadata(origin=hosted, folder="" if hosted or not names else _hash(names[0]))


def build_host_facts(origin: str) -> RunMetadata:
    """Return the URLs of the server in a clone URL, or nothing for a local path or github.com, which is the default.

    An SSH URL implies HTTPS on the default port.
    """
    origin = origin.strip()
    host, path = _split_host_and_path(origin) if ":" in origin.partition("/")[0] else ("", "")
    scheme = origin.partition("://")[0].lower()
    if scheme in ("http", "https"):
        server = "/".join((f"{scheme}://{host.lower()}", *path.strip("/").split("/")[:-2]))
    else:
        server = f"https://{re.sub(r':[0-9]+$', '', host.lower())}"
    # SSH aliases such as `github-work` and `github.com-work` select a key for github.com.
    if not host or _GITHUB_ALIAS.fullmatch(server.partition("://")[2]):
        return RunMetadata()
    is_gitea = host.lower() in ("codeberg.org", "gitea.com")
    return RunMetadata(server_url=server, api_url=f"{server}/api/v1" if is_gitea else "").drop_empty()


def _is_valid_name(text: str) -> bool:
    return text.isprintable() and len(text) <= NAME_CHARS_MAX


def find_repository_names(directory: Path) -> tuple[str, ...]:
    """Return the names of the work tree that contains `directory`, or of the directory itself outside git."""
    top = query_git(directory, *EXPLICIT_BARE_ONLY, "rev-parse", "--show-toplevel")
    if not top or not os.path.exists(os.path.join(top, ".git")):
        return list_repository_names(str(directory), "")
    return list_repository_names(top, _read_origin(top))
