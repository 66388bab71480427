"""`actions/setup-python`. Source: actions/setup-python, action.yml and docs/advanced-usage.md."""

import os
import re
import shlex
from typing import Final

from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
    get_multiline_input,
)
from coterie.actions.runner.built_in.cache import restore_packages, save_packages
from coterie.actions.runner.built_in.tools import NO_TOKEN_NEEDED, Installation, read_output, set_up_tool
from coterie.actions.runner.built_in.version_file import parse_version_file, read_project_file, read_version_file
from coterie.actions.runner.job_helpers.setup.version_files import parse_python_versions

_PYPY: Final = re.compile(r"pypy-?(\d+(?:\.\d+){0,2})(?:-v?(.+))?")
_FREE_THREADED: Final = re.compile(r"(?<=\d)t(?=-dev$|$)")
_DEPENDENCY_FILES: Final = {
    "pip": ("**/requirements.txt", "**/pyproject.toml"),
    "pipenv": ("**/Pipfile.lock",),
    "poetry": ("**/poetry.lock",),
}


async def _set_up_python(call: ActionCall) -> None:
    requests = await _get_requests(call)
    installations = [await set_up_tool(call, "python", *_parse_request(call, text)) for text in requests]
    default = installations[-1]
    python = f"{default.directory}/bin/python"
    call.outputs.update({"python-version": default.version, "python-path": python})
    if get_lenient_boolean_input(call, "update-environment", True):
        _update_environment(call, installations)
    if pip_version := get_input(call, "pip-version"):
        await _install_packages(call, python, f"pip=={pip_version}" + ("" if pip_version.count(".") > 1 else ".*"))
    if manager := get_input(call, "cache"):
        if manager not in _DEPENDENCY_FILES:
            raise ActionFailed(f"Caching for '{manager}' is not supported")
        name, paths = f"setup-python-Linux-python-{default.version}-{manager}", await _find_cache(call, manager, python)
        await restore_packages(call, name, paths, _DEPENDENCY_FILES[manager], fall_back=manager == "pip")
    if packages := get_input(call, "pip-install"):
        await _install_packages(call, python, packages)


async def _get_requests(call: ActionCall) -> list[str]:
    if requests := get_multiline_input(call, "python-version"):
        if get_input(call, "python-version-file"):
            call.warn("Both python-version and python-version-file are specified; only python-version is used.")
        return requests
    name, content = read_version_file(call, "python-version-file") or (
        ".python-version",
        read_project_file(call, ".python-version") or "",
    )
    requests = await parse_version_file(call, parse_python_versions, name, content)
    if not requests:
        call.warn(f"Neither python-version nor {name} specifies a version; using the newest installed Python.")
    return requests or ["x"]


def _parse_request(call: ActionCall, text: str) -> tuple[str, dict[str, str | bool]]:
    """Split a version such as `pypy3.10`, `3.13t` or `3.15-dev` into a range and the options of the Python tool."""
    options: dict[str, str | bool] = {
        "allow-prereleases": get_lenient_boolean_input(call, "allow-prereleases") or text.endswith("-dev")
    }
    if text.startswith("graalpy") or text.endswith("-nightly"):
        raise ActionFailed(f"Python version '{text}' is not supported: use a release of CPython or PyPy")
    if pypy := _PYPY.fullmatch(text):
        return pypy[1], {**options, "variant": "pypy", "pypy-range": pypy[2] or ""}
    range_, suffix_count = _FREE_THREADED.subn("", text)
    has_suffix = suffix_count or get_input(call, "architecture").endswith("-freethreaded")
    if has_suffix or get_lenient_boolean_input(call, "freethreaded"):
        options["variant"] = "freethreaded"
    return range_.removesuffix("-dev"), options


def _update_environment(call: ActionCall, installations: list[Installation]) -> None:
    directory = installations[-1].directory
    for installation in installations:
        call.path.extend((installation.directory, f"{installation.directory}/bin"))
    call.env |= dict.fromkeys(("pythonLocation", "Python_ROOT_DIR", "Python2_ROOT_DIR", "Python3_ROOT_DIR"), directory)
    call.env["PKG_CONFIG_PATH"] = f"{directory}/lib/pkgconfig"
    call.env["LD_LIBRARY_PATH"] = ":".join(filter(None, (f"{directory}/lib", call.variables.get("LD_LIBRARY_PATH"))))


async def _install_packages(call: ActionCall, python: str, arguments: str) -> None:
    try:
        output = await read_output(
            call, python, "-m", "pip", "--disable-pip-version-check", "install", *shlex.split(arguments)
        )
    except (ActionFailed, ValueError) as error:
        raise ActionFailed(f"pip failed to install {arguments}: {error}") from None
    for line in output.splitlines():
        call.write(line)


async def _find_cache(call: ActionCall, manager: str, python: str) -> list[str]:
    if manager == "pip":
        return [await read_output(call, python, "-m", "pip", "cache", "dir")]
    if manager == "pipenv":
        return [call.variables.get("WORKON_HOME") or "~/.local/share/virtualenvs"]
    lock_files = get_multiline_input(call, "cache-dependency-path")
    paths: list[str] = []
    for project in dict.fromkeys(os.path.dirname(file) for file in lock_files or [""]):
        directory = "." if "*" in project else project or "."
        try:
            listing = await read_output(call, "poetry", "config", "--list", directory=directory)
        except ActionFailed as error:
            raise ActionFailed(f"cannot locate Poetry's cache: {error}. Install Poetry before this step.") from None
        try:  # Poetry 1 would otherwise create the environment with the Python that it runs on
            await read_output(call, "poetry", "env", "use", python, directory=directory)
        except ActionFailed as error:
            call.warn(f"Poetry cannot use {python}: {error}")
        settings = dict(re.findall(r'^([\w.-]+) = "?([^"\n]*)', listing, re.MULTILINE))
        environments = settings.get("virtualenvs.path", "{cache-dir}/virtualenvs")
        paths.append(environments.replace("{cache-dir}", settings.get("cache-dir", "~/.cache/pypoetry")))
        if settings.get("virtualenvs.in-project") == "true":
            paths.append(os.path.join(project, ".venv"))
    return list(dict.fromkeys(paths))


SETUP_PYTHON: Final = BuiltInAction(
    main=_set_up_python,
    post=save_packages,
    enters_container=True,
    inputs=(
        *("python-version", "python-version-file", "cache", "architecture", "check-latest", "cache-dependency-path"),
        *("update-environment", "allow-prereleases", "freethreaded", "pip-version", "pip-install"),
    ),
    unneeded={"token": NO_TOKEN_NEEDED},
)
