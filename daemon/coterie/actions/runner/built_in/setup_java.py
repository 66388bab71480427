"""`actions/setup-java`. Source: actions/setup-java, action.yml and docs/advanced-usage.md."""

import re
from collections.abc import Mapping
from html import escape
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
from coterie.actions.runner.built_in.helper_process import run_helper
from coterie.actions.runner.built_in.tools import NO_TOKEN_NEEDED, Installation, set_up_tool
from coterie.actions.runner.built_in.version_file import parse_version_file, read_version_file
from coterie.actions.runner.job_helpers.setup.version_files import parse_java_version
from coterie.system.machine import get_architecture

_CACHES: Final = {
    "maven": (("~/.m2/repository",), ("**/pom.xml",)),
    "gradle": (("~/.gradle/caches", "~/.gradle/wrapper"), ("**/*.gradle*\n**/gradle-wrapper.properties",)),
    "sbt": (("~/.ivy2/cache", "~/.sbt", "~/.cache/coursier"), ("**/*.sbt\n**/project/build.properties",)),
}
"""The cache directories and dependency files of each build tool."""
_TOOLCHAINS_VARIABLE: Final = "COTERIE_MAVEN_TOOLCHAINS"
"""The entries of toolchains.xml so far, since each use of the action adds to the file."""


async def _set_up_java(call: ActionCall) -> None:
    distribution, package = get_input(call, "distribution"), get_input(call, "java-package", "jdk")
    if package not in ("jdk", "jre"):
        call.warn(f"java-package '{package}' is not supported; using a plain JDK.")
    installations: dict[str, Installation] = {}
    for request in get_multiline_input(call, "java-version") or [await _read_version(call)]:
        range_, early_access, _ = re.sub(r"^1\.(?=[678]\b)", "", request).partition("-ea")
        options: dict[str, str | bool] = {
            "distribution": distribution.lower(),
            "jdk-file": get_input(call, "jdk-file") or get_input(call, "jdkfile"),
            "early-access": bool(early_access),
        }
        java = installations[request] = await set_up_tool(call, "java", range_, options)
        call.env[f"JAVA_HOME_{java.version.partition('.')[0]}_{get_architecture().upper()}"] = java.directory
        if get_lenient_boolean_input(call, "set-default", True):
            call.env["JAVA_HOME"] = java.directory
            call.path.append(f"{java.directory}/bin")
        call.outputs |= {"version": java.version, "path": java.directory, "distribution": distribution}
    await _configure_maven(call, installations)
    if tool := get_input(call, "cache"):
        if tool not in _CACHES:
            raise ActionFailed(f"unknown package manager specified: {tool}")
        paths, files = _CACHES[tool]
        await restore_packages(
            call, f"setup-java-Linux-{tool}", get_multiline_input(call, "cache-path") or paths, files
        )


async def _read_version(call: ActionCall) -> str:
    version_file = read_version_file(call, "java-version-file")
    if version_file is None:
        raise ActionFailed("java-version or java-version-file input expected")
    if version := await parse_version_file(call, parse_java_version, version_file[1]):
        return version
    raise ActionFailed(f"No supported version was found in file {version_file[0]}")


async def _configure_maven(call: ActionCall, installations: Mapping[str, Installation]) -> None:
    """Write settings.xml, with references to the variables that hold the credentials, and toolchains.xml."""
    directory = get_input(call, "settings-path") or f"{call.variables['HOME']}/.m2"
    username = get_input(call, "server-username-env-var") or get_input(call, "server-username", "GITHUB_ACTOR")
    password = get_input(call, "server-password-env-var") or get_input(call, "server-password", "GITHUB_TOKEN")
    servers = [line.split(":") for line in get_multiline_input(call, "mvn-server-credentials")]
    if any(len(server) != 3 for server in servers):
        raise ActionFailed("each line of mvn-server-credentials must be server-id:USERNAME_ENV:PASSWORD_ENV")
    entries = "".join(
        f"<server>{_format_xml(id=id_, username=f'${{env.{user}}}', password=f'${{env.{secret}}}')}</server>\n"
        for id_, user, secret in servers or [[get_input(call, "server-id", "github"), username, password]]
    )
    settings = f"<settings><servers>\n{entries}</servers></settings>\n"
    overwrite = get_lenient_boolean_input(call, "overwrite-settings", True)
    await run_helper(
        call, "setup.tool_setup.write_file", path=f"{directory}/settings.xml", text=settings, overwrite=overwrite
    )
    vendor, ids = (
        get_input(call, "mvn-toolchain-vendor") or get_input(call, "distribution"),
        get_multiline_input(call, "mvn-toolchain-id"),
    )
    toolchains = call.variables.get(_TOOLCHAINS_VARIABLE, "")
    for index, (version, java) in enumerate(installations.items()):
        provides = _format_xml(
            version=version, vendor=vendor, id=ids[index] if index < len(ids) else f"{vendor}_{version}"
        )
        toolchains += (
            f"<toolchain><type>jdk</type><provides>{provides}</provides>"
            f"<configuration>{_format_xml(jdkHome=java.directory)}</configuration></toolchain>"
        )
    call.env[_TOOLCHAINS_VARIABLE] = toolchains
    text = f"<toolchains>{toolchains}</toolchains>\n"
    await run_helper(call, "setup.tool_setup.write_file", path=f"{directory}/toolchains.xml", text=text, overwrite=True)


def _format_xml(**elements: str) -> str:
    return "".join(f"<{name}>{escape(text)}</{name}>" for name, text in elements.items())


async def _save_cache(call: ActionCall) -> None:
    if not get_lenient_boolean_input(call, "cache-read-only"):
        await save_packages(call)


SETUP_JAVA: Final = BuiltInAction(
    main=_set_up_java,
    post=_save_cache,
    enters_container=True,
    inputs=(
        *("java-version", "java-version-file", "distribution", "java-package", "architecture", "jdk-file", "jdkFile"),
        *("check-latest", "set-default", "server-id", "server-username-env-var", "server-username"),
        *("server-password-env-var", "server-password", "mvn-server-credentials", "settings-path"),
        *("overwrite-settings", "cache", "cache-dependency-path", "cache-path", "cache-read-only"),
        *("mvn-toolchain-id", "mvn-toolchain-vendor"),
    ),
    unsupported={
        **dict.fromkeys(
            ("gpg-private-key", "gpg-passphrase-env-var", "gpg-passphrase"),
            "import the key with `gpg --import` in a step",
        ),
        **dict.fromkeys(("verify-signature", "verify-signature-public-key"), "downloads are verified by checksum only"),
        **dict.fromkeys(
            ("mvn-repositories", "mvn-repositories-include-central", "mvn-repositories-prioritize-central"),
            "declare repositories in pom.xml",
        ),
        **dict.fromkeys(
            ("force-download", "cache-jdk"), "a JDK is downloaded only if it is missing, and is then cached"
        ),
        "show-download-progress": "pass --no-transfer-progress to Maven to hide the progress",
        "problem-matcher": "built-in actions add no problem matchers",
    },
    unneeded={"token": NO_TOKEN_NEEDED, "job-status": "the job's status is known"},
)
