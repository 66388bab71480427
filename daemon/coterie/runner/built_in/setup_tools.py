"""`actions/setup-node`, `actions/setup-go` and `actions/setup-java`, using the toolchains installed on this machine.

Source: actions/setup-{node,go,java}, action.yml and src.
"""

import json
import re
from contextlib import suppress
from typing import Any, Final, cast

from coterie.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
    get_multiline_input,
)
from coterie.runner.built_in.cache import restore_packages, save_packages
from coterie.runner.built_in.helper_process import generate_file_name
from coterie.runner.built_in.tools import set_up_tool
from coterie.runner.built_in.version_file import (
    parse_node_version,
    parse_tool_version,
    read_project_file,
    read_version_file,
)
from coterie.system.machine import get_architecture

_ANY_NODE: Final = frozenset({"latest", "current", "node"})
_NODE_LTS: Final = {
    "argon": 4,
    "boron": 6,
    "carbon": 8,
    "dubnium": 10,
    "erbium": 12,
    "fermium": 14,
    "gallium": 16,
    "hydrogen": 18,
    "iron": 20,
    "jod": 22,
    "krypton": 24,
}
"""LTS release lines by their code names in nodejs.org/dist/index.json. Later LTS lines also have even numbers."""
_NODE_CACHES: Final = {
    "npm": (("~/.npm",), ("package-lock.json", "npm-shrinkwrap.json", "yarn.lock")),
    "yarn": (("~/.cache/yarn", "~/.yarn/berry/cache"), ("yarn.lock",)),
    "pnpm": (("~/.local/share/pnpm/store",), ("pnpm-lock.yaml",)),
}
"""The cache directories and lock files of each package manager."""
_NPM: Final = re.compile(r"\^?npm(@.*)?")


async def _set_up_node(call: ActionCall) -> None:
    range_ = _resolve_node_alias(get_input(call, "node-version") or _read_node_version(call))
    version, directory = (await set_up_tool(call, "node", range_))[0]
    call.outputs["node-version"] = f"v{version}"
    call.env["npm_config_prefix"] = directory  # so that later steps find what `npm install --global` installs
    if get_input(call, "registry-url"):
        _write_npmrc(call, get_input(call, "registry-url"))
    manager = get_input(call, "cache") or _detect_package_manager(call)
    if manager:
        if manager not in _NODE_CACHES:
            raise ActionFailed(f"Caching for '{manager}' is not supported")
        await restore_packages(call, f"node-cache-Linux-{manager}", *_NODE_CACHES[manager])


def _read_node_version(call: ActionCall) -> str:
    """Read the Node.js version from a file in the workspace. Default to any version."""
    version_file = read_version_file(call, "node-version-file")
    if version_file is None:
        return "x"
    version = parse_node_version(version_file[1])
    if not version:
        call.write(f"##[warning]Could not determine node version from {version_file[0]}. Falling back")
    return version or "x"


def _resolve_node_alias(requested: str) -> str:
    """Convert an alias such as `latest` or `lts/iron` to a version range."""
    if requested in _ANY_NODE:
        return "x"
    name = requested.lower().removeprefix("lts/")
    if name == requested.lower():
        return requested
    if name == "*":
        return " || ".join(str(major) for major in range(4, 100, 2))
    if re.fullmatch(r"-\d+", name) and int(name[1:]) < len(_NODE_LTS):
        return str(sorted(_NODE_LTS.values())[int(name) - 1])  # lts/-n is the nth line before the latest
    if name not in _NODE_LTS:
        raise ActionFailed(f"Unable to find LTS release '{name}' for Node version '{requested}'.")
    return str(_NODE_LTS[name])


def _write_npmrc(call: ActionCall, registry: str) -> None:
    """Write an .npmrc for `registry` that takes the token from NODE_AUTH_TOKEN."""
    registry = registry.rstrip("/") + "/"
    scope = get_input(call, "scope")
    if not scope and "npm.pkg.github.com" in registry:
        scope = str(call.github.get("repository_owner") or "")
    scope = f"@{scope.removeprefix('@').lower()}:" if scope else ""
    content = f"{registry.partition(':')[2]}:_authToken=${{NODE_AUTH_TOKEN}}\n{scope}registry={registry}"
    name = generate_file_name("npmrc")
    call.exchange.create(name, content.encode())
    call.env["NPM_CONFIG_USERCONFIG"] = call.exchange.get_path(name)
    # If the variable is unset, every npm command fails, even those that need no token.
    call.env["NODE_AUTH_TOKEN"] = call.variables.get("NODE_AUTH_TOKEN") or "XXXXX-XXXXX-XXXXX-XXXXX"


def _detect_package_manager(call: ActionCall) -> str:
    """Return "npm" if package.json declares it as the package manager and automatic caching is enabled."""
    if not get_lenient_boolean_input(call, "package-manager-cache", True):
        return ""
    package: Any = None
    with suppress(ValueError):
        package = json.loads(read_project_file(call, call.workspace.source / "package.json") or "null")
    manager = cast(dict[str, Any], package).get("packageManager") if isinstance(package, dict) else None
    return "npm" if isinstance(manager, str) and _NPM.fullmatch(manager) else ""


SETUP_NODE: Final = BuiltInAction(main=_set_up_node, post=save_packages)


_GO_DIRECTIVE: Final = re.compile(r"^(?:toolchain go|go )(\d+(?:\.\d+)*)", re.MULTILINE)
_GO_CACHES: Final = ("~/go/pkg/mod", "~/.cache/go-build")


async def _set_up_go(call: ActionCall) -> None:
    range_ = get_input(call, "go-version") or _read_go_version(call)
    version, _ = (await set_up_tool(call, "go", "x" if range_ in ("stable", "oldstable") else range_))[0]
    call.outputs["go-version"] = version
    call.path.append(f"{call.workspace.home}/go/bin")
    if get_lenient_boolean_input(call, "cache", True):
        try:
            await restore_packages(call, f"setup-go-Linux-go-{version}", _GO_CACHES, ("go.mod", "go.sum"))
        except ActionFailed as error:
            call.write(f"##[warning]Restore cache failed: {error}")


def _read_go_version(call: ActionCall) -> str:
    """Read the Go version from a file in the workspace. Default to any version.

    The version in go.mod or go.work is treated as a minimum.
    """
    version_file = read_version_file(call, "go-version-file")
    if version_file is None:
        return "x"
    path, content = version_file
    if path.name not in ("go.mod", "go.work"):
        return parse_tool_version(content, "golang")
    match = _GO_DIRECTIVE.search(content)
    return f">={match[1]}" if match else "x"


SETUP_GO: Final = BuiltInAction(main=_set_up_go, post=save_packages)


_JAVA_CACHES: Final = {
    "maven": (("~/.m2/repository",), ("**/pom.xml",)),
    "gradle": (("~/.gradle/caches", "~/.gradle/wrapper"), ("**/*.gradle*\n**/gradle-wrapper.properties",)),
    "sbt": (("~/.ivy2/cache", "~/.sbt", "~/.cache/coursier"), ("**/*.sbt\n**/project/build.properties",)),
}
"""The cache directories and dependency files of each build tool."""


async def _set_up_java(call: ActionCall) -> None:
    ranges = get_multiline_input(call, "java-version") or _read_java_versions(call)
    installations = await set_up_tool(call, "java", *(range_.removesuffix("-ea") for range_ in ranges))
    for version, directory in installations:
        call.env[f"JAVA_HOME_{version.partition('.')[0]}_{get_architecture().upper()}"] = directory
        call.env["JAVA_HOME"] = directory
    call.outputs.update(
        {"version": installations[-1][0], "path": installations[-1][1], "distribution": get_input(call, "distribution")}
    )
    tool = get_input(call, "cache")
    if tool:
        if tool not in _JAVA_CACHES:
            raise ActionFailed(f"unknown package manager specified: {tool}")
        await restore_packages(call, f"setup-java-Linux-{tool}", *_JAVA_CACHES[tool])


def _read_java_versions(call: ActionCall) -> list[str]:
    version_file = read_version_file(call, "java-version-file")
    if version_file is None:
        raise ActionFailed("java-version or java-version-file input expected")
    match = re.search(r"\d+(?:\.\d+)*", parse_tool_version(version_file[1], "java|java="))
    if match is None:
        raise ActionFailed(f"No supported version was found in file {version_file[0]}")
    return [match[0]]


SETUP_JAVA: Final = BuiltInAction(main=_set_up_java, post=save_packages)
