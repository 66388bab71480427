"""`astral-sh/setup-uv`. Source: astral-sh/setup-uv, action.yml and docs.

The machine's other Pythons come last in PATH, so that uv finds them and that of `actions/setup-python` stays the
default. As in the real action, `python-version` activates a virtual environment only in v5.
"""

import os
from typing import Final

from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
    get_multiline_input,
)
from coterie.actions.runner.built_in.cache import NoDependencyFiles, restore_packages, save_packages
from coterie.actions.runner.built_in.helper_process import run_helper
from coterie.actions.runner.built_in.tools import NO_TOKEN_NEEDED, get_tool_locations, read_output, set_up_tool
from coterie.actions.runner.built_in.version_file import parse_version_file, read_project_file, read_version_file
from coterie.actions.runner.job_helpers.setup.version_files import parse_python_versions, parse_uv_version
from coterie.actions.runner.job_helpers.setup.versions import is_in_range, parse_version
from coterie.actions.runner.jobs.hosted_tools import PYTHON_SHIMS_DIR

_DEPENDENCY_FILES: Final = (
    *("**/*requirements*.txt", "**/*requirements*.in", "**/*constraints*.txt", "**/*constraints*.in"),
    *("**/pyproject.toml", "**/uv.lock", "**/*.py.lock"),
)
_COMMITS_OF_V5: Final = (
    *("2af22b5b2d", "180f8b4439", "887a942a15", "4e3dbecc19", "b5f58b2abc", "4db96194c3"),
    *("1edb52594c", "f94ec6bedd", "22695119d7", "0c5e2b8115", "d4b2f3b6ec"),
)
_FORCE_SINCE: Final = ">=0.8.24"
"""The versions of uv that can prune the cache while a background `uv run` holds its lock."""
_FROM_PACKAGE_INDEX: Final = "uv is installed from the Python package index"


async def _set_up_uv(call: ActionCall) -> None:
    directory = _resolve_path(call, get_input(call, "working-directory", "."), str(call.source_dir))
    version_file = read_version_file(call, "version-file", directory)
    request = get_input(call, "version") or await _read_uv_version(call, version_file, directory)
    strategy = get_input(call, "resolution-strategy", "highest")
    if strategy not in ("highest", "lowest"):
        raise ActionFailed(f"Invalid resolution-strategy: {strategy}. Must be 'highest' or 'lowest'.")
    options = dict.fromkeys(("lowest", "check-latest"), strategy == "lowest")
    uv = await set_up_tool(call, "uv", request.removesuffix("-known"), options)
    python = get_input(call, "python-version")
    if not python and version_file and version_file[0].endswith(".tool-versions"):
        python = next(iter(await parse_version_file(call, parse_python_versions, *version_file)), "")
    variables = {
        "UV_PYTHON": python,
        "UV_TOOL_DIR": _resolve_path(call, get_input(call, "tool-dir"), directory),
        "UV_TOOL_BIN_DIR": _resolve_path(call, get_input(call, "tool-bin-dir"), directory),
        "UV_CACHE_DIR": _resolve_path(call, get_input(call, "cache-local-path"), directory),
    }
    call.env |= {name: value for name, value in variables.items() if value}
    locations = get_tool_locations(call)
    shims_dir = f"{locations['cache']}/{PYTHON_SHIMS_DIR}"
    await run_helper(call, "setup.tool_setup.create_python_shims", {}, directory=shims_dir, **locations)
    tool_bin_dir = variables["UV_TOOL_BIN_DIR"] or call.variables.get("UV_TOOL_BIN_DIR")
    bin_dir = f"{uv.directory}/bin"
    call.path.extend((tool_bin_dir or f"{call.variables['HOME']}/.local/bin", bin_dir))
    call.outputs |= {"uv-version": uv.version, "uv-path": f"{bin_dir}/uv", "uvx-path": f"{bin_dir}/uvx"}
    call.state |= {name: call.outputs[name] for name in ("uv-version", "uv-path")}
    call.outputs |= {"python-version": python, "cache-hit": "false", "python-cache-hit": "false"}
    if get_lenient_boolean_input(call, "enable-cache"):
        await _restore_cache(call, python, directory)
    is_v5 = call.major_version == 5 or call.action_ref.startswith(_COMMITS_OF_V5)
    if get_lenient_boolean_input(call, "activate-environment", is_v5 and bool(get_input(call, "python-version"))):
        await _activate_environment(call, directory)


def _resolve_path(call: ActionCall, path: str, directory: str) -> str:
    expanded = call.variables["HOME"] + path[1:] if path.startswith("~") else path
    return path and os.path.normpath(os.path.join(directory, expanded))


async def _read_uv_version(call: ActionCall, version_file: tuple[str, str] | None, directory: str) -> str:
    """Read the uv version that the project requires. Default to the latest version."""
    if version_file is not None:
        if version := await parse_version_file(call, parse_uv_version, *version_file):
            return version
        raise ActionFailed(f"Could not determine uv version from file: {version_file[0]}")
    for name in ("uv.toml", "pyproject.toml"):  # these are only searched, so they need no helper
        if version := parse_uv_version(name, read_project_file(call, f"{directory}/{name}") or ""):
            return version
    return "latest"


async def _activate_environment(call: ActionCall, directory: str) -> None:
    venv = _resolve_path(call, get_input(call, "venv-path", ".venv"), directory)
    options = ("--no-project",) if get_lenient_boolean_input(call, "no-project") else ()
    call.env["UV_VENV_CLEAR"] = "1"  # old versions reject the option --clear
    try:
        await read_output(call, "uv", "venv", *options, venv, directory=directory)
    except ActionFailed as error:
        raise ActionFailed(f"uv failed to create a virtual environment: {error}") from None
    finally:
        del call.env["UV_VENV_CLEAR"]
    call.path.append(f"{venv}/bin")
    call.env["VIRTUAL_ENV"] = call.outputs["venv"] = venv


async def _restore_cache(call: ActionCall, python: str, directory: str) -> None:
    paths = [await read_output(call, "uv", "cache", "dir", directory=directory)]
    if get_lenient_boolean_input(call, "cache-python"):
        paths.append(await read_output(call, "uv", "python", "dir", directory=directory))
    name = "-".join(filter(None, ("setup-uv-Linux", python, get_input(call, "cache-suffix"))))
    patterns = "\n".join(
        "!" * pattern.startswith("!") + _resolve_path(call, pattern.removeprefix("!"), directory)
        for pattern in get_multiline_input(call, "cache-dependency-glob") or _DEPENDENCY_FILES
    )
    restore = get_lenient_boolean_input(call, "restore-cache", True)
    try:
        await restore_packages(call, name, paths, [patterns], restore=restore)
    except NoDependencyFiles as error:
        call.warn(f"{error}. The cache will never be invalidated.")
        await restore_packages(call, name, paths, [], restore=restore)
    call.outputs["cache-key"] = call.outputs["cache-primary-key"]
    if len(paths) > 1:
        call.outputs["python-cache-hit"] = call.outputs["cache-hit"]


async def _save_cache(call: ActionCall) -> None:
    if not get_lenient_boolean_input(call, "enable-cache") or not get_lenient_boolean_input(call, "save-cache", True):
        return
    if get_lenient_boolean_input(call, "prune-cache") and call.job_status == "success" and call.state:
        version = parse_version(call.state["uv-version"])
        force = ("--force",) if version and is_in_range(version, _FORCE_SINCE, allow_prereleases=True) else ()
        await read_output(call, call.state["uv-path"], "cache", "prune", "--ci", *force)
    await save_packages(call)


SETUP_UV: Final = BuiltInAction(
    main=_set_up_uv,
    post=_save_cache,
    enters_container=True,
    inputs=(
        *("version", "version-file", "python-version", "activate-environment", "venv-path", "no-project"),
        *("working-directory", "enable-cache", "cache-dependency-glob", "restore-cache", "save-cache", "cache-suffix"),
        *("cache-local-path", "prune-cache", "cache-python", "tool-dir", "tool-bin-dir", "resolution-strategy"),
    ),
    unsupported={
        **dict.fromkeys(("checksum", "manifest-file", "download-from-astral-mirror"), _FROM_PACKAGE_INDEX),
        "add-problem-matchers": "built-in actions add no problem matchers",
        "quiet": "the action's output cannot be suppressed",
    },
    unneeded={
        "github-token": NO_TOKEN_NEEDED,
        "ignore-nothing-to-cache": "an empty cache never fails the job",
        "ignore-empty-workdir": "an empty working directory is always accepted",
    },
)
