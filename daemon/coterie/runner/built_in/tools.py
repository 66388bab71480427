"""Locates toolchains for a job. A missing toolchain is downloaded once and then stored as a cache."""

import platform
import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from typing import Any, TypeVar, cast

from coterie.runner.built_in.action import ActionCall
from coterie.runner.built_in.cache import CACHE_RESTORE, CACHE_SAVE
from coterie.runner.built_in.helper_process import run_helper
from coterie.system.locations import get_home_dir
from coterie_protocols.workflow.model import Json

T = TypeVar("T")


async def set_up_tool(call: ActionCall, tool: str, *ranges: str) -> list[tuple[str, str]]:
    """Return the version and directory of the installation that matches each range. Raise ActionFailed on failure.

    Executables are in the directory's `bin`. The installation for the last range comes first in the PATH of later
    steps.
    """
    installations = await _find_installations(call, tool, ranges, may_fetch=False)
    if not all(version for version, _ in installations):
        installations = await fetch_with_cache(
            call, tool, ranges, (tool,), lambda: _find_installations(call, tool, ranges, may_fetch=True)
        )
    call.path.extend(f"{directory}/bin" for _, directory in installations)
    return installations


async def fetch_with_cache(
    call: ActionCall, tool: str, ranges: Iterable[str], directories: Iterable[str], fetch: Callable[[], Awaitable[T]]
) -> T:
    """Return the result of `fetch`, caching the tool `directories` that it fills for later jobs on this machine."""
    key_suffix = re.sub(r"[^\w.]+", "_", "-".join(ranges))
    paths = "\n".join(f"{call.workspace.tools}/{directory}" for directory in directories)
    cache = {"path": paths, "key": f"fetched-{tool}-{platform.node()}-{key_suffix}"}
    outputs: dict[str, str] = {}
    cache_call = replace(call, inputs=cache, outputs=outputs, state={})  # the step's outputs describe its `cache` input
    await CACHE_RESTORE.main(cache_call)
    result = await fetch()
    if "cache-matched-key" not in outputs:
        await CACHE_SAVE.main(cache_call)
    return result


async def _find_installations(
    call: ActionCall, tool: str, ranges: tuple[str, ...], may_fetch: bool
) -> list[tuple[str, str]]:
    requested: list[Json] = [*ranges]
    home, tools = str(get_home_dir()), str(call.workspace.tools)
    response = await run_helper(
        call, "tool_setup.set_up_tools", tool=tool, ranges=requested, home=home, tools=tools, may_fetch=may_fetch
    )
    return [
        (str(installation["version"]), str(installation["folder"]))
        for installation in cast(list[dict[str, Any]], response["found"])
    ]
