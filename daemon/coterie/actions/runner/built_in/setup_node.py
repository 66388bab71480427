"""`actions/setup-node`. Source: actions/setup-node, action.yml and docs/advanced-usage.md."""

import json
import os
from contextlib import suppress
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
from coterie.actions.runner.built_in.helper_process import generate_file_name
from coterie.actions.runner.built_in.tools import NO_TOKEN_NEEDED, is_at_least, read_output, set_up_tool
from coterie.actions.runner.built_in.version_file import parse_version_file, read_project_file, read_version_file
from coterie.actions.runner.job_helpers.setup.version_files import get_nested, parse_node_version, to_list

_LTS_NAMES: Final = "argon boron carbon dubnium erbium fermium gallium hydrogen iron jod krypton"
_LTS_MAJORS: Final = {f"lts/{name}": str(4 + 2 * index) for index, name in enumerate(_LTS_NAMES.split())}
"""The LTS lines that can be resolved without the list of releases."""
_LOCK_FILES: Final = {
    "npm": ("package-lock.json", "npm-shrinkwrap.json", "yarn.lock"),
    "yarn": ("yarn.lock",),
    "pnpm": ("pnpm-lock.yaml",),
}


async def _set_up_node(call: ActionCall) -> None:
    request = (await _get_request(call)).lower()
    options = {name: get_input(call, name) for name in ("mirror", "mirror-token")}
    node = await set_up_tool(call, "node", _LTS_MAJORS.get(request, request), options)
    call.path.append(f"{node.directory}/bin")
    call.outputs["node-version"] = f"v{node.version}"
    call.env["npm_config_prefix"] = node.directory  # so that later steps find what `npm install --global` installs
    if get_input(call, "registry-url"):
        _write_npmrc(call, get_input(call, "registry-url"))
    if manager := get_input(call, "cache"):
        await _restore_cache(call, manager)
    elif get_lenient_boolean_input(call, "package-manager-cache", is_at_least(call, 5)) and _declares_npm(call):
        try:
            await _restore_cache(call, "npm")
        except NoDependencyFiles as error:
            call.warn(f"Not caching npm packages: {error}")


async def _get_request(call: ActionCall) -> str:
    if request := get_input(call, "node-version"):
        if get_input(call, "node-version-file"):
            call.warn("Both node-version and node-version-file are specified; only node-version is used.")
        return request
    version_file = read_version_file(call, "node-version-file")
    if version_file is None:
        return "x"
    name, content = version_file
    version = await parse_version_file(call, parse_node_version, content)
    if (
        not version
        and content.lstrip().startswith("{")
        and (base := get_nested(json.loads(content), "volta", "extends"))
    ):
        content = read_project_file(call, os.path.join(os.path.dirname(name), str(base))) or ""
        version = await parse_version_file(call, parse_node_version, content)
    if not version:
        call.warn(f"Could not determine node version from {name}. Falling back to the newest installed version.")
    return version or "x"


def _write_npmrc(call: ActionCall, registry: str) -> None:
    """Write an .npmrc for `registry` that takes the token from NODE_AUTH_TOKEN."""
    registry = registry.rstrip("/") + "/"
    scope = get_input(call, "scope")
    if not scope and "npm.pkg.github.com" in registry:
        scope = str(call.github.get("repository_owner") or "")
    scope = f"@{scope.removeprefix('@').lower()}:" if scope else ""
    content = f"{registry.partition(':')[2]}:_authToken=${{NODE_AUTH_TOKEN}}\n{scope}registry={registry}"
    if always_auth := get_input(call, "always-auth"):
        content += f"\nalways-auth={always_auth}"
    name = generate_file_name("npmrc")
    call.exchange.create(name, content.encode())
    call.env["NPM_CONFIG_USERCONFIG"] = call.exchange.get_path(name)
    # If the variable is unset, every npm command fails, even those that need no token.
    call.env["NODE_AUTH_TOKEN"] = call.variables.get("NODE_AUTH_TOKEN") or "XXXXX-XXXXX-XXXXX-XXXXX"
    if not scope:  # a variable for the machine's mirror would override the file, and `npm publish` would go there
        call.env |= {variable: registry for variable in call.variables if variable.lower() == "npm_config_registry"}


def _declares_npm(call: ActionCall) -> bool:
    """Return whether package.json declares npm as the package manager."""
    package = None
    with suppress(ValueError):
        package = json.loads(read_project_file(call, "package.json") or "null")
    managers = [get_nested(item, "name") for item in to_list(get_nested(package, "devEngines", "packageManager"))]
    return any(
        str(name).lstrip("^").partition("@")[0] == "npm" for name in (*managers, get_nested(package, "packageManager"))
    )


async def _restore_cache(call: ActionCall, manager: str) -> None:
    if manager not in _LOCK_FILES:
        raise ActionFailed(f"Caching for '{manager}' is not supported")
    projects = [os.path.dirname(file) for file in get_multiline_input(call, "cache-dependency-path")]
    directories = dict.fromkeys("." if not project or set(project) & set("*?!") else project for project in projects)
    try:
        paths = [await _find_cache(call, manager, directory) for directory in directories or ["."]]
    except ActionFailed as error:
        raise ActionFailed(f"cannot locate the cache of {manager}: {error}") from None
    await restore_packages(call, f"node-cache-Linux-{manager}", list(dict.fromkeys(paths)), _LOCK_FILES[manager])


async def _find_cache(call: ActionCall, manager: str, directory: str) -> str:
    if manager == "npm":
        arguments = "config get cache"
    elif manager == "pnpm":
        arguments = "store path --silent"
    else:
        is_classic = (await read_output(call, "yarn", "--version", directory=directory)).startswith("1.")
        arguments = "cache dir" if is_classic else "config get cacheFolder"
    return (await read_output(call, manager, *arguments.split(), directory=directory)).rpartition("\n")[2]


SETUP_NODE: Final = BuiltInAction(
    main=_set_up_node,
    post=save_packages,
    enters_container=True,
    inputs=(
        *("node-version", "node-version-file", "architecture", "check-latest", "registry-url", "scope", "always-auth"),
        *("cache", "package-manager-cache", "cache-dependency-path", "mirror", "mirror-token"),
    ),
    unneeded={"token": NO_TOKEN_NEEDED},
)
