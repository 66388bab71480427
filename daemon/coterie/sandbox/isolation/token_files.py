"""Finds the files in toolchains and system settings that may contain tokens, so that the sandbox can hide them.

Commands such as `npm config set --global` and `conda config --system` write into the installation itself.
"""

import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from itertools import groupby
from typing import Final

from coterie.sandbox.isolation.conda_logins import CACHED_FILES_MAX, list_conda_files_with_logins
from coterie.sandbox.isolation.hidden_entries import find_hidden_entries
from coterie.sandbox.isolation.isolation import Confinement, IsolationSettings
from coterie.sandbox.isolation.runtime_paths import list_runtime_paths
from coterie.sandbox.isolation.toolchains import find_package_dir, find_toolchains, list_extra_dirs
from coterie.sandbox.processes.masking import PROGRAM_DIRS
from coterie.system.locations import get_user_homes

SETTINGS_BYTES_MAX: Final = 1024 * 1024
"""A larger file is hidden without being read."""
_INSTALLATIONS: Final = (
    *("*", "plugins/*", "versions/*", "versions/node/*", "node-versions/*/installation", "installs/*/*"),
    *("tools/image/node/*", "nodejs/*", "rubies/*", "candidates/*/*", "repo/*", "Homebrew/Library/Taps/*/*"),
)
"""Where version managers keep their installations and plugins, relative to their root."""
_ANYTHING: Final = re.compile(r"")
_URL_OR_LOGIN: Final = re.compile(
    r"//(?!(?:conda\.anaconda\.org|prefix\.dev)/conda-forge/?\s)|auth(?!or)|token|passw|secret|key|credential",
    re.IGNORECASE,
)
"""Any part of a URL can be a token. The exception is the default of Miniforge, which does not work without it."""
_LOGIN_IN_URL: Final = re.compile(r"://[^/\s]+@|://\S+/t/|extraheader", re.IGNORECASE)
_SECRET_VARIABLE: Final = re.compile(r"TOKEN(?!IZ)|SECRET|PASSW|CREDENTIAL|APIKEY|_(?:KEY|PASS|PAT|AUTH)\b|://[^/\s]+@")
"""Packages install activation scripts too, and need them. A user's additions are recognized by their names."""
_GIT_LOGIN: Final = re.compile(rf"{_LOGIN_IN_URL.pattern}|(?:passw\w*|token)\s*=", re.IGNORECASE)
_MAVEN_LOGIN: Final = re.compile(r"<(?:password|passphrase|httpHeaders)>|://[^/\s]+@")
_WRITTEN_LOGIN: Final = re.compile(
    r"""(?:://|(?:proxy|Proxy|PROXY)[ \t="':]+)[^/\s:@]*:[^/\s$][^/\s]*@"""
    r"""|(?:TOKEN|SECRET|PASSWORD|API_KEY|ACCESS_KEY)=["']?[^\s"'$`/~]{8}"""
    r"""|(?<![\w.-])(?:proxy[_-])?password[ \t]*=[ \t]*["']?[^\s"'$`%{<,]"""
)
"""A literal password or token in a file of any format. The scripts in /etc also name variables and paths."""
_COMMENTS: Final = {
    _MAVEN_LOGIN: re.compile(r"<!--.*?-->", re.DOTALL),
    _WRITTEN_LOGIN: re.compile(r"^[ \t]*(?:[#;]|//\s).*", re.MULTILINE),
}
"""What each pattern ignores, because the files that packages ship have examples of logins in comments."""
_FILES: Final = {
    **dict.fromkeys(("credentials", "credentials.toml", "credentials.json", "auth.json", ".netrc"), _ANYTHING),
    **dict.fromkeys((".pypirc", ".git-credentials", ".env", "vars", ".rbenv-vars"), _ANYTHING),
    **dict.fromkeys((".condarc", "condarc", ".mambarc", "condarc.d", "conda-meta/state"), _URL_OR_LOGIN),
    **dict.fromkeys((".npmrc", "etc/npmrc", "lib/node_modules/npm/npmrc", "etc/yarnrc"), _URL_OR_LOGIN),
    **dict.fromkeys(("bunfig.toml", ".bunfig.toml", "pip.conf", "etc/pip.conf", "uv.toml"), _URL_OR_LOGIN),
    **dict.fromkeys(("etc/gemrc", ".gemrc", "gradle.properties", "init.d"), _URL_OR_LOGIN),
    **dict.fromkeys(("go.env", "config.yaml", "user/db", "repo/repos-config"), _LOGIN_IN_URL),
    **dict.fromkeys(("pipx_metadata.json", "uv-receipt.toml", "hooks.json"), _LOGIN_IN_URL),
    **dict.fromkeys(("etc/conda/activate.d", "etc/conda/deactivate.d", "etc/conda/env_vars.d"), _SECRET_VARIABLE),
    **dict.fromkeys(("bin/activate", "bin/activate.fish", "bin/preactivate", "bin/postactivate"), _SECRET_VARIABLE),
    "etc/homebrew/brew.env": _SECRET_VARIABLE,
    "etc/gitconfig": _GIT_LOGIN,
    "conf/settings.xml": _MAVEN_LOGIN,
}
"""Paths in an installation, each with the content that makes it a token file. For a directory, its files count."""
_ONLY_AS_FILES: Final = (".env", "vars")
"""Directories with these names hold code, such as a virtual environment."""
_SYSTEM_FILES: Final = {
    **_FILES,
    **dict.fromkeys(("etc/conda", "etc/conda/condarc.d", "etc/xdg/pip/pip.conf", "etc/uv/uv.toml"), _URL_OR_LOGIN),
    **dict.fromkeys(("etc/apt/sources.list", "etc/apt/sources.list.d", "etc/apt/apt.conf.d"), _LOGIN_IN_URL),
    **dict.fromkeys(("etc/apt/auth.conf", "etc/apt/auth.conf.d"), _ANYTHING),
    **dict.fromkeys(("etc/environment", "etc/profile.d"), _SECRET_VARIABLE),
    "etc/maven/settings.xml": _MAVEN_LOGIN,
}
_PATHS_BY_ENTRY: Final = {
    entry: frozenset(paths)
    for entry, paths in groupby(
        sorted(_SYSTEM_FILES, key=lambda path: path.split("/")), lambda path: path.split("/")[0]
    )
}
"""Those paths by their first component. Most of the directories that are searched before a job have none of them."""
_SYSTEM_PREFIXES: Final = frozenset({"/", "/usr", "/usr/local"})
_PROGRAM_LINK_DIRS: Final = frozenset({"alternatives", "profiles"})
"""The links in these directories of /etc lead to whole installations, on Debian and on NixOS."""
_GIT_FILES: Final = {"config": _GIT_LOGIN, "config.worktree": _GIT_LOGIN, "FETCH_HEAD": _LOGIN_IN_URL}
_GIT_CONTENT_DIRS: Final = ("objects", "refs", "hooks", "lfs")


def find_token_files(settings: IsolationSettings, confinement: Confinement, search_path: str) -> tuple[str, ...]:
    """Return the token files of version managers, tool caches and the installations on the search path.

    Trusted jobs keep those of the system's own tools, and those that the owner has listed by name. Conda has too
    many records for that, so listing their directory is enough.
    """
    found = {file for path in _find_installations(settings, search_path) for file in _list_token_files(path, _FILES)}
    found.update(find_hidden_entries(search_path, confinement))
    if confinement.is_strict:
        # The job sees the skeleton's copies of the system's settings, which can be older than the machine's.
        for top in {"", confinement.skeleton_dir}:
            for prefix in _SYSTEM_PREFIXES:
                known = _list_token_files(top + prefix, _SYSTEM_FILES)
                others = _list_settings_with_logins(os.path.join(top + prefix, "etc"), confinement.shown)
                found.update(file.removeprefix(top) for file in (*known, *others))
    listed = set[str]() if confinement.is_strict else set(map(os.path.realpath, settings.shown))
    listed_records = tuple(f"{path}/" for path in listed if os.path.basename(path) in ("conda-meta", "pkgs"))
    return tuple(
        sorted(file for file in set(map(os.path.realpath, found)) - listed if not file.startswith(listed_records))
    )


def _find_installations(settings: IsolationSettings, search_path: str) -> set[str]:
    homes, entries = get_user_homes(), {os.path.normpath(path) for path in search_path.split(":") if path[:1] == "/"}
    entries |= set(map(os.path.realpath, entries))
    installations = {*map(os.path.dirname, entries), *list_runtime_paths()}
    installations |= {entry for entry in entries if not entry.endswith(("/bin", "/sbin"))}
    toolchains = list(find_toolchains(homes))
    roots = {root for _, root in toolchains}
    roots |= {package for entry in entries if (package := find_package_dir(f"{entry}/")) != f"{entry}/"}
    # A conda environment on the search path leads to the installation that manages it.
    roots |= {base for base, separator, _ in (entry.rpartition("/envs/") for entry in entries) if base and separator}

    extra_dirs = (path for toolchain, _ in toolchains for path in list_extra_dirs(toolchain, homes))
    installations.update(roots, _expand(extra_dirs, "*"), _expand(map(str, settings.tool_caches), "*/*/*"))
    installations.update(*(_expand(roots - set(homes), pattern) for pattern in _INSTALLATIONS))
    installations.update(_expand(installations, "envs/*"))
    return installations - _SYSTEM_PREFIXES


def _expand(directories: Iterable[str], pattern: str) -> list[str]:
    """Return the paths that match a pattern of names and asterisks. `glob` takes twice as long, before every job."""
    paths = list(directories)
    for part in pattern.split("/"):
        paths = [
            f"{path}/{name}"
            for path in paths
            for name in (_list_names(path) if part == "*" else (part,))
            if not name.startswith(".")
        ]
    return paths


def _list_names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        return []


def _list_token_files(installation: str, patterns: Mapping[str, re.Pattern[str]]) -> Iterator[str]:
    """Yield the token files of one installation."""
    if not (names := set(_list_names(installation))):
        return
    if not names.isdisjoint(("conda-meta", "pkgs")):
        yield from list_conda_files_with_logins(installation)
    if ".git" in names:
        yield from _list_git_files_with_logins(f"{installation}/.git")
    for entry_name in names & _PATHS_BY_ENTRY.keys():
        for name in _PATHS_BY_ENTRY[entry_name] & patterns.keys():
            path = f"{installation}/{name}"
            is_searched = name not in _ONLY_AS_FILES and os.path.isdir(path)
            files = [f"{path}/{entry}" for entry in _list_names(path)] if is_searched else [path]
            yield from (file for file in files if _contains(file, patterns[name]))


def _list_settings_with_logins(directory: str, shown: Iterable[str]) -> Iterator[str]:
    """Yield the files with a login anywhere in a directory of settings, or behind those of its links that a job sees.

    Large files are databases, and are skipped.
    """
    visible = tuple(f"{path}/" for path in (*PROGRAM_DIRS, *shown))
    pending, seen = [os.path.realpath(directory)], set[str]()
    while pending:
        if (path := pending.pop()) in seen:
            continue
        seen.add(path)
        with suppress(OSError):  # a job cannot read it either
            status = os.lstat(path)
            if stat.S_ISLNK(status.st_mode):
                is_followed = _PROGRAM_LINK_DIRS.isdisjoint(path.split("/"))
                if is_followed and f"{(target := os.path.realpath(path))}/".startswith(visible):
                    pending.append(target)
            elif stat.S_ISDIR(status.st_mode):
                pending += (f"{path}/{name}" for name in os.listdir(path))
            elif status.st_size <= SETTINGS_BYTES_MAX and _contains(path, _WRITTEN_LOGIN):
                yield path


def _list_git_files_with_logins(git_dir: str) -> Iterator[str]:
    """Yield the settings, reflogs and fetch records with a login, including those of submodules and work trees."""
    for directory, subdirectories, names in os.walk(git_dir):
        is_log = "logs" in directory.removeprefix(git_dir).split("/")
        if not is_log:
            subdirectories[:] = (name for name in subdirectories if name not in _GIT_CONTENT_DIRS)
        for name in names:
            pattern, file = _LOGIN_IN_URL if is_log else _GIT_FILES.get(name), f"{directory}/{name}"
            if pattern and _contains(file, pattern):
                yield file


def _contains(file: str, pattern: re.Pattern[str]) -> bool:
    try:
        status = os.stat(file)
        version = status.st_ino, status.st_size, status.st_ctime_ns
        return stat.S_ISREG(status.st_mode) and _search(file, pattern, *version)
    except OSError:
        return False  # a job cannot read it either


@lru_cache(maxsize=CACHED_FILES_MAX)
def _search(file: str, pattern: re.Pattern[str], *_version: int) -> bool:
    """Search one version of a file. Version managers have hundreds of reflogs, and are searched before every job."""
    with open(file, "rb") as stream:
        content = stream.read(SETTINGS_BYTES_MAX + 1)
    text = content.replace(b"\0", b"").decode("latin-1") + "\n"  # UTF-16 pads ASCII with NUL bytes
    if comment := _COMMENTS.get(pattern):
        text = comment.sub("", text)
    return len(content) > SETTINGS_BYTES_MAX or pattern.search(text) is not None
