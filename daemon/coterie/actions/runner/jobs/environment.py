"""Makes a job's environment resemble GitHub's runners: PATH, locale, time zone, package managers and `sudo`.

Source: github.com/actions/runner-images, images/ubuntu.
"""

import os
import shlex
import shutil
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers import as_root
from coterie.actions.runner.job_helpers.files import zstd
from coterie.actions.runner.jobs.hosted_tools import ON_DEMAND, PYTHON_SHIMS_DIR
from coterie.actions.runner.jobs.package_mirrors import NPM_FILE, PackageMirrors, extract_npm_registries
from coterie.actions.runner.jobs.runner_settings import SEARCH_PATH
from coterie.sandbox.hosted_paths import HOSTED_HOME
from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.isolation.toolchains import (
    append_toolchain_bins,
    build_toolchain_variables,
    find_toolchains,
    remove_coterie_venv,
    resolve_hidden_symlinks,
)
from coterie.sandbox.workspace import Workspace
from coterie.system.locations import get_user_homes

COMMANDS_DIR: Final = "commands"
"""The directory in `Workspace.support` whose programs replace those of the machine in a sandbox."""
LAST_RESORT_DIR: Final = "on-demand"
"""The last directory on a job's PATH, in `Workspace.support`. It has stand-ins for programs that the machine lacks."""
ARCHIVERS_DIR: Final = "archivers"
"""Follows it for JavaScript actions, whose caches would otherwise depend on whether the machine has `zstd`."""
_OWNERSHIP_DIR: Final = "under-sudo"
_USER_BIN_DIRS: Final = (".local/bin", ".cargo/bin", ".config/composer/vendor/bin", ".dotnet/tools")
"""The directories under the job's HOME where installers put programs. They are added to PATH."""
_SBIN_DIRS: Final = ("/usr/local/sbin", "/usr/sbin", "/sbin")
"""System directories that `sudo` searches, which may be missing from an ordinary user's PATH."""
_SERVICE_COMMANDS: Final = ("systemctl", "service")
_LOCALE_VARIABLES: Final = ("LANG", "LC_ALL", "LC_CTYPE")
_NPM_SETTINGS: Final = tuple(map(Path, ("/usr/etc/npmrc", "/usr/local/etc/npmrc", "/etc/npmrc")))
_ASDF_VERSIONS: Final = ".tool-versions"
_SETTING_BYTES_MAX: Final = 64 * 1024
_LOAD_NVM: Final = 'if [ -s "${NVM_DIR-}/nvm.sh" ]; then . "$NVM_DIR/nvm.sh" --no-use; fi\n'
_HOME_FILES: Final = {
    ".bash_profile": "if [ -f ~/.profile ]; then . ~/.profile; fi\n" + _LOAD_NVM,
    ".bashrc": _LOAD_NVM,
    ".mavenrc": 'MAVEN_OPTS="-Duser.home=$HOME ${MAVEN_OPTS-}"\n',
}
"""The files in every job's HOME. nvm is a shell function, so it is available only after a profile has loaded it."""


def build_base_environment(host_env: Mapping[str, str]) -> dict[str, str]:
    """Return the base environment of all jobs: the host's, without its locale, time zone and Coterie's virtualenv."""
    homes = get_user_homes()
    env = {name: value for name, value in host_env.items() if name not in (*_LOCALE_VARIABLES, "TZ")}
    if "PATH" in env:
        path = append_toolchain_bins(remove_coterie_venv(env["PATH"], sys.prefix, sys.base_prefix), homes)
        path = resolve_hidden_symlinks(path, homes)
        env["PATH"] = ":".join((path, *(directory for directory in _SBIN_DIRS if directory not in path.split(":"))))
    return {**env, **build_toolchain_variables(homes), "LANG": "C.UTF-8"}


def prepare_job_environment(
    workspace: Workspace, env: Mapping[str, str], confinement: Confinement, mirrors: PackageMirrors, overlay_remedy: str
) -> dict[str, str]:
    """Create the files that package managers and scripts expect, and return the job's environment."""
    level = confinement.level
    setup = f"export {as_root.REMEDY_VARIABLE}={shlex.quote(overlay_remedy)}\n" if level == "bwrap" else ""
    if level == "bwrap" and os.geteuid() != 0:
        ownership = f"{os.geteuid()}:{os.getegid()}:{workspace.to_job(workspace.support / _OWNERSHIP_DIR)}"
        setup += f"export {as_root.OWNERSHIP_VARIABLE}={shlex.quote(ownership)}\n"
        _create_shims(workspace, _OWNERSHIP_DIR, as_root.OWNERSHIP_COMMANDS, "-S", as_root.__file__, setup=setup)
    commands = _create_shims(workspace, COMMANDS_DIR, as_root.COMMANDS, "-S", as_root.__file__, setup=setup)
    if level == "bwrap":
        _create_shims(
            workspace, COMMANDS_DIR, _SERVICE_COMMANDS, "-m", "coterie.actions.runner.job_helpers.services", setup=setup
        )
    on_demand = _create_shims(
        workspace, LAST_RESORT_DIR, ON_DEMAND, "-m", "coterie.actions.runner.job_helpers.setup.on_demand"
    )
    if not workspace.image_root:
        _create_shims(workspace, ARCHIVERS_DIR, zstd.NAMES, "-m", zstd.MODULE)
    path = env.get("PATH", "")
    # Setuid programs do not work in a sandbox. Outside a sandbox, the host's sudo takes precedence if installed.
    system_path = f"{path}:{commands}" if level == "host" else f"{commands}:{path}"
    home = workspace.to_job(workspace.home)
    user_path = ":".join(f"{home}/{directory}" for directory in _USER_BIN_DIRS)
    job_env = {
        **mirrors.variables,
        # Java takes the home directory from the password database, which agrees with HOME only at `bwrap`.
        "GRADLE_USER_HOME": f"{home}/.gradle",
        **env,
        "PATH": f"{user_path}:{system_path}:{workspace.to_job(workspace.tools)}/{PYTHON_SHIMS_DIR}:{on_demand}",
        "NPM_CONFIG_GLOBALCONFIG": str(
            _write_npm_settings(workspace, mirrors.files.get(NPM_FILE, ""), confinement.is_strict)
        ),
    }
    if level != "bwrap":  # otherwise it would override the job's own /etc/localtime
        job_env["TZ"] = "UTC"
    if level != "host" or os.geteuid() != 0:
        job_env["PIP_BREAK_SYSTEM_PACKAGES"] = "1"  # safe: pip installs for the job's user only
    for name, text in {**_HOME_FILES, **mirrors.files}.items():
        if name != NPM_FILE:
            _write_readable(workspace.home, name, text)
    _copy_asdf_versions(workspace)
    return job_env


def build_image_path(image_env: Mapping[str, str]) -> str:
    """Return the part of a job's PATH that can have its image's programs."""
    return ":".join((*(f"{HOSTED_HOME}/{name}" for name in _USER_BIN_DIRS), image_env.get("PATH") or SEARCH_PATH))


def prepare_container_environment(workspace: Workspace, mirrors: PackageMirrors) -> dict[str, str]:
    """Return the mirror variables for the job's containers. Call this after `prepare_job_environment`.

    Containers share the job's HOME, so they already have the other package managers' files.
    """
    reachable = mirrors.select_for_containers()
    if NPM_FILE not in reachable.files:
        return {**reachable.variables}
    # Unlike the job's own npm settings, these have no paths of the host.
    file = _write_readable(workspace.root, "container-npmrc", reachable.files[NPM_FILE])
    return {**reachable.variables, "NPM_CONFIG_GLOBALCONFIG": str(file)}


def _write_readable(directory: Path, name: str, text: str) -> Path:
    """Write a file that any user of a container can read, whatever the daemon's umask, and return its path."""
    file = directory / name
    file.parent.mkdir(parents=True, exist_ok=True)
    for parent in Path(name).parents[:-1]:
        (directory / parent).chmod(0o755)
    file.write_text(text, encoding="utf-8")
    file.chmod(0o644)
    return file


def link_toolchains(workspace: Workspace, token_files: tuple[str, ...]) -> dict[str, str]:
    """Give the job writable version manager directories that link to the user's read-only installed versions.

    Return the variables that point to them.
    """
    variables: dict[str, str] = {}
    for toolchain, location in find_toolchains(get_user_homes()):
        if toolchain.depth:
            job_dir = workspace.support / "toolchains" / toolchain.name
            variables[toolchain.variable] = str(workspace.to_job(job_dir))
            job_dir.parent.mkdir(exist_ok=True)
            _create_link_tree(location, job_dir, toolchain.depth, token_files)
    return variables


def _create_link_tree(directory: str, dest: Path, depth: int, token_files: tuple[str, ...]) -> None:
    """Recreate `depth` levels of directories at `dest`, copying small settings files and linking everything else."""
    dest.mkdir()
    for entry in os.scandir(directory):
        if token_files and os.path.realpath(entry.path) in token_files:
            continue
        if depth > 1 and entry.is_dir(follow_symlinks=False):
            _create_link_tree(entry.path, dest / entry.name, depth - 1, token_files)
        elif entry.is_file(follow_symlinks=False) and entry.stat().st_size <= _SETTING_BYTES_MAX:
            shutil.copy(entry.path, dest / entry.name)
        else:
            (dest / entry.name).symlink_to(entry.path)


def _create_shims(
    workspace: Workspace, directory_name: str, names: Iterable[str], *arguments: str, setup: str = ""
) -> Path:
    """Create commands that run Coterie's Python with `arguments`, and return their directory in the job.

    `setup` is shell code that each command runs first.
    """
    directory = workspace.support / directory_name
    directory.mkdir(exist_ok=True)
    program = shlex.join((sys.executable, "-I", *arguments))
    for name in names:
        (directory / name).write_text(f'#!/bin/sh\n{setup}exec {program} {name} "$@"\n')
        (directory / name).chmod(0o755)
    return workspace.to_job(directory)


def _write_npm_settings(workspace: Workspace, registries: str, is_strict: bool) -> Path:
    """Write the host's npm settings with a per-job prefix, so that `npm install --global` works.

    Setting the prefix through an environment variable would break nvm.
    """
    lines: list[str] = []
    with suppress(StopIteration, OSError):
        text = next(file for file in _NPM_SETTINGS if file.is_file()).read_text(encoding="utf-8", errors="replace")
        text = extract_npm_registries(text) if is_strict else text
        lines = [line for line in text.splitlines() if not line.startswith("prefix")]
    file = workspace.support / "npmrc"
    file.write_text(
        "\n".join([*lines, registries, f"prefix={workspace.to_job(workspace.home)}/.local", ""]), encoding="utf-8"
    )
    return workspace.to_job(file)


def _copy_asdf_versions(workspace: Workspace) -> None:
    """Copy the user's default asdf versions to the job's HOME, where asdf looks if a project specifies none."""
    for home in get_user_homes():
        with suppress(OSError):
            (workspace.home / _ASDF_VERSIONS).write_bytes(Path(home, _ASDF_VERSIONS).read_bytes())
            return
