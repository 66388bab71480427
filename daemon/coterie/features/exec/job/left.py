"""Keeps the files that a try has left, and says which options would bring them back."""

import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from coterie.features.exec.invocation import Invocation
from coterie.tries.left_files import Left, LeftFile, format_names, suggest_patterns
from coterie.tries.set_up import SetUp

if TYPE_CHECKING:
    from coterie.formats.file_archive import Scan

OPTIONS_MAX: Final = 3


class LeftReport(NamedTuple):
    error: str = ""
    advice: str = ""
    notice: str = ""
    """Takes the place of the error if the files fail nothing."""


def keep(left: Left, scan: "Scan", invocation: Invocation, set_up: SetUp, *, is_list: bool) -> LeftReport:
    """Add the files to `scan`."""
    for file in left.files:
        scan.add_left(file.name, file.path)
    if not left.files:
        return LeftReport()
    if not left.failing:
        return LeftReport(
            notice=f"kept, but not delivered: {format_names(left.files)}; use `coterie output --left DIR`"
        )
    remedies = _list_remedies(left.failing, invocation, set_up, is_list=is_list)
    advice = f"to get them, {', or '.join(remedies)}; " if remedies else ""
    patterns = suggest_patterns(left.failing)
    discard = " ".join(f"--discard {pattern}" for pattern in patterns[:OPTIONS_MAX])
    advice += f"if you do not need them, add {discard}{' and so on' * (len(patterns) > OPTIONS_MAX)}"
    return LeftReport(f"the command changed files that do not come back: {format_names(left.failing)}", advice)


def _list_remedies(files: list[LeftFile], invocation: Invocation, set_up: SetUp, *, is_list: bool) -> list[str]:
    if any(file.is_outside for file in files):
        return ["write them to a directory in the project, and name that with --output"]
    remedies: list[str] = []
    directories = dict.fromkeys(file.shown.partition("/")[0] for file in files)
    is_below = ".." not in directories and all("/" in file.shown or file.path.is_dir() for file in files)
    prefixes = tuple(str(Path(invocation.directory, name)) + "/" for name in directories)
    would_hide = is_list and any(name.startswith(prefixes) for name in set_up.travelled)
    if is_below and not would_hide and len(directories) <= OPTIONS_MAX:
        remedies.append("add " + " ".join(f"--output {shlex.quote(name)}" for name in directories))
    if invocation.may_apply and not any(file.is_ignored for file in files):
        remedies.append("add --apply")
    return remedies or ["write them to a subdirectory, and name that with --output"]
