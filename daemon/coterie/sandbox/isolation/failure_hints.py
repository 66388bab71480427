"""Hints for step failures that are caused by job isolation rather than by the workflow."""

from collections.abc import Mapping
from typing import Final

from coterie.sandbox.isolation.isolation import NETWORK_PACKAGES, Confinement
from coterie.system.packages import format_package_command

_PORT_ERRORS: Final = ("already in use", "EADDRINUSE", "port is already allocated")
_PORT_HINT: Final = (
    "If another job or program on this machine is using the port, give each job a private network: "
    "`{}`, and use `isolation: bwrap` with `job_network: true`."
)
_MOVED_SCRIPT_ERRORS: Final = ("bad interpreter", "cannot execute: required file not found")
_MOVED_SCRIPT_HINT: Final = (
    "If the script comes from a cache or an artifact, it may refer to another job's workspace, because paths differ "
    "between jobs unless the isolation level is `bwrap`. Add `${{ github.workspace }}` to the cache key."
)
_CONNECTION_ERRORS: Final = ("Connection refused", "ECONNREFUSED", "Couldn't connect to server")
_STRICT_HINT: Final = (
    "Code from a fork or Dependabot cannot reach this machine or local networks, including proxies. The machine's "
    "owner can allow a host with `untrusted_reaches`."
)
_NOT_STARTED_HINT: Final = "The container did not start. To see why, run the same command with `podman`."
_ID_ERRORS: Final = ("cannot setresuid to", "cannot setresgid to", "insufficient UIDs or GIDs")
MORE_IDS_REMEDY: Final = "use a lower ID, or run Coterie as a user with a larger range in /etc/subuid and /etc/subgid"
_DOCKER_ERRORS: Final = ("connect to the Docker daemon", "connect to the docker API", "newuidmap")
_NO_DOCKER_ERRORS: Final = ("docker: command not found", "docker: not found")
"""In an image, the command comes with the engine."""


def build_failure_hints(confinement: Confinement, engine_remedy: str = "") -> Mapping[str, str]:
    """Return a mapping from substrings of step output to the hints that explain them.

    `engine_remedy` says what is missing if the job has no container engine of its own.
    """
    hints: dict[str, str] = {}
    if confinement.network and confinement.slirp_program is None:
        hints |= dict.fromkeys(_PORT_ERRORS, _PORT_HINT.format(format_package_command(*NETWORK_PACKAGES)))
    if confinement.level != "bwrap":
        hints |= dict.fromkeys(_MOVED_SCRIPT_ERRORS, _MOVED_SCRIPT_HINT)
    if confinement.is_strict:
        hints |= dict.fromkeys(_CONNECTION_ERRORS, _STRICT_HINT)
    if not engine_remedy and confinement.subordinate:
        hints["unable to upgrade to tcp"] = _NOT_STARTED_HINT
        id_hint = f"Containers have {confinement.subordinate[2]} user and group IDs: {MORE_IDS_REMEDY}."
        hints |= dict.fromkeys(_ID_ERRORS, id_hint)
    if engine_remedy and confinement.level != "host":
        errors = (*_DOCKER_ERRORS, *(_NO_DOCKER_ERRORS if confinement.image else ()))
        hints |= dict.fromkeys(errors, f"The job has no container engine of its own: {engine_remedy}.")
    return hints
