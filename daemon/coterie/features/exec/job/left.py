"""Keeps the files that a try has left, and says which options would bring them back."""

import glob
import os
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from coterie.features.exec.invocation import Invocation
from coterie.source.relative_paths import is_in_git, is_placeholder
from coterie.tries.left_files import Left, LeftFile, format_names, suggest_patterns
from coterie.tries.set_up import SetUp
from coterie.tries.tree import iter_ancestry

if TYPE_CHECKING:
    from coterie.formats.file_archive import Scan

OPTIONS_MAX: Final = 3
INCLUSIONS_MAX: Final = 8
_NESTING_PROGRAMS: Final = ("cp", "mv")
"""If their destination is a directory that exists, they put their source inside it."""


class LeftReport(NamedTuple):
    error: str = ""
    advice: str = ""
    notice: str = ""
    """Takes the place of the error if the files fail nothing."""


def keep(
    left: Left, scan: "Scan", invocation: Invocation, set_up: SetUp, *, is_list: bool, input_name: str = ""
) -> LeftReport:
    """Add the files to `scan`. `input_name` is that of the item's file in the tree."""
    for file in left.files:
        scan.add_left(file.name, file.path)
    if not left.files:
        return LeftReport()
    if not left.failing:
        return LeftReport(
            notice=f"kept, but not delivered: {format_names(left.files)}; use `coterie output --left DIR`"
        )
    remedies = _list_remedies(left.failing, invocation, set_up, input_name, is_list=is_list)
    advice = f"to get them, {', or '.join(remedies)}; " if remedies else ""
    patterns = suggest_patterns(left.failing)
    discard = " ".join(f"--discard {pattern}" for pattern in patterns[:OPTIONS_MAX])
    advice += f"if you do not need them, add {discard}{' and so on' * (len(patterns) > OPTIONS_MAX)}"
    return LeftReport(f"the command changed files that do not come back: {format_names(left.failing)}", advice)


def _list_remedies(
    files: list[LeftFile], invocation: Invocation, set_up: SetUp, input_name: str, *, is_list: bool
) -> list[str]:
    if any(file.is_outside for file in files):
        return ["write them to a directory in the project, and name that with --output"]
    remedies: list[str] = []
    directories = dict.fromkeys(file.shown.partition("/")[0] for file in files)
    are_plain = all(_is_in_directory(file, set_up) for file in files)
    fits = (_may_be_output(name, invocation, set_up, is_list=is_list) for name in directories)
    hides_input = any(input_name.startswith(f"{Path(invocation.directory, name)}/") for name in directories)
    if are_plain and len(directories) <= OPTIONS_MAX and all(fits) and not hides_input:
        remedies.append("add " + _format_options("output", directories))
    if invocation.may_apply or invocation.is_applied:
        ignored = [file for file in files if file.is_ignored or invocation.is_applied]
        if invocation.may_apply and not all(os.path.lexists(file.path) for file in files):
            ignored = []  # a change with a deletion has the ignored files too
        patterns = _suggest_inclusions(ignored, invocation, set_up, is_list=is_list)
        options = "--apply " * invocation.may_apply + _format_options("include", patterns)
        if len(patterns) <= INCLUSIONS_MAX and not any(is_in_git(Path(file.name)) for file in files):
            remedies.append(f"add {options.strip()}")
    return remedies or ["write them to a subdirectory, and name that with --output"]


def _is_in_directory(file: LeftFile, set_up: SetUp) -> bool:
    """Return whether `--output` could bring it back. That option leaves the mode of its own directory as it is."""
    is_new_directory = file.path.is_dir() and file.name not in set_up.travelled
    return ("/" in file.shown or is_new_directory) and not file.path.is_symlink()


def _format_options(option: str, values: Iterable[str]) -> str:
    return " ".join(f"--{option} {shlex.quote(value)}" for value in values)


def _may_be_output(directory: str, invocation: Invocation, set_up: SetUp, *, is_list: bool) -> bool:
    """An output directory exists before the command starts, and that of an item is empty, so it cannot append."""
    if directory == "..":
        return False
    name = str(Path(invocation.directory, directory))
    command = " ".join(invocation.arguments)
    is_nesting = os.path.basename(invocation.arguments[0]) in _NESTING_PROGRAMS
    if name not in set_up.travelled and (is_nesting or f"mkdir {directory}" in command):
        return False
    if not is_list:
        return True
    hidden = (other for other in set_up.travelled if other.startswith(f"{name}/"))
    return ">>" not in command and all(map(is_placeholder, hidden))


def _suggest_inclusions(files: list[LeftFile], invocation: Invocation, set_up: SetUp, *, is_list: bool) -> list[str]:
    """`--include` also sends what it matches, so use a wildcard only for many files, or for those of other items."""
    patterns: dict[str, None] = {}
    for file in files:
        top = next((name for name in iter_ancestry(file.name) if name not in set_up.travelled), file.name)
        path = Path(glob.escape(os.path.relpath(f"/{top}", f"/{invocation.directory}")))
        if top == file.name and path.suffix and (is_list or len(files) > OPTIONS_MAX):
            path = path.with_stem("*")
        patterns[str(path)] = None
    return list(patterns)
