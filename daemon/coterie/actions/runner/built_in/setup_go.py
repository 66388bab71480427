"""`actions/setup-go`. Source: actions/setup-go, action.yml and docs/advanced-usage.md."""

import os
import re
from typing import Final

from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
)
from coterie.actions.runner.built_in.cache import restore_packages, save_packages
from coterie.actions.runner.built_in.tools import NO_TOKEN_NEEDED, is_at_least, read_output, set_up_tool
from coterie.actions.runner.built_in.version_file import parse_version_file, read_version_file
from coterie.actions.runner.job_helpers.setup.version_files import parse_tool_version

_TOOLCHAIN_SINCE: Final = 6
"""The first version of the action that reads the `toolchain` directive and stops Go from switching toolchains."""


async def _set_up_go(call: ActionCall) -> None:
    request, fallback = await _get_request(call)
    options = {"go-download-base-url": get_input(call, "go-download-base-url"), "fallback": fallback}
    go = await set_up_tool(call, "go", request, options)
    call.outputs["go-version"] = go.version
    call.path.append(f"{go.directory}/bin")
    if is_at_least(call, _TOOLCHAIN_SINCE):
        call.env["GOTOOLCHAIN"] = "local"
    directories = await read_output(call, "go", "env", "GOPATH", "GOMODCACHE", "GOCACHE", directory="/")
    go_path, *caches = directories.split("\n")
    call.path.append(f"{go_path.partition(':')[0]}/bin")
    if get_lenient_boolean_input(call, "cache", is_at_least(call, 4)):
        try:
            await restore_packages(
                call, f"setup-go-Linux-go-{go.version}", [*filter(None, caches)], ("go.mod", "go.sum")
            )
        except ActionFailed as error:
            call.warn(f"Restore cache failed: {error}")


async def _get_request(call: ActionCall) -> tuple[str, str]:
    """Return the requested version, and the range of versions that can also build the module."""
    if request := get_input(call, "go-version"):
        if get_input(call, "go-version-file"):
            call.warn("Both go-version and go-version-file are specified; only go-version is used.")
        return request, ""
    version_file = read_version_file(call, "go-version-file")
    if version_file is None:
        return "x", ""
    name, content = version_file
    if os.path.splitext(name)[1] not in (".mod", ".work"):
        return await parse_version_file(call, parse_tool_version, content, "golang|go"), ""
    directives: dict[str, str] = dict(re.findall(r"^(go|toolchain)[ \t]+(?:go)?(\d[\w.]*)", content, re.MULTILINE))
    if "go" not in directives:
        raise ActionFailed(f"{name} has no `go` directive")
    uses_toolchain = is_at_least(call, _TOOLCHAIN_SINCE) and call.variables.get("GOTOOLCHAIN") != "local"
    return directives.get("toolchain" if uses_toolchain else "go", directives["go"]), f">={directives['go']}"


SETUP_GO: Final = BuiltInAction(
    main=_set_up_go,
    post=save_packages,
    enters_container=True,
    inputs=(
        *("go-version", "go-version-file", "check-latest", "cache", "cache-dependency-path", "architecture"),
        "go-download-base-url",
    ),
    unneeded={"token": NO_TOKEN_NEEDED},
)
