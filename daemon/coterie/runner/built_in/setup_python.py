"""`actions/setup-python` and `astral-sh/setup-uv`: provide a local Python, in a per-job virtual environment, and uv.

Source: actions/setup-python, action.yml and src/{setup-python,find-python}.ts; astral-sh/setup-uv, action.yml and src.
"""

import os
import re
from pathlib import Path
from typing import Final, cast

from coterie.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
    get_multiline_input,
)
from coterie.runner.built_in.cache import restore_packages, save_packages
from coterie.runner.built_in.helper_process import run_helper
from coterie.runner.built_in.tools import fetch_with_cache
from coterie.runner.built_in.version_file import parse_tool_version, read_project_file, read_version_file
from coterie.runner.job_helpers.python_setup import DOWNLOADED_PYTHONS_DIR
from coterie.system.locations import get_home_dir
from coterie_protocols.workflow.model import Json

_PYTHON_CACHES: Final = {
    "pip": (("~/.cache/pip",), ("**/requirements.txt", "**/pyproject.toml")),
    "pipenv": (("~/.local/share/virtualenvs",), ("**/Pipfile.lock",)),
    "poetry": (("~/.cache/pypoetry",), ("**/poetry.lock",)),
}
"""The cache directories and dependency files of each package manager."""
_PYTHON_REQUIRED: Final = re.compile(r'^[^\S\n]*requires-python\s*=\s*"([^"]+)"', re.MULTILINE)


async def _set_up_python(call: ActionCall) -> None:
    ranges = get_multiline_input(call, "python-version") or _read_python_versions(call)
    response = await _create_environments(call, ranges, may_fetch=False) or await fetch_with_cache(
        call,
        "python",
        ranges,
        (DOWNLOADED_PYTHONS_DIR, "uv"),
        lambda: _create_environments(call, ranges, may_fetch=True),
    )
    directory = str(response["folder"])
    call.outputs.update({"python-version": str(response["version"]), "python-path": f"{directory}/bin/python"})
    if get_lenient_boolean_input(call, "update-environment", True):
        call.path.extend(f"{environment_dir}/bin" for environment_dir in cast(list[object], response["folders"]))
        for name in ("pythonLocation", "Python_ROOT_DIR", "Python3_ROOT_DIR"):
            call.env[name] = directory
    manager = get_input(call, "cache")
    if manager:
        if manager not in _PYTHON_CACHES:
            raise ActionFailed(f"Caching for '{manager}' is not supported")
        paths, files = _PYTHON_CACHES[manager]
        await restore_packages(
            call, f"setup-python-Linux-python-{response['version']}-{manager}", paths, files, fall_back=manager == "pip"
        )


async def _create_environments(call: ActionCall, ranges: list[str], may_fetch: bool) -> dict[str, Json]:
    return await run_helper(
        call,
        "python_setup.set_up_python",
        ranges=[*ranges],
        home=str(get_home_dir()),
        tools=str(call.workspace.tools),
        pip=get_input(call, "pip-version"),
        packages=get_input(call, "pip-install"),
        may_fetch=may_fetch,
    )


def _read_python_versions(call: ActionCall) -> list[str]:
    """Read the Python version from a file in the workspace. Default to any version."""
    version_file = read_version_file(call, "python-version-file")
    content = (
        version_file[1] if version_file else read_project_file(call, call.workspace.source / ".python-version") or ""
    )
    if version_file and version_file[0].suffix == ".toml":
        match = _PYTHON_REQUIRED.search(content)
        return [match[1]] if match else ["x"]
    versions = [line.strip() for line in content.splitlines() if line.strip() and not line.startswith("#")]
    return versions[:1] or ["x"]


SETUP_PYTHON: Final = BuiltInAction(_set_up_python, post=save_packages)


_UV_REQUIRED: Final = re.compile(r"""^required-version\s*=\s*["']([^"']+)["']""", re.MULTILINE)
_UV_FILES: Final = "**/*requirements*.txt\n**/*requirements*.in\n**/*constraints*.txt\n**/pyproject.toml\n**/uv.lock"


async def _set_up_uv(call: ActionCall) -> None:
    directory = os.path.join(str(call.workspace.source), get_input(call, "working-directory"))
    venv = (
        os.path.join(directory, get_input(call, "venv-path", ".venv"))
        if get_lenient_boolean_input(call, "activate-environment")
        else ""
    )
    range_ = get_input(call, "version") or _read_uv_version(call, Path(directory))
    range_ = "x" if range_.startswith("latest") else range_.removeprefix("==")
    version = get_input(call, "python-version")
    if version:
        call.env["UV_PYTHON"] = version
    response = await run_helper(
        call,
        "python_setup.set_up_uv",
        env=dict(call.env),
        range_=range_,
        home=str(get_home_dir()),
        tools=str(call.workspace.tools),
        venv=venv,
    )
    bin_dir = f"{response['folder']}/bin"
    call.path.extend((str(response["pythons"]), f"{call.workspace.home}/.local/bin", bin_dir))
    call.outputs.update(
        {
            "uv-version": str(response["version"]),
            "uv-path": f"{bin_dir}/uv",
            "uvx-path": f"{bin_dir}/uvx",
            "python-version": version,
            "cache-hit": "false",
        }
    )
    if venv:
        call.path.append(f"{venv}/bin")
        call.env["VIRTUAL_ENV"] = call.outputs["venv"] = venv
    if get_lenient_boolean_input(call, "enable-cache"):
        await _restore_uv_cache(call, version)


async def _restore_uv_cache(call: ActionCall, python: str) -> None:
    cache_dir = get_input(call, "cache-local-path") or call.variables.get("UV_CACHE_DIR", "~/.cache/uv")
    if get_input(call, "cache-local-path"):
        call.env["UV_CACHE_DIR"] = cache_dir
    name = "-".join(filter(None, ("setup-uv-Linux", python, get_input(call, "cache-suffix"))))
    await restore_packages(
        call, name, [cache_dir], ["\n".join(get_multiline_input(call, "cache-dependency-glob")) or _UV_FILES]
    )


def _read_uv_version(call: ActionCall, directory: Path) -> str:
    """Read the uv version that the project requires. Default to any version."""
    version_file = read_version_file(call, "version-file")
    if version_file is not None:
        match = _UV_REQUIRED.search(version_file[1])
        return match[1] if match else parse_tool_version(version_file[1], "uv")
    for name in ("uv.toml", "pyproject.toml"):
        match = _UV_REQUIRED.search(read_project_file(call, directory / name) or "")
        if match is not None:
            return match[1]
    return "x"


SETUP_UV: Final = BuiltInAction(main=_set_up_uv, post=save_packages)
