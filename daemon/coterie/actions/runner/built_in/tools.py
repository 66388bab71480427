"""The logic that setup actions share. A missing tool is downloaded once and then stored as a cache."""

import hashlib
import json
import platform
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, get_input, get_lenient_boolean_input
from coterie.actions.runner.built_in.cache import CACHE_RESTORE, CACHE_SAVE
from coterie.actions.runner.built_in.helper_process import run_helper
from coterie.system.locations import get_home_dir
from coterie.system.machine import get_architecture
from coterie_protocols.clock.job_files import Cache
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.model import Json

NO_TOKEN_NEEDED: Final = "downloads need no token"
_ARCHITECTURE_ALIASES: Final = {"amd64": "x64", "x86_64": "x64", "aarch64": "arm64"}
_SOURCE_OPTIONS: Final = ("variant", "mirror", "go-download-base-url", "early-access")
_OWN_SOURCE_OPTIONS: Final = frozenset({"mirror", "mirror-token", "go-download-base-url", "jdk-file"})


@dataclass(frozen=True, slots=True)
class Installation:
    """A tool that is ready to use. Its programs are in the `bin` of `directory`, which is a path in the job."""

    version: str
    directory: str


def get_tool_locations(call: ActionCall) -> dict[str, Json]:
    """Return the helper arguments that say where to look for tools."""
    home = call.variables["HOME"] if call.container else str(get_home_dir())
    return {"home": home, "cache": str(call.to_action(call.workspace.tools))}


async def set_up_tool(call: ActionCall, kind: str, request: str, options: Mapping[str, str | bool]) -> Installation:
    """Find or download the version that `request` selects. Raise ActionFailed on failure.

    `kind` is a module in `job_helpers/tools`, which documents the `options`. The inputs `architecture` and
    `check-latest` apply to all tools.
    """
    _check_architecture(call)
    if not get_lenient_boolean_input(call, "check-latest"):
        return await _select_and_install(call, kind, request, options)
    try:
        return await _select_and_install(call, kind, request, {**options, "check-latest": True})
    except ActionFailed as error:
        installation = await _select_and_install(call, kind, request, options)
        call.trace.block(f"it could not check for the latest version of {kind}")
        call.warn(f"Using {installation.version}, which may not be the latest version: {error}")
        return installation


async def _select_and_install(
    call: ActionCall, kind: str, request: str, options: Mapping[str, str | bool]
) -> Installation:
    arguments: dict[str, Json] = {"kind": kind, **get_tool_locations(call)}
    given = {name: str(value) for name, value in options.items() if value}
    arguments["options"] = {**given, "image": ""} if call.workspace.image_root else {**given}
    prefix, authority = _build_key_prefix(kind, given), get_planned_authority(call.submission)
    caches = (cache for cache in call.store.list_caches() if cache.scope in authority.cache_scopes)
    downloaded: list[Json] = [*list_downloaded(caches, kind, given)]
    response = await _run_task(call, "select", {**arguments, "request": request, "downloaded": downloaded})
    if "image" in response:  # a job with the same digest has the same versions, so reuse need not look into the image
        given["image"] = str(response["image"])
    if "download_dir" in response:
        version = str(response.get("version"))
        outputs: dict[str, str] = {}  # the step's own outputs describe its `cache` input
        inputs = {"path": str(response["download_dir"]), "key": f"{prefix}{version}"}
        cache_call = replace(call, inputs=inputs, outputs=outputs, state={})
        await CACHE_RESTORE.main(cache_call)
        response = await _run_task(call, "install", {**arguments, "version": version})
        if outputs.get("cache-hit") != "true" and "save" in authority.cache_access:
            await CACHE_SAVE.main(cache_call)
    if call.container is None and is_comparable(given):
        call.trace.record_input(f"tool {json.dumps([kind, request, given])}", str(response.get("selected")))
    else:
        call.trace.block(f"its version of {kind} comes from a container or from a source of its own")
    return Installation(str(response.get("version")), str(response.get("directory")))


def is_comparable(options: Mapping[str, str]) -> bool:
    """Return whether a version can be selected outside a job. The daemon uses no server or file that a job names."""
    return _OWN_SOURCE_OPTIONS.isdisjoint(options)


def list_downloaded(caches: Iterable[Cache], kind: str, options: Mapping[str, str]) -> list[str]:
    """Return the versions of a tool that this machine has saved in `caches`."""
    prefix = _build_key_prefix(kind, options)
    return list({cache.key.removeprefix(prefix) for cache in caches if cache.key.startswith(prefix)})


def _build_key_prefix(kind: str, options: Mapping[str, str]) -> str:
    # Builds from another source, or of another variant, are different tools.
    source = "".join(f"-{options[name]}" for name in _SOURCE_OPTIONS if options.get(name))
    return f"tool-{kind}-{platform.node()}-{hashlib.sha256(source.encode()).hexdigest()[:8]}-"


async def _run_task(call: ActionCall, task: str, arguments: Mapping[str, Json]) -> dict[str, Json]:
    response = await run_helper(call, f"setup.tool_setup.{task}", {}, **arguments)
    warnings = response.get("warnings")
    for warning in warnings if isinstance(warnings, list) else ():
        call.warn(str(warning))
    return response


def _check_architecture(call: ActionCall) -> None:
    requested = get_input(call, "architecture").lower().removesuffix("-freethreaded")
    if requested and _ARCHITECTURE_ALIASES.get(requested, requested) != get_architecture():
        call.warn(f"Architecture '{requested}' is not supported on this machine; using {get_architecture()}.")


async def read_output(call: ActionCall, *command: str, directory: str = ".") -> str:
    """Run a command with the action's changes to the environment, and return its stdout. Raise ActionFailed."""
    env = {**call.env, "PATH": ":".join((*reversed(call.path), call.variables.get("PATH", "")))}
    response = await run_helper(call, "setup.programs.read_output", env, command=[*command], directory=directory)
    return str(response.get("output"))


def is_at_least(call: ActionCall, major: int) -> bool:
    """Return whether the workflow uses at least this major version of the action. A commit or branch counts as new."""
    return call.major_version is None or call.major_version >= major
