"""Validates and builds container options.

When jobs are isolated, a container of the machine's engine must not bypass the isolation: it can access only the job's
directories. A job's own engine is inside the sandbox, so it accepts every option.
"""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

from coterie.actions.runner.containers.docker_client import find_daemon_variables
from coterie.actions.runner.containers.engine import Engine
from coterie.actions.runner.containers.gpu_options import build_gpu_options
from coterie.actions.runner.containers.job_engine import JobEngine
from coterie.actions.runner.containers.ulimits import lower_ulimit
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.gpu_pool import NO_GPU_ACCESS, GpuAccess
from coterie.sandbox.isolation.isolation import Level, ResourceLimits
from coterie.sandbox.workspace import Workspace
from coterie.system.directories import open_directory
from coterie.system.symlinks import resolve_links

_ALLOWED_FLAGS: Final = frozenset(
    {"--init", "--no-healthcheck", "--interactive", "--tty", "--read-only", "-i", "-t", "-it"}
)
_ALLOWED_VALUE_OPTIONS: Final = frozenset(
    (
        *("--add-host", "--cap-drop", "--cpu-shares", "--cpus", "--dns", "--dns-option", "--dns-search", "--env", "-e"),
        *("--expose", "--health-cmd", "--health-interval", "--health-retries", "--health-start-interval"),
        *("--health-start-period", "--health-timeout", "--hostname", "-h", "--label", "-l", "--mac-address"),
        *("--memory", "-m", "--name", "--network-alias", "--pids-limit", "--platform", "--publish", "-p", "--pull"),
        *("--shm-size", "--stop-signal", "--stop-timeout", "--tmpfs", "--ulimit", "--user", "-u", "--workdir", "-w"),
        *("--gpus", "--entrypoint", "--restart", "--memory-swap", "--memory-reservation", "--memory-swappiness"),
        *("--cpuset-cpus", "--domainname", "-c", "--mount", "--volume", "-v"),
    )
)
_SOCKET: Final = "/var/run/docker.sock"


@dataclass(frozen=True, slots=True)
class ContainerRules:
    """The rules for one job's containers. `owner` is the name prefix of all of the job's engine resources."""

    engine: Engine
    owner: str
    workspace: Workspace
    level: Level
    limits: ResourceLimits
    network: bool
    gpus: GpuAccess = NO_GPU_ACCESS

    @property
    def _is_restricted(self) -> bool:
        return self.level != "host" and not isinstance(self.engine, JobEngine)

    def parse_options(self, text: str) -> list[str]:
        """Split a container's `options` into arguments.

        Raise JobStepFailed for an option that would break isolation.
        """
        try:
            arguments = shlex.split(text)
        except ValueError as error:
            raise JobStepFailed(f"cannot parse the container options {text!r}: {error}") from None
        others = _remove_gpus_option(arguments)
        if others == arguments or (self.level == "host" and not self.gpus.reserved):
            return self._isolate_options(arguments)
        if not self.gpus.nodes:
            raise JobStepFailed("container option '--gpus' requires a GPU: add the label `gpu` to the job's `runs-on`")
        # Reserved GPUs are among the enforced options.
        shared = [] if self.gpus.reserved else build_gpu_options(self.gpus, is_podman=self.engine.is_podman)
        return [*self._isolate_options(others), *shared]

    def _isolate_options(self, arguments: list[str]) -> list[str]:
        if isinstance(self.engine, JobEngine):
            return [
                self._lower_ulimit(word) if previous == "--ulimit" or word.startswith("--ulimit=") else word
                for previous, word in pairwise(("", *arguments))
            ]
        if not self._is_restricted:
            return arguments
        if refused := find_refused_option(arguments):
            raise JobStepFailed(
                f"container option '{refused}' is not allowed because jobs are isolated ({self.level}). The "
                "machine's owner can allow it with `isolation: host`."
            )
        return [word for name, value in _iter_options(arguments) for word in self._isolate_option(name, value)]

    def _lower_ulimit(self, text: str) -> str:
        """Reduce a ulimit to the job's. The engine's hook does that only for a container's first process."""
        return lower_ulimit(text, nofile=self.limits.files, fsize=self.limits.disk, nproc=self.limits.processes)

    def _isolate_option(self, name: str, value: str) -> list[str]:
        if name in _ALLOWED_FLAGS:
            return [f"{name}={value}" if value else name]
        if name == "--name":  # names are global, so two jobs could collide, and an alias gives the same hostname
            return ["--network-alias", value]
        if name in ("--volume", "-v"):
            return [name, self.resolve_volume(value)]
        # These would keep a container after a reboot, or add swap to the job's memory limit.
        return [] if name in ("--restart", "--memory-swap") else [name, value]

    def resolve_volume(self, text: str) -> str:
        """Return the value for `--volume`. Named volumes are private to the job and are removed with it.

        Raise JobStepFailed for a host directory that the job may not access.
        """
        source, colon, target = text.partition(":")
        if not colon or target in ("ro", "rw"):
            return text  # an anonymous volume
        if not source.startswith(("/", ".", "~")):
            return text if isinstance(self.engine, JobEngine) else f"{self.owner}-{source}:{target}"
        directory, job_root = os.path.normpath(self.workspace.to_host(source)), os.path.realpath(self.workspace.root)
        if (resolved := resolve_links(Path(directory))) and Path(job_root) in resolved.parents:
            try:  # Docker creates it too. A container that is already running may add symlinks meanwhile.
                with open_directory(Path(job_root), resolved.relative_to(job_root).parts, creates=True):
                    pass
            except OSError as error:
                raise JobStepFailed(f"cannot create the directory of volume '{text}': {error.strerror}") from None
        elif self._is_restricted:
            raise JobStepFailed(
                f"volume '{text}' is not allowed because jobs are isolated ({self.level}) and can mount only "
                "their own directories. The machine's owner can allow it with `isolation: host`."
            )
        return f"{directory}:{target}"

    def get_build_options(self) -> list[str]:
        """Return the options for every image build. Engines do not support a process limit for builds."""
        limits = ["--memory", str(self.limits.memory)] if self.limits.memory and "memory" in self.engine.limits else []
        return [*limits, *([] if self.network else ["--network", "none"])]

    def build_enforced_options(self, workflow_options: Sequence[str] = ()) -> list[str]:
        """Return the options for every container: the job's limits and GPUs and the Docker socket, if steps have one.

        These go last and override the workflow's options, but lower limits in `workflow_options` are honored.
        """
        limits, supported, requested = self.limits, self.engine.limits, dict(_iter_options(workflow_options))
        arguments: list[str] = ["--stop-timeout", "0"]
        if limits.memory and "memory" in supported:
            limit = min(
                limits.memory, _parse_size(requested.get("--memory") or requested.get("-m", "")) or limits.memory
            )
            arguments += ["--memory", str(limit)]
        if limits.cpus and "cpu" in supported:
            arguments += ["--cpus", f"{min(limits.cpus, _parse_number(requested.get('--cpus', '')) or limits.cpus):g}"]
        if limits.processes and "pids" in supported:
            limit = min(limits.processes, int(_parse_number(requested.get("--pids-limit", ""))) or limits.processes)
            arguments += ["--pids-limit", str(limit)]
        if self.gpus.reserved:
            arguments += build_gpu_options(self.gpus, is_podman=self.engine.is_podman)
        if isinstance(self.engine, JobEngine):
            arguments += ["--volume", f"{_SOCKET}:{_SOCKET}"]
        elif self.level == "host" and not self.engine.is_podman:
            own = find_daemon_variables().get("DOCKER_HOST", "").removeprefix("unix://")
            if source := next(filter(os.path.exists, (own, _SOCKET) if self.engine.is_rootless else (_SOCKET,)), ""):
                arguments += ["--volume", f"{source}:{_SOCKET}"]
        return arguments


def find_refused_option(arguments: Sequence[str]) -> str:
    """Return the first option that the machine's engine does not get from a sandboxed job, or an empty string."""
    for name, value in _iter_options(arguments):
        if (
            name not in _ALLOWED_FLAGS | _ALLOWED_VALUE_OPTIONS
            or (name in ("--env", "-e") and "=" not in value)  # it would copy a variable of the daemon
            or (name == "--mount" and not _is_tmpfs_mount(value))
            or (name in ("--volume", "-v") and ":" in value and value.startswith(("/", ".", "~")))
        ):
            return name
    return ""


def _is_tmpfs_mount(text: str) -> bool:
    # Without control groups, files in a container's tmpfs or /dev/shm count toward neither job_memory nor job_disk.
    fields = text.split(",")
    return "type=tmpfs" in fields and all(map(_TMPFS_FIELD.fullmatch, fields))


_TMPFS_FIELD: Final = re.compile(r"type=tmpfs|(destination|dst|target|tmpfs-size|tmpfs-mode)=[\w./-]+|readonly|ro")
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?) ?([kmgtp]?)(?:i?b)?", re.IGNORECASE | re.ASCII)
_UNITS: Final = ("", "k", "m", "g", "t", "p")


def _parse_size(text: str) -> int:
    """Parse a size such as 512m into bytes, as engines do. Return 0 if it is invalid."""
    match = _SIZE.fullmatch(text)
    return int(float(match[1]) * 1024 ** _UNITS.index(match[2].lower())) if match else 0


def _parse_number(text: str) -> float:
    return float(text) if re.fullmatch(r"\d+(\.\d+)?", text, re.ASCII) else 0.0


def format_port_option(text: str) -> str:
    """Return the value for `--publish`, bound to loopback unless the workflow specifies an address."""
    if text.count(":") > 1 or "[" in text:
        return text
    return f"127.0.0.1:{text}" if ":" in text else f"127.0.0.1::{text}"


def _remove_gpus_option(arguments: Sequence[str]) -> list[str]:
    """Return the arguments without `--gpus` and its value."""
    remaining: list[str] = []
    pending = iter(arguments)
    for argument in pending:
        option = [argument, *islice(pending, 1 if argument in _ALLOWED_VALUE_OPTIONS else 0)]
        if argument.partition("=")[0] != "--gpus":
            remaining += option
    return remaining


def _iter_options(arguments: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each option."""
    pending = iter(arguments)
    for argument in pending:
        name, equals, value = argument.partition("=")
        yield name, next(pending, "") if name in _ALLOWED_VALUE_OPTIONS and not equals else value
