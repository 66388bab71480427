"""Says before a submission which of the files that a command names will not be there, and how to send them."""

import os
import shlex
import shutil
from pathlib import Path
from typing import Final

from coterie.cli.render.output import print_message
from coterie.features.exec.options import Options, is_within
from coterie.features.exec.send.tree import LocalTree
from coterie.source.value_files import DEFAULT_VALUE_FILES

_SYSTEM_DIRS: Final = ("/bin", "/dev", "/etc", "/lib", "/lib64", "/nix", "/opt", "/proc", "/sbin", "/sys", "/usr")
"""Each machine has its own files there."""


def warn_about_missing_files(options: Options, tree: LocalTree) -> None:
    """The tree must be packed."""
    program = options.arguments[0]
    if "/" not in program and options.requirements is None and (venv := _find_venv(shutil.which(program))):
        print_message(
            f"warning: {program} comes from a virtual environment, which does not travel; "
            f"for its packages, add --requirements {venv}"
        )
    paths = [program] * ("/" in program)
    for argument in options.arguments[1:]:
        paths += argument, argument.partition("=")[2]
    for path in dict.fromkeys(filter(os.path.exists, paths)):
        if problem := _explain(path, options, tree):
            print_message(f"warning: {problem}")


def _explain(path: str, options: Options, tree: LocalTree) -> str:
    """Return an empty string if the job will have the file, or may have one of its own."""
    if tree.is_private_or_output(path) or _may_be_made(path, options):
        return ""
    if tree.contains(path) and _is_packed(tree.to_name(path), tree):
        if os.path.isabs(path):
            return f"the project has another path in the job, so write {path} as {shlex.quote(os.path.relpath(path))}"
        return ""
    if venv := _find_venv(path):
        option = "" if options.requirements else f"add --requirements {venv}, and "
        return f"{path} is in a virtual environment, which does not travel; {option}write only {Path(path).name}"
    if not tree.contains(path):
        if os.path.isfile(path) and not is_within(os.path.abspath(path), _SYSTEM_DIRS):
            return f"{path} is outside the project, and does not travel; copy it in, or name it with --each-file"
        return ""
    if Path(path).name in DEFAULT_VALUE_FILES or Path(path) in options.secret_file:
        return f"{path} does not travel; for its variables, add --secret-file {shlex.quote(path)}"
    return f"{path} is not in the source tree, so it does not travel; add --include {shlex.quote(path)}"


def _is_packed(name: str, tree: LocalTree) -> bool:
    return name == "." or name in tree.packed or any(other.startswith(f"{name}/") for other in tree.packed)


def _may_be_made(path: str, options: Options) -> bool:
    """The set-up can create what it mentions, and a directory can be a place for results or for the items' files."""
    if os.path.isdir(path) and (options.each_file or not os.listdir(path)):
        return True
    return not os.path.isabs(path) and any(top in (options.setup or "") for top in Path(path).parts[:1])


def _find_venv(program: str | None) -> str:
    """Return the virtual environment that has a program, as the user would type it."""
    if program is None:
        return ""
    directory = Path(os.path.abspath(program)).parent.parent
    if not (directory / "pyvenv.cfg").is_file():
        return ""
    return shlex.quote(os.path.relpath(directory) if directory.is_relative_to(Path.cwd()) else str(directory))
