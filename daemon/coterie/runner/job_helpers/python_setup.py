"""Finds or downloads Python and uv, and creates per-job virtual environments."""

import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Final

from coterie.runner.job_helpers import log_line
from coterie.runner.job_helpers.programs import (
    Version,
    create_environment,
    find_local_pythons,
    is_in_range,
    query_program,
    run_program,
)
from coterie.runner.job_helpers.tool_setup import set_up_tools
from coterie_protocols.errors import UserError

FETCH_S_MAX: Final = 600.0
DOWNLOADED_PYTHONS_DIR: Final = "fetched-pythons"


def set_up_python(
    ranges: list[str], home: str, tools: str, pip: str, packages: str, may_fetch: bool = True
) -> dict[str, object]:
    """Create an environment for the newest Python in each range. The last environment comes first in PATH.

    The requested `pip` version and `packages` (arguments for `pip install`) are installed in the last environment.
    Return an empty response if a download is needed and `may_fetch` is false.
    """
    programs = find_local_pythons(home)
    local_matches = [_find_newest(programs, range_) for range_ in ranges]
    if None in local_matches and not may_fetch:
        return {}
    environments: list[tuple[str, str]] = []
    for range_, local_match in zip(ranges, local_matches, strict=True):
        version, python = local_match or _download_missing(programs, range_, Path(tools))
        name = ".".join(map(str, version))
        directory = Path(tools, "Python", name, "x64")
        if not directory.exists() and not create_environment(python, directory) and not pip:
            _upgrade_pip(directory)
        log_line(f"Using Python {name} from {python} in the job's virtual environment {directory}")
        environments.append((name, str(directory)))
    for requirements in ([f"pip=={pip}"] if pip else [], shlex.split(packages)):
        _install(Path(environments[-1][1]), requirements)
    return {
        "version": environments[-1][0],
        "folder": environments[-1][1],
        "folders": [directory for _, directory in environments],
    }


def _upgrade_pip(environment: Path) -> None:
    """Upgrade pip to the latest supported version, as on GitHub's runners. Keep the old one when offline."""
    options = ("--quiet", "--retries", "0", "--timeout", "5", "--disable-pip-version-check")
    process = run_program(str(environment / "bin" / "pip"), "install", *options, "--upgrade", "pip")
    if process.returncode != 0:
        log_line("Using the interpreter's bundled pip: cannot get a newer version from the package index")


def _install(environment: Path, requirements: list[str]) -> None:
    """Install packages into an environment. Raise UserError on failure."""
    if not requirements:
        return
    process = run_program(
        str(environment / "bin" / "pip"), "--disable-pip-version-check", "install", "--upgrade", *requirements
    )
    log_line(process.stdout.strip())
    if process.returncode != 0:
        raise UserError(f"pip failed to install {' '.join(requirements)}: {process.stderr.strip()}")


def _find_newest(programs: dict[Version, list[str]], range_: str) -> tuple[Version, str] | None:
    """Return the newest interpreter in the range. Older minor versions are not queried once one matches."""
    try:
        for minor in sorted(programs, reverse=True):
            versions = {
                version: path for path in reversed(programs[minor]) if (version := _query_version(path)) is not None
            }
            matching = [version for version in versions if is_in_range(version, range_)]
            if matching:
                return max(matching), versions[max(matching)]
    except ValueError:
        raise UserError(
            f"invalid python-version {range_!r}; use a version or range such as 3.12, 3.x or >=3.9"
        ) from None
    return None


def _download_missing(programs: dict[Version, list[str]], range_: str, tools: Path) -> tuple[Version, str]:
    """Download a Python that is not installed, using uv. Raise UserError on failure."""
    installed = ", ".join(".".join(map(str, minor)) for minor in sorted(programs)) or "none"
    try:
        python = fetch_python(range_, tools)
    except UserError as error:
        raise UserError(
            f"The version '{range_}' was not found on this machine (installed: {installed}), and {error.message}. "
            "Install it, or use --matrix to run only the installed versions"
        ) from None
    version = _query_version(python)
    if version is None:
        raise UserError(f"the Python that was downloaded for '{range_}' does not run on this machine")
    return version, python


def _query_version(python: str) -> Version | None:
    numbers = re.match(
        r"(\d+) (\d+) (\d+)\n", query_program(python, "-I", "-c", "import sys; print(*sys.version_info[:3])")
    )
    return None if numbers is None else tuple(map(int, numbers.groups()))


def fetch_python(range_: str, tools: Path) -> str:
    """Download a Python with uv and return the interpreter's path. Raise UserError on failure."""
    [uv] = set_up_tools("uv", ["x"], str(Path.home()), str(tools))["found"]
    uv_settings = {"UV_PYTHON_INSTALL_DIR": str(tools / DOWNLOADED_PYTHONS_DIR), "UV_PYTHON_PREFERENCE": "only-managed"}
    env = {**os.environ, **uv_settings, "UV_HTTP_RETRIES": "1"}
    requested = range_.removesuffix(".x").removesuffix("-dev")
    for command in ("install", "find"):
        process = subprocess.run(
            (f"{uv['folder']}/bin/uv", "--no-progress", "python", command, requested),
            capture_output=True,
            text=True,
            timeout=FETCH_S_MAX,
            check=False,
            env=env,
        )
        if process.returncode != 0:
            errors = [line.strip() for line in process.stderr.splitlines() if line.strip()]
            raise UserError(f"uv cannot download it ({errors[-1] if errors else 'unknown error'})")
    return os.path.realpath(process.stdout.strip())


def set_up_uv(range_: str, home: str, tools: str, venv: str) -> dict[str, str]:
    """Set up uv. Return its `version`, its installation directory, and a directory of links to the local `pythons`.

    If `venv` is not empty, create a virtual environment at that path.
    """
    links = Path(tools, "pythons")
    links.mkdir(exist_ok=True)
    for minor, programs in find_local_pythons(home).items():
        link = links / f"python{minor[0]}.{minor[1]}"
        if not link.is_symlink():
            link.symlink_to(programs[0])
    [installation] = set_up_tools("uv", [range_], home, tools)["found"]
    if venv:
        _create_uv_environment(installation["folder"], links, venv)
    return {**installation, "pythons": str(links)}


def _create_uv_environment(directory: str, links: Path, venv: str) -> None:
    env = {**os.environ, "PATH": f"{links}:{os.environ.get('PATH', '')}"}
    process = run_program(f"{directory}/bin/uv", "venv", "--clear", venv, env=env)
    if process.returncode != 0:
        raise UserError(f"uv failed to create a virtual environment: {process.stderr.strip()}")
    log_line(process.stderr.strip())
