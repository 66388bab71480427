"""The names by which secrets and variables are bound to a repository: `github.com/acme/app`, or a folder's path."""

import hashlib
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from coterie.source.git.git_command import ask_git
from coterie_protocols.workflow.known_contexts import FOLDER, ORIGIN
from coterie_protocols.workflow.value_names import BadValue

NAME_CHARS_MAX: Final = 4096
_FOLDER_CHARS: Final = 16
_USUAL_PORTS: Final = {"https": 443, "http": 80, "ssh": 22, "git+ssh": 22, "git": 9418}
_WITH_USER: Final = re.compile(r"[^@/]*@(\[[^]/]+\]|[^:/]+):(.+)")
_WITH_HOST: Final = re.compile(r"((?:\[[^]/]+\]|[^:/]+)(?::\d+(?=/))?)[:/](.+)")
_HINT: Final = "give its host as well, as in github.com/acme/app; or the path of the watched folder"
_EXPLICIT: Final = ("-c", "safe.bareRepository=explicit")
"""A commit can hold what looks like a bare repository, with an origin of its author's choice. Before 2.38 git does not
know the setting; but no commit can hold a `.git`."""


def repository_name(text: str) -> str:
    """Gives all usual spellings of a clone URL, or of the absolute path of a folder, one name. Raises BadValue."""
    text = text.strip()
    if not _is_name(text):
        raise BadValue(f"{text[:80]!r} is no name for a repository", "use fewer, printable characters")
    if text.startswith("file://"):
        text = unquote(urlsplit(text).path)
    if text.startswith("/"):
        return _folder(text)
    host, path = _parts(text)
    path = "/".join(part for part in path.lower().split("/") if part not in ("", ".")).removesuffix(".git")
    has_host = ":" in text or "." in host or host.lower() == "localhost" or "/" in path  # acme/app has none
    if not host or not path or not has_host:
        raise BadValue(f"{_without_password(text)[:80]!r} does not say which repository it is", _HINT)
    return f"{host.lower()}/{path}"


def _parts(text: str) -> tuple[str, str]:
    """Host and path. A port that is not the usual one belongs to the host: another server may answer there."""
    if "://" in text:
        try:
            url = urlsplit(text)
            port = url.port
        except ValueError:
            return "", ""
        host = f"[{url.hostname}]" if ":" in (url.hostname or "") else url.hostname or ""
        return host if port in (None, _USUAL_PORTS.get(url.scheme)) else f"{host}:{port}", unquote(url.path)
    found = _WITH_USER.fullmatch(text) or _WITH_HOST.fullmatch(text)
    return (found[1], found[2]) if found else ("", "")


def _folder(path: str) -> str:
    """A folder by its real path; a work tree and its `.git` are the same."""
    real = os.path.realpath(path)
    if not os.path.exists(real) and os.path.isdir(f"{real}.git"):
        real = f"{real}.git"  # git clones it by either name
    return real.removesuffix("/.git")


def _without_password(text: str) -> str:
    return re.sub(r"//[^/]*@", "//", text)


def names_of(folder: str, origin: str) -> tuple[str, ...]:
    """The names to which values for the repository in `folder` may be bound, the narrowest last.

    `origin` is the URL or path of its remote; one that names no repository does not count.
    """
    own = _folder(folder)
    is_path = ":" not in origin.partition("/")[0]
    try:
        remote = repository_name(os.path.join(own, origin) if is_path else origin)
    except BadValue:
        remote = own
    return tuple(name for name in dict.fromkeys((remote, own)) if _is_name(name))


def hosted_name(names: Iterable[str]) -> str:
    """The name of a repository that has a host, by which other machines know it too; empty without one."""
    return next((name for name in names if not name.startswith("/")), "")


def repository_facts(names: Iterable[str]) -> dict[str, str]:
    """Lists what a submission tells of the repository with these names: others need not know where it lies here."""
    names = tuple(names)
    hosted = hosted_name(names)
    folder = "" if hosted or not names else hashlib.sha256(os.fsencode(names[0])).hexdigest()[:_FOLDER_CHARS]
    return {ORIGIN: hosted, FOLDER: folder}


def _is_name(text: str) -> bool:
    return text.isprintable() and len(text) <= NAME_CHARS_MAX


def names_around(folder: Path) -> tuple[str, ...]:
    """The names of the work tree that holds `folder`, or without one of the folder itself."""
    top = ask_git(folder, *_EXPLICIT, "rev-parse", "--show-toplevel")
    if not top or not os.path.exists(os.path.join(top, ".git")):
        return names_of(str(folder), "")
    return names_of(top, ask_git(Path(top), *_EXPLICIT, "config", "--local", "--get", "remote.origin.url"))
