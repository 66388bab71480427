"""Describes the local files and the indexes from which pip would install a list of requirements.

The syntax is pip's requirements file format. A missing path or an invalid line is left for pip to report.
"""

import hashlib
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from coterie.system.input_files import decode_text
from coterie.system.pip_settings import EXTRA_INDEXES, INDEX, LINKS, NO_INDEX, TRUSTED_HOSTS, Settings

_COMMENT: Final = re.compile(r"(^|\s)#.*")
_VARIABLE: Final = re.compile(r"\$\{([A-Z0-9_]+)\}")
_OPTION: Final = re.compile(r"(--[\w-]+|-\w)=?(.*)")
_FILE_URL: Final = re.compile(r"(\w+\+)?file:(?://(?:localhost)?)?([^#]*)", re.IGNORECASE)
_PACKAGE_NAME: Final = re.compile(r"\w[\w.-]*")
_NAME_BEFORE_LOCATION: Final = re.compile(r"^[\w.-]+\s*(\[.*?\])?\s*@\s*")
_AFTER_LOCATION: Final = re.compile(r"(\[[^/]*\])?\s*(;.*|\s--.*)?$")
"""Extras, and then environment markers or options such as `--hash`."""
# pip accepts abbreviations of long options.
_INCLUDE_OPTIONS: Final = ("-r", "--requirem", "-c", "--cons")
_EDITABLE_OPTIONS: Final = ("-e", "--ed")
_SETTINGS: Final = {
    INDEX: ("-i", "--i"),
    EXTRA_INDEXES: ("--ex",),
    LINKS: ("-f", "--f"),
    NO_INDEX: ("--no-i",),
    TRUSTED_HOSTS: ("--t",),
}
_INDEX_OPTIONS: Final = (*_SETTINGS[INDEX], *_SETTINGS[EXTRA_INDEXES], *_SETTINGS[LINKS])


def describe_local_requirements(requirements: Sequence[str], tree: Path) -> Iterator[str]:
    """Yield lines that change with the local files. The working directory must be pip's, in the source `tree`."""
    return _describe_list("\n".join(requirements), Path(), set(), tree)


def _describe_list(text: str, directory: Path, included: set[str], tree: Path) -> Iterator[str]:
    """Other lists are relative to this one's `directory`, packages to the working directory, and indexes to either."""
    for line in _split_lines(text):
        if not line.startswith("-"):
            location = _AFTER_LOCATION.sub("", _NAME_BEFORE_LOCATION.sub("", line))
            # A bare name comes from an index, even if a directory has that name.
            if not _PACKAGE_NAME.fullmatch(location) or os.path.isfile(location):
                yield from _describe_files(to_path(location), set(), tree)
            continue
        for option, value in _split_options(line):
            if option.startswith(_INCLUDE_OPTIONS):
                yield from _describe_included(directory / to_path(value), included, tree)
            elif option.startswith(_EDITABLE_OPTIONS):
                # The environment refers to the checkout by its absolute path, which can differ between jobs.
                yield os.getcwd()
                yield from _describe_files(to_path(_AFTER_LOCATION.sub("", value)), set(), tree)
            elif option.startswith(_INDEX_OPTIONS):
                index = to_path(value)
                if os.path.exists(directory / index):
                    index = directory / index
                if index.suffix in (".html", ".htm"):  # a page of links to the files around it
                    index = index.parent
                yield from _describe_files(index, set(), tree)


def read_index_options(requirements: Sequence[str]) -> tuple[Settings, list[str]]:
    """Return the options that choose indexes, and the names of the packages, also those in included lists."""
    settings: Settings = {TRUSTED_HOSTS: []}
    names: list[str] = []
    pending, included = [("\n".join(requirements), Path())], set[str]()
    while pending:
        text, directory = pending.pop()
        for line in _split_lines(text):
            if not line.startswith("-"):
                names += (re.sub(r"[-_.]+", "-", name).lower() for name in re.findall(r"^\w[\w.-]*", line))
                continue
            for option, value in _split_options(line):
                path = directory / to_path(value)
                if (
                    option.startswith(_INCLUDE_OPTIONS)
                    and os.path.isfile(path)
                    and os.path.abspath(path) not in included
                ):
                    included.add(os.path.abspath(path))
                    pending.append((decode_text(path.read_bytes(), "replace"), path.parent))
                for name in (name for name, spellings in _SETTINGS.items() if option.startswith(spellings)):
                    settings.setdefault(name, []).append(str(path) if name == LINKS and os.path.exists(path) else value)
    return settings, names


def _describe_included(file: Path, included: set[str], tree: Path) -> Iterator[str]:
    if os.path.isfile(file) and os.path.abspath(file) not in included:
        included.add(os.path.abspath(file))
        text = decode_text(file.read_bytes(), "replace")
        yield text
        yield from _describe_list(text, file.parent, included, tree)


def _split_lines(text: str) -> Iterator[str]:
    uncommented = "\n".join(_COMMENT.sub("", line) for line in text.splitlines())
    for line in uncommented.replace("\\\n", "").splitlines():
        if line.strip():
            yield _VARIABLE.sub(lambda match: os.environ.get(match[1]) or match[0], line.strip())


def _split_options(line: str) -> Iterator[tuple[str, str]]:
    """Yield each option with its attached value, or else with the next word."""
    try:
        words = shlex.split(line)
    except ValueError:  # an unclosed quotation mark, which pip rejects too
        return
    for word, following in zip(words, [*words[1:], ""], strict=True):
        match = _OPTION.fullmatch(word)
        if match:
            yield match[1], match[2] or following


def to_path(location: str) -> Path:
    """A remote URL or a version specifier becomes a path that does not exist."""
    url = _FILE_URL.match(location)
    if not url:
        return Path(location)
    version_control, path = url.groups()
    if version_control:
        path = path.rsplit("@", 1)[0]  # a revision follows
    return Path(unquote(path))


def _describe_files(path: Path, visited: set[str], tree: Path) -> Iterator[str]:
    """Describe a file or a directory tree. Follow links, as a build does."""
    if not os.access(path, os.R_OK):
        return
    real_path = os.path.realpath(path)
    if path.is_dir() and real_path not in visited:
        visited.add(real_path)
        for name in sorted(set(os.listdir(path)) - {".git"}):  # .git differs between checkouts of the same files
            yield from (f"{name}/{line}" for line in _describe_files(path / name, visited, tree))
    elif path.is_file() and Path(real_path).is_relative_to(tree):
        with path.open("rb") as file:
            yield f"{hashlib.file_digest(file, 'sha256').hexdigest()} {os.access(path, os.X_OK)}"
    elif path.is_file():
        # A machine's directory of wheels can be too large to read in every job. Unlike a checkout, it keeps its times.
        status = path.stat()
        yield f"{status.st_size} {status.st_mtime_ns}"
