"""The rules for the options of containers.

Where jobs are isolated, a container must not be a way around it: it gets nothing of the machine but the job's folders.
"""

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from coterie.runner.containers.engine import Engine
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.isolation import Level, Limits
from coterie.sandbox.workspace import Workspace

_FLAGS: Final = frozenset({"--init", "--no-healthcheck", "--interactive", "--tty", "--read-only", "-i", "-t", "-it"})
_VALUES: Final = frozenset(
    (
        *("--add-host", "--cap-drop", "--cpu-shares", "--cpus", "--dns", "--dns-option", "--dns-search", "--env", "-e"),
        *("--expose", "--health-cmd", "--health-interval", "--health-retries", "--health-start-interval"),
        *("--health-start-period", "--health-timeout", "--hostname", "-h", "--label", "-l", "--mac-address"),
        *("--memory", "-m", "--name", "--network-alias", "--pids-limit", "--platform", "--publish", "-p", "--pull"),
        *("--shm-size", "--stop-signal", "--stop-timeout", "--tmpfs", "--ulimit", "--user", "-u", "--workdir", "-w"),
    )
)
_SOCKET: Final = "/var/run/docker.sock"


@dataclass(frozen=True, slots=True)
class ContainerRules:
    """The rules for the containers of one job. `owner` begins the names of all that is made for it."""

    engine: Engine
    owner: str
    workspace: Workspace
    level: Level
    limits: Limits
    network: bool

    def options(self, text: str) -> list[str]:
        """`options` of a container as separate words. Raises JobStepFailed for one that would lead out of the job."""
        try:
            words = shlex.split(text)
        except ValueError as error:
            raise JobStepFailed(f"The container options {text!r} cannot be read: {error}") from None
        if self.level != "host":
            for name, value in _named(words):
                # `--env NAME` alone would bring the variable from the daemon's environment.
                if name not in _FLAGS | _VALUES or (name in ("--env", "-e") and "=" not in value):
                    raise JobStepFailed(
                        f"The container option '{name}' is not allowed here: jobs are isolated ({self.level}). "
                        "The machine's owner can allow it by `isolation: host`."
                    )
            # A name is the engine's, and two jobs may ask for the same; what reaches the container reaches an alias.
            return [re.sub("^--name(?==|$)", "--network-alias", word) for word in words]
        return words

    def volume(self, text: str) -> str:
        """A volume: a named one is the job's own, and ends with it. Raises JobStepFailed for the machine's folders."""
        source, colon, rest = text.partition(":")
        if not colon or rest in ("ro", "rw"):
            return text  # without a name
        if not source.startswith(("/", ".", "~")):
            return f"{self.owner}-{source}:{rest}"
        folder, own = os.path.normpath(source), os.path.realpath(self.workspace.root)
        if os.path.realpath(folder).startswith(own + "/"):
            os.makedirs(folder, exist_ok=True)  # as docker does
        elif self.level != "host":
            raise JobStepFailed(
                f"The volume '{text}' is not allowed here: jobs are isolated ({self.level}), and see nothing of this "
                "machine but their own folders. The machine's owner can allow it by `isolation: host`."
            )
        return f"{folder}:{rest}"

    def build_options(self) -> list[str]:
        """Options of every build of an image. Engines know no limit of processes for it."""
        limits = ["--memory", str(self.limits.memory)] if self.limits.memory and "memory" in self.engine.limits else []
        return [*limits, *([] if self.network else ["--network", "none"])]

    def own_options(self, asked: Sequence[str] = ()) -> list[str]:
        """Options of every container: the limits of the job, and where nothing is isolated the engine's own socket.

        These stand last, and so undo those of the workflow: `asked` are its options, which may set lower limits.
        """
        limits, can, lower = self.limits, self.engine.limits, dict(_named(asked))
        words: list[str] = ["--stop-timeout", "0"]
        if limits.memory and "memory" in can:
            least = min(limits.memory, _bytes(lower.get("--memory") or lower.get("-m", "")) or limits.memory)
            words += ["--memory", str(least)]
        if limits.cpus and "cpu" in can:
            words += ["--cpus", f"{min(limits.cpus, _number(lower.get('--cpus', '')) or limits.cpus):g}"]
        if limits.processes and "pids" in can:
            least = min(limits.processes, int(_number(lower.get("--pids-limit", ""))) or limits.processes)
            words += ["--pids-limit", str(least)]
        if self.level == "host" and not self.engine.is_podman and os.path.exists(_SOCKET):
            words += ["--volume", f"{_SOCKET}:{_SOCKET}"]
        return words


_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?) ?([kmgtp]?)(?:i?b)?", re.IGNORECASE | re.ASCII)
_UNITS: Final = ("", "k", "m", "g", "t", "p")


def _bytes(text: str) -> int:
    """A size as engines read it, such as 512m; 0 for what is none."""
    found = _SIZE.fullmatch(text)
    return int(float(found[1]) * 1024 ** _UNITS.index(found[2].lower())) if found else 0


def _number(text: str) -> float:
    return float(text) if re.fullmatch(r"\d+(\.\d+)?", text, re.ASCII) else 0.0


def port_option(text: str) -> str:
    """A port to publish: on loopback, unless the workflow names an address."""
    if text.count(":") > 1 or "[" in text:
        return text
    return f"127.0.0.1:{text}" if ":" in text else f"127.0.0.1::{text}"


def _named(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    """The options with their values."""
    pending = iter(words)
    for word in pending:
        name, equals, value = word.partition("=")
        yield name, next(pending, "") if name in _VALUES and not equals else value
