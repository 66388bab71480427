"""Finds the ports that a job cannot publish because it shares the machine's network."""

import errno
import re
import socket
from collections.abc import Iterable, Iterator
from typing import Final

from coterie.app.local.obstacle import Conflict, Obstacle
from coterie.features.prediction.compose_builds import list_compose_services, list_texts
from coterie.features.prediction.machine import Machine
from coterie.features.prediction.program_calls import ProgramCall, RepositoryFiles
from coterie.formats.hosts import PORT_MAX

_FIXED_PORT: Final = re.compile(r"(?:127\.0\.0\.1:|0\.0\.0\.0:)?(\d{1,5}):\d+(?:/tcp)?", re.ASCII)
_PUBLISH: Final = re.compile(r"(?:^|\s)(?:-p[ =]?|--publish[ =])(\S+)")
_FIX: Final = "publish another port, or give jobs a private network (see docs/concepts/isolation.md)"


def list_publish_options(options: str) -> list[str]:
    return _PUBLISH.findall(options)


def list_published_ports(call: ProgramCall, files: RepositoryFiles) -> Iterator[str]:
    """Yield the mappings of a call of an engine's client, including the short ones in a Compose file."""
    words = call.engine_arguments
    if "run" in words:
        yield from list_publish_options(" ".join(words))
    elif words[:1] == ("compose",):
        for service in list_compose_services(words[1:], call.directory, files):
            yield from list_texts(service.settings.get("ports"))


def find_unavailable_ports(mappings: Iterable[str], machine: Machine) -> Iterator[Obstacle]:
    """`mappings` are values of `--publish`. Obstacles are conditional, because a port can be free by then."""
    for port in sorted({int(match[1]) for match in map(_FIXED_PORT.fullmatch, mappings) if match}):
        error = _try_port(port) if port <= PORT_MAX and machine.shares_network else None
        if error == errno.EADDRINUSE:
            yield Obstacle("service", f"port {port} is in use on this machine", _FIX, is_conditional=True)
        elif error == errno.EACCES and machine.podman_version:
            problem = f"rootless Podman cannot publish port {port} on this machine"
            yield Obstacle("service", problem, _FIX, is_conditional=True)
        elif port and machine.shares_network:
            yield Conflict("service", f"concurrent jobs cannot all publish port {port}", _FIX, is_conditional=True)


def _try_port(port: int) -> int | None:
    """Return the error that a server would get. The socket does not listen, so it accepts no connection."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            return error.errno
    return None
