"""The services of one job: starts them, waits for them, and tells in the end what they said.

Source: actions/runner, ContainerOperationProvider.cs.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

from coterie.runner.containers.creation import Creation, words_of
from coterie.runner.containers.engine import EngineFailed
from coterie.runner.containers.engines import Inspected, is_healthy
from coterie.runner.containers.spec import ContainerSpec
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import CannotStart, LimitExceeded, SupervisorLost
from coterie_protocols.workflow.model import Json

LINES_MAX: Final = 1000
"""The last lines of each service that get into the job's log."""
OpenPort = Callable[[int, int], Awaitable[None]]
"""Lets the steps of the job reach a port of this machine's loopback, as the second port of their own."""
_FIXED: Final = re.compile(r"(?:127\.0\.0\.1:)?(\d+):(\d+)(?:/tcp)?", re.ASCII)


class Services:
    """The services that have been started, by name. `open_port` is for jobs that have a network of their own."""

    def __init__(self, creation: Creation, open_port: OpenPort | None) -> None:
        self._creation = creation
        self._open_port = open_port
        self._started = dict[str, Inspected]()

    def context(self, network: str) -> dict[str, Json]:
        """The context `job.services`."""
        return {
            name: {"id": made.id, "network": network, "ports": dict(made.ports)} for name, made in self._started.items()
        }

    def host_options(self) -> list[str]:
        """The options by which a container knows the addresses of the services."""
        # Podman's name server forgets names for a moment when other containers come and go.
        known = self._started if self._creation.client.engine.is_podman else {}
        return [word for name, made in known.items() for word in ("--add-host", f"{name}:{made.address}")]

    async def start(self, name: str, spec: ContainerSpec, network: Sequence[str]) -> None:
        """Starts one with the options that join it to the job's network. Raises JobStepFailed."""
        write = self._creation.write
        write(f"##[group]Starting the service {name} {spec.image} ({self._creation.client.engine})")
        entrypoint = words_of(spec.entrypoint)
        options = [*network, "--network-alias", name, *(["--entrypoint", entrypoint[0]] if entrypoint else [])]
        arguments = [*entrypoint[1:], *words_of(spec.command)]
        if self._open_port is None:
            self._started[name] = await self._creation.start(spec, options, {}, arguments)
        else:
            spec, fixed = without_fixed_ports(spec)
            made = await self._creation.start(spec, options, {}, arguments)
            self._started[name] = replace(made, ports={**made.ports, **fixed})
            for inside, port in made.ports.items():
                await self._open_port(int(port), int(fixed.get(inside, port)))
        write("##[endgroup]")

    async def until_healthy(self, name: str, spec: ContainerSpec) -> None:
        """Waits until its check passes, if it has one. Raises JobStepFailed."""
        engine, write = self._creation.client.engine, self._creation.write
        try:
            healthy = await is_healthy(engine, self._started[name].id, lambda: write(f"Waiting for the service {name}"))
        except EngineFailed as error:
            raise JobStepFailed(f"{engine}: {error}") from None
        if not healthy:
            raise JobStepFailed(f"The service {name} ({spec.image}) does not become healthy")

    async def tell_logs(self) -> None:
        """Writes what they said into the job's log."""
        client, write = self._creation.client, self._creation.write
        for name, made in self._started.items():
            write(f"##[group]What the service {name} said")
            try:
                await client.run("logs", "--tail", str(LINES_MAX), made.id, listener=write)
            except (CannotStart, SupervisorLost, LimitExceeded) as error:
                write(f"##[warning]It cannot be read: {error}")
            write("##[endgroup]")


def without_fixed_ports(spec: ContainerSpec) -> tuple[ContainerSpec, dict[str, str]]:
    """The service at free ports of this machine, and the ports of the job that stand for them.

    So two jobs with networks of their own can ask for the same port.
    """
    found = [(port, _FIXED.fullmatch(port)) for port in spec.ports]
    fixed = {match[2]: match[1] for _, match in found if match}
    return replace(spec, ports=tuple(match[2] if match else port for port, match in found)), fixed
