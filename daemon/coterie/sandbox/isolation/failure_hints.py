"""Hints for step failures that are caused by job isolation rather than by the workflow."""

import os
from collections.abc import Mapping
from typing import Final

from coterie.sandbox.isolation.isolation import Confinement

DOCKER_SOCKET: Final = "/var/run/docker.sock"
_PORT_ERRORS: Final = ("already in use", "EADDRINUSE", "port is already allocated")
_PORT_HINT: Final = (
    "If another job or program on this machine is using the port, set `job_network: own` "
    "(COTERIE_JOB_NETWORK=own) to give each job a private network."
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
_DOCKER_HINT: Final = (
    "Isolated jobs cannot access the host's Docker daemon. To allow it, set `isolation: host` (--isolation host)."
)


def build_failure_hints(confinement: Confinement, docker_socket: str = DOCKER_SOCKET) -> Mapping[str, str]:
    """Return a mapping from substrings of step output to the hints that explain them."""
    hints: dict[str, str] = {}
    if confinement.network and confinement.slirp_program is None:
        hints |= dict.fromkeys(_PORT_ERRORS, _PORT_HINT)
    if confinement.level != "bwrap":
        hints |= dict.fromkeys(_MOVED_SCRIPT_ERRORS, _MOVED_SCRIPT_HINT)
    if confinement.is_strict:
        hints |= dict.fromkeys(_CONNECTION_ERRORS, _STRICT_HINT)
    elif confinement.level != "host" and os.path.exists(docker_socket):
        hints["connect to the Docker daemon"] = _DOCKER_HINT
    return hints
