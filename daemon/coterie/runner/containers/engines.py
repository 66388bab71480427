"""Finds the container engine when it is first needed, reads what it says of containers, and removes what jobs left.

That is at the end of each job, and at the next start where the daemon was killed.
"""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from coterie.runner.containers.engine import Choice, Engine, EngineFailed, NoEngine, find_engine
from coterie.sandbox.processes.tracking import engine_lives, new_spawner_id

OWNER_LABEL: Final = "coterie.owner"
ACTION_LABEL: Final = "coterie.action"
"""The label of the images of actions, which stay: the next job builds them in no time."""
_OLD_IMAGES: Final = ("--filter", f"label={ACTION_LABEL}", "--filter", "until=24h")
"""The images that newer ones have replaced. One that is being built has no name either, and is younger."""
_PREFIX: Final = "coterie-"


INSTALL_HINT: Final = "install podman or docker, and let `container_engine` be auto"


class Engines:
    """The container engine that the setting `container_engine` selects here."""

    def __init__(self, choice: Choice = "auto") -> None:
        self._choice: Choice = choice
        self._finding = trio.Lock()
        self._engine: Engine | None = None
        self._is_tidy = False

    async def find(self) -> Engine:
        """The engine. Raises NoEngine."""
        async with self._finding:
            if self._engine is None:
                probe = partial(find_engine, self._choice)
                self._engine = await trio.to_thread.run_sync(probe, abandon_on_cancel=True)
        return self._engine

    async def tidy(self) -> None:
        """Removes what killed processes left in the engine; once is enough."""
        if self._is_tidy:
            return
        self._is_tidy = True
        import structlog  # takes longer than many a job

        log = structlog.get_logger(__name__)
        try:
            engine = await self.find()
            if removed := await remove_owned(engine, is_orphan):
                log.warning("removed containers that a killed process had left", containers=removed)
            await engine.ask("image", "prune", "--force", *_OLD_IMAGES)
        except NoEngine:
            return
        except EngineFailed as error:
            log.warning("the container engine cannot be tidied up", reason=str(error))


def new_owner() -> str:
    """A name for all that one job has in the engine. It tells this process, and in which namespace that has its pid."""
    return _PREFIX + new_spawner_id(_namespace())


def _namespace() -> str:
    return str(os.stat("/proc/self/ns/pid").st_ino)


def is_orphan(owner: str) -> bool:
    """Is the process gone that made it? One in another namespace may live: whoever shares the engine with us."""
    id_ = owner.removeprefix(_PREFIX)
    return id_ != owner and id_.split("-")[0] == _namespace() and not engine_lives(id_)


async def remove_owned(engine: Engine, is_to_go: Callable[[str], bool]) -> int:
    """Removes containers, networks and volumes by their owner; returns how many containers.

    One that cannot be removed does not keep the others. Raises EngineFailed for the first such one at the end.
    """
    listed = await engine.ask("ps", "--all", "--quiet", "--no-trunc", "--filter", f"label={OWNER_LABEL}")
    containers = [id_ for id_ in listed.split() if is_to_go(await _owner_of(engine, id_))]
    failed = [await _removal_error(engine, "container", id_, "rm", "--force", "--volumes") for id_ in containers]
    for kind in ("network", "volume"):
        names = await engine.ask(kind, "ls", "--filter", f"name={_PREFIX}", "--format", "{{.Name}}")
        for name in names.split():
            if is_to_go("-".join(name.split("-")[:3])):
                failed.append(await _removal_error(engine, kind, name, kind, "rm"))
    for error in filter(None, failed):
        raise error
    return len(containers)


async def _removal_error(engine: Engine, kind: str, name: str, *command: str) -> EngineFailed | None:
    """Podman also fails for what it did remove, such as a container whose name its name server could not forget."""
    try:
        await engine.ask(*command, name)
    except EngineFailed as error:
        try:
            await engine.ask("inspect", "--type", kind, name)
        except EngineFailed:
            return None
        return error
    return None


async def _owner_of(engine: Engine, id_: str) -> str:
    try:
        return (await inspect(engine, id_)).labels.get(OWNER_LABEL, "")
    except EngineFailed:
        return ""  # it has gone by itself


_NS: Final = 1e-9
_INTERVAL_S: Final = 30.0
_RETRIES: Final = 3
HEALTHY_S_MAX: Final = 600.0
LOOK_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Inspected:
    """`ports` has the port of this machine for each one that the container publishes, `address` is that in its network.

    `health` is starting, healthy or unhealthy, and empty where nobody checks it; a check that goes on failing is given
    up after `patience_s` seconds.
    """

    id: str
    is_running: bool
    env: dict[str, str]
    labels: dict[str, str]
    ports: dict[str, str]
    address: str
    health: str
    patience_s: float


async def inspect(engine: Engine, id_: str) -> Inspected:
    """Asks the engine. Raises EngineFailed."""
    told: dict[str, Any] = json.loads(await engine.ask("inspect", "--type", "container", id_))[0]
    config, state = told["Config"], told["State"]
    ports: dict[str, list[dict[str, Any]] | None] = told["NetworkSettings"].get("Ports") or {}
    networks: dict[str, dict[str, Any]] = told["NetworkSettings"].get("Networks") or {}
    env: list[str] = config.get("Env") or []
    check: dict[str, Any] = config.get("Healthcheck") or {}
    is_checked = check.get("Test") not in (None, [], ["NONE"])
    health: dict[str, Any] = state.get("Health") or state.get("Healthcheck") or {}
    return Inspected(
        id=told["Id"],
        is_running=state["Running"],
        env=dict(each.split("=", 1) for each in env if "=" in each),
        labels=dict(config.get("Labels") or {}),
        ports={port.partition("/")[0]: str(bound[0]["HostPort"]) for port, bound in ports.items() if bound},
        address=next((str(each["IPAddress"]) for each in networks.values()), ""),
        health=str(health.get("Status") or "starting") if is_checked else "",
        patience_s=_patience_s(check),
    )


def _patience_s(check: dict[str, Any]) -> float:
    """The start, and then as many failures as the check allows."""
    interval_s = float(check.get("Interval") or 0) * _NS or _INTERVAL_S
    return float(check.get("StartPeriod") or 0) * _NS + int(check.get("Retries") or _RETRIES) * interval_s


async def is_healthy(engine: Engine, id_: str, say: Callable[[], None]) -> bool:
    """True once the check of a container passes, or where it has none. Raises EngineFailed.

    False when the engine has given it up, when the container has ended, or after HEALTHY_S_MAX seconds. `say` is called
    before the first wait.
    """
    container = await inspect(engine, id_)
    if not container.health:
        return True
    say()
    patience_s = container.patience_s + LOOK_S if engine.is_podman else HEALTHY_S_MAX
    with trio.move_on_after(min(HEALTHY_S_MAX, patience_s)):
        while container.is_running:
            # Podman leaves the checks to timers of systemd, which a machine may not have.
            health = await _checked(engine, id_) if engine.is_podman else container.health
            if health != "starting":
                return health == "healthy"
            await trio.sleep(LOOK_S)
            container = await inspect(engine, id_)
    return False


async def _checked(engine: Engine, id_: str) -> str:
    try:
        await engine.ask("healthcheck", "run", id_)
    except EngineFailed:
        return "starting"
    return "healthy"
