"""Starts the service containers of one job, waits until they are healthy, and logs their output at the end.

Source: actions/runner, ContainerOperationProvider.cs.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

from coterie.actions.runner.containers.engine import EngineFailed
from coterie.actions.runner.containers.engines import ContainerInfo, wait_until_healthy
from coterie.actions.runner.containers.factory import ContainerFactory, split_command
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import CannotStart, LimitExceeded, SupervisorLost
from coterie_protocols.workflow.model import Json

LINES_MAX: Final = 1000
"""The number of trailing output lines of each service that are copied to the job's log."""
OpenPort = Callable[[int, int], Awaitable[None]]
"""Makes a host loopback port (first argument) reachable at a port in the job's network (second argument)."""
_FIXED_PORT: Final = re.compile(r"(?:127\.0\.0\.1:)?(\d+):(\d+)(?:/tcp)?", re.ASCII)


class ServiceContainers:
    """The started service containers by name. `open_port` is set for jobs that have a private network."""

    def __init__(self, factory: ContainerFactory, open_port: OpenPort | None) -> None:
        self._factory = factory
        self._open_port = open_port
        self._started = dict[str, ContainerInfo]()

    def build_context(self, network: str) -> dict[str, Json]:
        """Return the `job.services` context."""
        return {
            name: {"id": container.id, "network": network, "ports": dict(container.ports)}
            for name, container in self._started.items()
        }

    def build_host_options(self) -> list[str]:
        """Return the `--add-host` options that give a container the addresses of the services."""
        # Podman's DNS server briefly fails to resolve names when other containers start or stop.
        services = self._started if self._factory.client.engine.is_podman else {}
        return [word for name, container in services.items() for word in ("--add-host", f"{name}:{container.address}")]

    async def start(self, name: str, spec: ContainerSpec, network: Sequence[str]) -> None:
        """Start a service. `network` holds the options that attach it to the job's network. Raise JobStepFailed."""
        write = self._factory.write
        write(f"##[group]Starting service {name} {spec.image} ({self._factory.client.engine})")
        entrypoint = split_command(spec.entrypoint)
        options = [*network, "--network-alias", name, *(["--entrypoint", entrypoint[0]] if entrypoint else [])]
        arguments = [*entrypoint[1:], *split_command(spec.command)]
        if self._open_port is None:
            self._started[name] = await self._factory.start(spec, options, {}, arguments)
        else:
            spec, fixed = remove_fixed_ports(spec)
            container = await self._factory.start(spec, options, {}, arguments)
            self._started[name] = replace(container, ports={**container.ports, **fixed})
            for container_port, port in container.ports.items():
                await self._open_port(int(port), int(fixed.get(container_port, port)))
        write("##[endgroup]")

    async def wait_until_healthy(self, name: str, spec: ContainerSpec) -> None:
        """Wait until the service's health check passes, if it has one. Raise JobStepFailed if it does not."""
        engine, write = self._factory.client.engine, self._factory.write
        try:
            healthy = await wait_until_healthy(
                engine, self._started[name].id, lambda: write(f"Waiting for the service {name}")
            )
        except EngineFailed as error:
            raise JobStepFailed(f"{engine}: {error}") from None
        if not healthy:
            raise JobStepFailed(f"service {name} ({spec.image}) did not become healthy")

    async def write_logs(self) -> None:
        """Copy the output of the services to the job's log."""
        client, write = self._factory.client, self._factory.write
        for name, container in self._started.items():
            write(f"##[group]Logs of service {name}")
            try:
                await client.run("logs", "--tail", str(LINES_MAX), container.id, listener=write)
            except (CannotStart, SupervisorLost, LimitExceeded) as error:
                write(f"##[warning]cannot read the service's logs: {error}")
            write("##[endgroup]")


def remove_fixed_ports(spec: ContainerSpec) -> tuple[ContainerSpec, dict[str, str]]:
    """Return `spec` with ephemeral host ports, and the fixed port that the job requested for each container port.

    This lets two jobs with private networks request the same port.
    """
    port_matches = [(port, _FIXED_PORT.fullmatch(port)) for port in spec.ports]
    fixed = {match[2]: match[1] for _, match in port_matches if match}
    return replace(spec, ports=tuple(match[2] if match else port for port, match in port_matches)), fixed
