"""Refuses a command or a map that names a file which exists here, but which its jobs would not find."""

import glob
import os
import shlex
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import accumulate, islice
from pathlib import Path
from typing import Final

from coterie.source.mentions import Mention
from coterie.source.relative_paths import is_within, list_parents
from coterie.source.selection import Selection
from coterie.source.value_files import EXCLUSION_REASON
from coterie.source.walker import walk
from coterie_protocols.errors import UserError, format_truncated_list

MATCHES_MAX: Final = 100_000
"""Of one pattern. Later matches are not checked."""
PATH_CHARS_MAX: Final = 512
"""A longer text is data."""
PATHS_SHOWN_MAX: Final = 5
_SYSTEM_DIRS: Final = (
    *("/bin", "/dev", "/etc", "/lib", "/lib64", "/nix", "/opt", "/proc", "/run", "/sbin", "/snap", "/sys", "/usr"),
    *("/var/cache", "/var/lib", "/var/log", "/var/run"),
)
"""Each machine has its own files there."""
_PROCESS_DIRS: Final = ("/dev/stdin", "/dev/stdout", "/dev/stderr", "/dev/fd", "/proc")
"""Their links lead to the files of whichever process follows them."""
_GENERATED_DIRS: Final = frozenset({"node_modules", "__pycache__"})


def format_flags(option: str, paths: Sequence[str]) -> str:
    return " ".join(f"--{option} {shlex.quote(path)}" for path in paths)


class MissingFiles:
    """The `selection` must be packed. Its excluded and omitted files, and the `covered` paths, are never missing.

    `inputs` are the names of files that only their own items get. `format_option` spells `include` or `exclude`.
    """

    def __init__(
        self,
        selection: Selection,
        *,
        covered: Iterable[str] = (),
        inputs: Collection[str] = (),
        has_volumes: bool = False,
        format_option: Callable[[str, Sequence[str]], str] = format_flags,
    ) -> None:
        self._selection = selection
        self._root = selection.root
        self._covered = [os.path.relpath(path, self._root) for path in covered]
        self._inputs = inputs
        self._has_volumes = has_volumes
        self._format_option = format_option

    @cached_property
    def _directories(self) -> set[str]:
        return {".", *list_parents(self._selection.packed)}

    @cached_property
    def _filled_directories(self) -> set[str]:
        """Those that have more in the job than a placeholder such as `.gitkeep`."""
        names = (*self._selection.packed, *self._inputs)
        return {".", *list_parents(name for name in names if not os.path.basename(name).startswith("."))}

    def refuse(self, mentions: Iterable[Mention]) -> None:
        """Raise UserError or OSError. One error has the remedy for all files of the project that would be missing."""
        missing: dict[str, Mention] = {}
        for mention in dict.fromkeys(mentions):
            if "\0" in mention.text or len(mention.text) > PATH_CHARS_MAX:
                continue
            if is_within(mention.text, _PROCESS_DIRS):
                continue
            if mention.text.startswith("/"):
                self._refuse_project_path(mention)
            for path in _match(mention):
                name = os.path.relpath(path, self._root)
                if is_within(name, [".."]):
                    self._refuse_outside(path, name, mention)
                elif self._is_missing(name) or self._is_missing_output(name, mention):
                    missing.setdefault(name, mention)
        if missing:
            raise self._explain(missing)

    def _refuse_project_path(self, mention: Mention) -> None:
        """The path need not exist, and can reach the project through a link, as `$PWD` can."""
        path = os.path.normpath(mention.text)
        for prefix in accumulate(path.split("/"), "{}/{}".format):
            if prefix and not os.path.exists(prefix):
                return
            if prefix and is_within(os.path.realpath(prefix), [str(self._root)]):
                name = os.path.relpath(os.path.realpath(prefix) + path.removeprefix(prefix), self._root)
                if self._selection.is_excluded(name) or self._is_generated(name):
                    return
                raise UserError(
                    f"{_describe(mention)} names {mention.text}, but the project has another path in the job",
                    f"write it as {shlex.quote(self._selection.to_item(name))}",
                )

    def _refuse_outside(self, path: str, name: str, mention: Mention) -> None:
        """Each machine may have its own programs and volumes, and a directory such as `/tmp` is only a place."""
        absolute = os.path.abspath(path)
        if is_within(absolute, _SYSTEM_DIRS) or self._is_exempt(name) or (self._has_volumes and os.path.isabs(path)):
            return
        if os.path.isfile(path):
            is_input = not (os.path.isabs(path) and os.access(path, os.X_OK))
        else:
            is_place = absolute.count("/") == 1 or self._root.is_relative_to(absolute)
            is_input = not is_place and any(not is_directory for _, is_directory in walk(Path(path)))
        if is_input:
            exclusion = self._format_option("exclude", [mention.text if mention.is_pattern else glob.escape(path)])
            raise UserError(
                f"{_describe(mention)} names {path}, which is outside the project and does not travel",
                f"copy it into the project; if it is not needed, or the machines have their own, add {exclusion}",
            )

    def _is_missing(self, name: str) -> bool:
        path = f"{self._root}/{name}"
        if name in self._selection.unbranched:
            return True
        if name in self._filled_directories if os.path.isdir(path) else self._is_in_tree(name):
            return False
        if self._is_exempt(name):
            return False
        for prefix in accumulate(name.split("/"), "{}/{}".format):
            if prefix in self._selection.packed:  # a link, which leads to the same name in the job
                target = os.path.join(os.path.dirname(prefix), os.readlink(self._root / prefix))
                return self._is_missing(os.path.normpath(target + name.removeprefix(prefix)))
        if not os.path.isdir(path):
            return os.path.isfile(path)
        return any(not self._is_in_tree(file) and not self._is_exempt(file) for file in self._walk(name))

    def _is_missing_output(self, name: str, mention: Mention) -> bool:
        """A command can read the log to which `>>` appends. It then names that file, and no wildcard matches it."""
        selection = self._selection
        if not selection.is_own_output(name) or name in selection.packed or self._is_left_out(name):
            return False
        return os.path.basename(mention.text) == os.path.basename(name) and os.path.getsize(self._root / name) > 0

    def _is_in_tree(self, name: str) -> bool:
        selection = self._selection
        return name in selection.packed and (name in selection.followed or not os.path.islink(f"{self._root}/{name}"))

    def _walk(self, name: str) -> Iterator[str]:
        """A directory that travels with only hidden files, such as `.github`, lacks nothing unless it has others."""
        for file, _ in walk(self._root, name):
            is_shown = not os.path.basename(file).startswith(".") or name not in self._directories
            if is_shown and not os.path.isdir(f"{self._root}/{file}"):
                yield file

    def _is_exempt(self, name: str) -> bool:
        return self._is_left_out(name) or self._selection.is_own_output(name)

    def _is_left_out(self, name: str) -> bool:
        selection = self._selection
        if selection.is_excluded(name) or is_within(name, self._covered):
            return True
        return selection.is_private_or_output(f"{self._root}/{name}") or self._is_generated(name)

    def _is_generated(self, name: str) -> bool:
        """A machine installs its own packages."""
        parts = name.split("/")
        markers = (f"{self._root}/{prefix}/pyvenv.cfg" for prefix in accumulate(parts, "{}/{}".format))
        return not _GENERATED_DIRS.isdisjoint(parts) or any(map(os.path.isfile, markers))

    def _explain(self, missing: dict[str, Mention]) -> UserError:
        """Report credentials first, because including their directory is no remedy for them."""
        selection = self._selection
        credentials = self._find_credentials(missing)
        untracked = _select_containing(missing, selection.unbranched)
        names = _select_containing(missing, credentials) or untracked or list(missing)
        secrets = [name for name, reason in credentials.items() if reason == EXCLUSION_REASON]
        patterns = [selection.to_item(name) for name in secrets or list(credentials) or self._summarize(names)]
        # Without a slash, a pattern of `exclude` would also match in other directories.
        exact = [glob.escape(path) if os.path.lexists(path) else path for path in patterns]
        exclusion = self._format_option("exclude", [path if "/" in path else f"./{path}" for path in exact])
        remedy = f"add {self._format_option('secret-file' if secrets else 'include', patterns)}"
        if credentials:
            reason = "files of secrets and credentials do not travel"
            if os.path.islink(self._root / names[0]):
                reason = f"that leads to {selection.to_item(selection.resolve(names[0]))}, and {reason}"
        elif untracked:
            reason = "with --branch, untracked files do not travel"
            remedy = f"run `git add {shlex.join(patterns)}`; to keep that out of the branches, {remedy}"
        elif selection.is_own_output(names[0]):
            reason = "the command's own output does not travel"
        elif names[0] in self._inputs:
            reason = "an item gets only its own input file"
        else:
            reason = "ignored files, and links that leave the project, do not travel"
        has_inputs = any(name in self._inputs for name in names)  # excluding those would skip their items
        alternative = "take it out of the command or the script" if has_inputs else f"add {exclusion}"
        paths = map(selection.to_item, names)
        return UserError(
            f"{_describe(missing[names[0]])} names {format_truncated_list(paths)}, but {reason}",
            f"{remedy}; if that is not needed, {alternative}",
        )

    def _find_credentials(self, missing: Collection[str]) -> dict[str, str]:
        """Return those of the `missing` files, and the withheld ones in the `missing` directories, with the reasons."""
        selection = self._selection
        files = [name for name in missing if os.path.isfile(f"{self._root}/{name}")]
        directories = set(missing).difference(files)
        withheld = {name: reason for name, reason in selection.withheld.items() if is_within(name, directories)}
        return selection.find_credentials(files, follows_links=True) | withheld

    def _summarize(self, names: Sequence[str]) -> list[str]:
        """Replace the names by a directory that stays behind as a whole, or else by patterns, if they are many."""
        groups: defaultdict[str, list[str]] = defaultdict(list)
        for name in names:
            prefixes = accumulate(name.split("/"), "{}/{}".format)
            groups[next((prefix for prefix in prefixes if prefix not in self._directories), name)].append(name)
        summary: list[str] = []
        for group in groups.values():
            common = os.path.commonpath(group)
            is_most = len(group) > 1 and len(group) >= min(PATHS_SHOWN_MAX, len(os.listdir(self._root / common)))
            summary += [common] if is_most else group
        if len(summary) <= PATHS_SHOWN_MAX:
            return summary
        return list(dict.fromkeys(map(self._generalize, summary)))

    def _generalize(self, name: str) -> str:
        path = Path(name)
        if not path.suffix or path.name.startswith(".") or os.path.isdir(self._root / name):
            return name
        return str(Path(glob.escape(str(path.parent)), f"*{glob.escape(path.suffix)}"))


def _select_containing(names: Iterable[str], files: Collection[str]) -> list[str]:
    parents = list_parents(files)
    return [name for name in names if name in files or name in parents]


def _match(mention: Mention) -> Iterator[str]:
    """A word without a slash names no directory: `build` is more often a target of `make`.

    A script can also mean a path next to itself. A pattern is not matched recursively outside the current directory.
    """
    text = mention.text
    for directory in dict.fromkeys(("", os.path.dirname(mention.script))):
        path = os.path.join(directory, text)
        paths = [path] if text and os.path.exists(path) else []
        if mention.is_pattern and not paths and not is_within(text, _SYSTEM_DIRS):
            pattern = os.path.join(glob.escape(directory), text)
            paths = list(islice(glob.iglob(pattern, recursive=not text.startswith(("/", ".."))), MATCHES_MAX))
        yield from sorted(path for path in paths if "/" in text or os.path.isfile(path))
        if paths:
            return


def _describe(mention: Mention) -> str:
    return mention.script or "the command"
