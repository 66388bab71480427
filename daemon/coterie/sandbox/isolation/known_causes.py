"""Explains failures of steps that come from how jobs are kept apart here, and not from the workflow."""

import os
from collections.abc import Mapping
from typing import Final

from coterie.sandbox.isolation.isolation import Confinement

DOCKER_SOCKET: Final = "/var/run/docker.sock"
_PORT: Final = (
    "If another job or program of this machine has the port: `job_network: own` (COTERIE_JOB_NETWORK=own) gives each "
    "job its own ports."
)
_DOCKER: Final = (
    "Isolated jobs do not reach the Docker of this machine: that takes `isolation: host` (--isolation host)."
)


def known_causes(confinement: Confinement, docker_socket: str = DOCKER_SOCKET) -> Mapping[str, str]:
    """What steps may print when they fail for such a reason, each with its explanation."""
    causes: dict[str, str] = {}
    if confinement.network and confinement.gateway is None:
        causes["ddress already in use"] = _PORT
    if confinement.level != "host" and os.path.exists(docker_socket):
        causes["connect to the Docker daemon"] = _DOCKER
    return causes
