"""Detects the container engine on first use, inspects containers, and removes the resources that jobs leave behind.

Cleanup happens at the end of each job, or after the next start if the daemon was killed.
"""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from coterie.actions.runner.containers.engine import (
    Engine,
    EngineChoice,
    EngineFailed,
    NoEngine,
    SlowEngine,
    find_engine,
)
from coterie.sandbox.processes.tracking import is_engine_alive, new_spawner_id
from coterie.system.changes import ChangeNotifier

OWNER_LABEL: Final = "coterie.owner"
ACTION_LABEL: Final = "coterie.action"
"""The label of action images. They are retained so that later builds hit the layer cache."""
_OLD_IMAGES: Final = ("--filter", f"label={ACTION_LABEL}", "--filter", "until=24h")
"""Selects superseded images. The age filter excludes images that are still being built, which are also untagged."""
_PREFIX: Final = "coterie-"
RECHECK_INTERVAL_S: Final = 30.0


class EngineProvider:
    """Provides the container engine that the `container_engine` setting selects."""

    def __init__(self, choice: EngineChoice = "auto") -> None:
        self._choice: EngineChoice = choice
        self._detection_lock = trio.Lock()
        self._engine: Engine | None = None
        self._is_cleaned_up = False
        self.is_lost = False
        """Whether the engine has stopped working since it was detected."""
        self.changes = ChangeNotifier[None]()

    async def find(self) -> Engine:
        """Return the engine, detecting it on first use. Raise NoEngine if there is none."""
        async with self._detection_lock:
            if self._engine is None:
                probe = partial(find_engine, self._choice)
                self._engine = await trio.to_thread.run_sync(probe, abandon_on_cancel=True)
        return self._engine

    async def recheck(self) -> None:
        """Detect the engine again, and update `is_lost`."""
        import structlog  # lazy: the import takes longer than many jobs

        self._engine = None
        try:
            await self.find()
        except SlowEngine:
            return  # the machine may only be busy
        except NoEngine as error:
            if not self.is_lost:
                log = structlog.get_logger(__name__)
                log.warning("taking no container jobs until the engine works again", reason=str(error))
        self.is_lost = self._engine is None
        self.changes.notify(None)

    async def watch_for_recovery(self) -> None:
        """Check a lost engine periodically, until cancelled."""
        with self.changes.watch() as changes:
            async for _ in changes:
                while self.is_lost:
                    await trio.sleep(RECHECK_INTERVAL_S)
                    await self.recheck()

    async def remove_orphans(self) -> None:
        """Remove the engine resources that killed processes left behind. Only the first call has an effect."""
        if self._is_cleaned_up:
            return
        self._is_cleaned_up = True
        import structlog  # lazy: the import takes longer than many jobs

        log = structlog.get_logger(__name__)
        try:
            engine = await self.find()
            if removed := await remove_owned(engine, is_orphan):
                log.warning("removed orphaned containers", containers=removed)
            await engine.query("image", "prune", "--force", *_OLD_IMAGES)
        except NoEngine:
            return
        except EngineFailed as error:
            log.warning("container cleanup failed", reason=str(error))


def generate_owner_id() -> str:
    """Return an owner ID for a job's engine resources. It identifies this process and its PID namespace."""
    return _PREFIX + new_spawner_id(_get_pid_namespace())


def _get_pid_namespace() -> str:
    return str(os.stat("/proc/self/ns/pid").st_ino)


def is_orphan(owner: str) -> bool:
    """Return whether the process that created `owner` has exited.

    Owners in other PID namespaces that share the engine are assumed to be alive.
    """
    id_ = owner.removeprefix(_PREFIX)
    return id_ != owner and id_.split("-")[0] == _get_pid_namespace() and not is_engine_alive(id_)


async def remove_owned(engine: Engine, should_remove: Callable[[str], bool]) -> int:
    """Remove the containers, networks and volumes of the selected owners. Return the number of containers.

    A failure does not prevent the other removals. Raise EngineFailed for the first failure at the end.
    """
    output = await engine.query("ps", "--all", "--quiet", "--no-trunc", "--filter", f"label={OWNER_LABEL}")
    containers = [id_ for id_ in output.split() if should_remove(await _get_owner(engine, id_))]
    errors = [await _try_remove(engine, "container", id_, "rm", "--force", "--volumes") for id_ in containers]
    for kind in ("network", "volume"):
        names = await engine.query(kind, "ls", "--filter", f"name={_PREFIX}", "--format", "{{.Name}}")
        for name in names.split():
            if should_remove("-".join(name.split("-")[:3])):
                errors.append(await _try_remove(engine, kind, name, kind, "rm"))
    for error in filter(None, errors):
        raise error
    return len(containers)


async def _try_remove(engine: Engine, kind: str, name: str, *command: str) -> EngineFailed | None:
    """Remove a resource. Return the error only if the resource still exists.

    Podman can report a failure after a successful removal, for example if it cannot delete the DNS entry.
    """
    try:
        await engine.query(*command, name)
    except EngineFailed as error:
        try:
            await engine.query("inspect", "--type", kind, name)
        except EngineFailed:
            return None
        return error
    return None


async def _get_owner(engine: Engine, id_: str) -> str:
    try:
        return (await inspect(engine, id_)).labels.get(OWNER_LABEL, "")
    except EngineFailed:
        return ""  # the container no longer exists


_SECONDS_PER_NS: Final = 1e-9
_INTERVAL_S: Final = 30.0
_RETRIES: Final = 3
HEALTHY_S_MAX: Final = 600.0
POLL_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class ContainerInfo:
    """The result of inspecting a container.

    `ports` maps each published port to its host port. `address` is the container's IP address in its network. `health`
    is starting, healthy or unhealthy, or empty if there is no health check. A check that keeps failing is abandoned
    after `health_timeout_s`.
    """

    id: str
    is_running: bool
    env: dict[str, str]
    labels: dict[str, str]
    ports: dict[str, str]
    address: str
    health: str
    health_timeout_s: float
    pid: int


async def inspect(engine: Engine, id_: str) -> ContainerInfo:
    """Inspect a container. Raise EngineFailed on failure."""
    output = await engine.query("inspect", "--type", "container", id_)
    try:
        return _parse_container(json.loads(output)[0])
    except (ValueError, TypeError, LookupError, AttributeError):  # a job controls the answers of its own engine
        raise EngineFailed("the engine's description of a container is malformed") from None


def _parse_container(details: dict[str, Any]) -> ContainerInfo:
    config, state = details["Config"], details["State"]
    ports: dict[str, list[dict[str, Any]] | None] = details["NetworkSettings"].get("Ports") or {}
    networks: dict[str, dict[str, Any]] = details["NetworkSettings"].get("Networks") or {}
    env: list[str] = config.get("Env") or []
    check: dict[str, Any] = config.get("Healthcheck") or {}
    has_check = check.get("Test") not in (None, [], ["NONE"])
    health: dict[str, Any] = state.get("Health") or state.get("Healthcheck") or {}
    return ContainerInfo(
        id=details["Id"],
        is_running=state["Running"],
        env=dict(entry.split("=", 1) for entry in env if "=" in entry),
        labels=dict(config.get("Labels") or {}),
        ports={port.partition("/")[0]: str(bindings[0]["HostPort"]) for port, bindings in ports.items() if bindings},
        address=next((str(network["IPAddress"]) for network in networks.values()), ""),
        health=str(health.get("Status") or "starting") if has_check else "",
        health_timeout_s=_compute_health_timeout_s(check),
        pid=int(state.get("Pid") or 0),
    )


def _compute_health_timeout_s(check: dict[str, Any]) -> float:
    """Return the start period plus the time that the allowed retries take."""
    interval_s = float(check.get("Interval") or 0) * _SECONDS_PER_NS or _INTERVAL_S
    return float(check.get("StartPeriod") or 0) * _SECONDS_PER_NS + int(check.get("Retries") or _RETRIES) * interval_s


async def wait_until_healthy(engine: Engine, id_: str, on_wait: Callable[[], None]) -> bool:
    """Return True once the container's health check passes, or if it has none. Raise EngineFailed on engine errors.

    Return False if the container is unhealthy or has exited, or after HEALTHY_S_MAX seconds. `on_wait` is called before
    the first wait.
    """
    container = await inspect(engine, id_)
    if not container.health:
        return True
    on_wait()
    timeout_s = container.health_timeout_s + POLL_S if engine.is_podman else HEALTHY_S_MAX
    with trio.move_on_after(min(HEALTHY_S_MAX, timeout_s)):
        while container.is_running:
            # Podman schedules health checks with systemd timers, which may be unavailable.
            health = await _run_health_check(engine, id_) if engine.is_podman else container.health
            if health != "starting":
                return health == "healthy"
            await trio.sleep(POLL_S)
            container = await inspect(engine, id_)
    return False


async def _run_health_check(engine: Engine, id_: str) -> str:
    try:
        await engine.query("healthcheck", "run", id_)
    except EngineFailed:
        return "starting"
    return "healthy"
