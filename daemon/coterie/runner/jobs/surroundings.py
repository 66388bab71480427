"""Makes what steps find around them like GitHub's machines: search path, language, time zone, package managers, `sudo`.

Source: github.com/actions/runner-images, images/ubuntu.
"""

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.runner.inside import as_root
from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.isolation.toolchains import (
    found_toolchains,
    toolchain_variables,
    user_homes,
    with_programs,
    without_environment,
    without_links,
)
from coterie.sandbox.workspace import Workspace

_PROGRAMS_OF_HOME: Final = (".local/bin", ".cargo/bin", ".config/composer/vendor/bin", ".dotnet/tools")
"""The folders where installers put programs for one user, below the HOME of the job: later steps find them."""
_OF_ROOT: Final = ("/usr/local/sbin", "/usr/sbin", "/sbin")
"""Programs of the system, which `sudo` finds: an ordinary user's search path may lack them."""
_LANGUAGE: Final = ("LANG", "LC_ALL", "LC_CTYPE")
_NPM_SETTINGS: Final = tuple(map(Path, ("/usr/etc/npmrc", "/usr/local/etc/npmrc", "/etc/npmrc")))
_ASDF_VERSIONS: Final = ".tool-versions"
_SETTING_BYTES_MAX: Final = 64 * 1024


def steps_environment(machine: Mapping[str, str]) -> dict[str, str]:
    """The variables of all jobs, from those of this machine: without its user's language, time zone and own Coterie."""
    homes = user_homes()
    env = {name: value for name, value in machine.items() if name not in _LANGUAGE}
    if "PATH" in env:
        path = with_programs(without_environment(env["PATH"], sys.prefix, sys.base_prefix), homes)
        path = without_links(path, homes)
        env["PATH"] = ":".join((path, *(folder for folder in _OF_ROOT if folder not in path.split(":"))))
    return {**env, **toolchain_variables(homes), "LANG": "C.UTF-8", "TZ": "UTC"}


def furnish(workspace: Workspace, env: Mapping[str, str], confinement: Confinement) -> dict[str, str]:
    """Puts into the folders of a job what package managers and scripts look for; returns the job's environment."""
    level = confinement.level
    commands = _make_commands(workspace)
    path = env.get("PATH", "")
    # Behind walls no setuid program works. Where there are none, the machine's own sudo does, if it has one.
    around = f"{path}:{commands}" if level == "host" else f"{commands}:{path}"
    own = ":".join(f"{workspace.home}/{folder}" for folder in _PROGRAMS_OF_HOME)
    found = {**env, "PATH": f"{own}:{around}", "NPM_CONFIG_GLOBALCONFIG": str(_make_npm_settings(workspace))}
    if level != "host" or os.geteuid() != 0:
        found["PIP_BREAK_SYSTEM_PACKAGES"] = "1"  # none of the machine: it installs for the job's user
    if level != "host" and not confinement.layered:
        found |= _own_toolchains(workspace)
    _copy_versions(workspace)
    return found


def _own_toolchains(workspace: Workspace) -> dict[str, str]:
    """Folders of version managers that the job can add to, with the versions of its user, which it cannot change."""
    found: dict[str, str] = {}
    for each, place in found_toolchains(user_homes()):
        if each.depth:
            found[each.variable] = str(own := workspace.root / "toolchains" / each.name)
            own.parent.mkdir(exist_ok=True)
            _link_below(place, own, each.depth)
    return found


def _link_below(folder: str, to: Path, depth: int) -> None:
    """Makes the folders above the versions, with copies of the settings in them; the rest are links."""
    to.mkdir()
    for entry in os.scandir(folder):
        if depth > 1 and entry.is_dir(follow_symlinks=False):
            _link_below(entry.path, to / entry.name, depth - 1)
        elif entry.is_file(follow_symlinks=False) and entry.stat().st_size <= _SETTING_BYTES_MAX:
            shutil.copy(entry.path, to / entry.name)
        else:
            (to / entry.name).symlink_to(entry.path)


def _make_commands(workspace: Workspace) -> Path:
    folder = workspace.root / "commands"
    folder.mkdir()
    program = " ".join(map(shlex.quote, (sys.executable, "-I", "-S", as_root.__file__)))
    for name in as_root.COMMANDS:
        (folder / name).write_text(f'#!/bin/sh\nexec {program} {name} "$@"\n')
        (folder / name).chmod(0o755)
    return folder


def _make_npm_settings(workspace: Workspace) -> Path:
    """Lets `npm install --global` work: the machine's settings, but with a folder of the job.

    As a variable the folder would keep nvm from working.
    """
    lines: list[str] = []
    with suppress(StopIteration, OSError):
        text = next(file for file in _NPM_SETTINGS if file.is_file()).read_text(encoding="utf-8", errors="replace")
        lines = [line for line in text.splitlines() if not line.startswith("prefix")]
    file = workspace.root / "npmrc"
    file.write_text("\n".join([*lines, f"prefix={workspace.home}/.local", ""]), encoding="utf-8")
    return file


def _copy_versions(workspace: Workspace) -> None:
    """The versions that asdf takes where a project names none: it looks for them in HOME."""
    for home in user_homes():
        with suppress(OSError):
            (workspace.home / _ASDF_VERSIONS).write_bytes(Path(home, _ASDF_VERSIONS).read_bytes())
            return
