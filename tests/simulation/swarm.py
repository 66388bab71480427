"""Simulates a coterie in one process: creates it, injects faults and user actions, and waits until it settles."""

import logging  # noqa: TID251
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, NoReturn, assert_never, cast

import structlog
import trio
import trio._core._run as trio_run  # the only way to seed trio's scheduler; its own tests do the same
import trio.testing

from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import build_join_op, create_entry, create_genesis, issue_certificate
from coterie_protocols.clock.ops import SERVER_LABEL, TEMPORARY_LABEL, Role, RunId, Submit
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.privileges import Privilege, format_privilege_labels
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.resources import MachineStatus
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.sync.messages import VERSION
from simulation.caches import cache_decoding
from simulation.checkers import Checkers, CheckFailed
from simulation.faults import (
    Crash,
    Delay,
    DiskFull,
    Duplicate,
    Fault,
    LoseTail,
    MachineFault,
    MessageLoss,
    NetworkConditions,
    Partition,
    Pause,
    Restart,
    Skew,
    Slow,
)
from simulation.machine import WALL_MS_AT_START, Machine, MachineSettings
from simulation.network import Medium
from simulation.runner import Journal, Work

QUIESCENCE_S_MAX: Final = 900.0
"""The virtual seconds allowed for settling after the last fault."""
ADDRESS_OF_FOUNDER: Final = "/dns4/founder/tcp/7411"
EXPIRES_MS: Final = 2**52
WORKER: Final[tuple[Role, ...]] = ("work", "submit")


@dataclass(frozen=True, slots=True)
class Member:
    """The specification of a machine: its roles, labels and settings."""

    name: str
    roles: tuple[Role, ...] = WORKER
    labels: frozenset[str] = frozenset()
    slots: int = 2
    joins_at_s: float = 0.0
    keep_s: float | None = 30 * 86_400.0
    known_s: float = 7 * 86_400.0
    version: int = VERSION
    machine: MachineStatus | None = None
    is_invited_server: bool = False
    is_temporary: bool = False
    privileges: tuple[Privilege, ...] = ()
    policy: Policy = ALLOW_ALL


@dataclass(frozen=True, slots=True)
class SwarmSettings:
    """The settings shared by all machines of a swarm.

    With `acquainted`, every machine starts with all join events. The handshake then adds nothing to the clock, and task
    placement depends only on the seed.
    """

    seed: int = 0
    work: Work = field(default_factory=Work)
    lease_s: float = 12.0
    presence_interval_s: float = 10.0
    anti_entropy_interval_s: float = 30.0
    stop_when_isolated: bool = False
    grid_s: float = 0.0
    acquainted: bool = False


@dataclass(slots=True)
class NewCoterie:
    """A newly created coterie: the founder's key, the genesis event, and the seed for the other keys."""

    founder: SigningKey
    genesis: Event
    seed: int

    def key(self, name: str) -> SigningKey:
        """Derive the key of the named machine."""
        return SigningKey(Random(f"{self.seed}/key/{name}").randbytes(32))

    def entry(self, key: SigningKey, member: Member) -> Event:
        """Create a machine's join event, using a dedicated invitation."""
        invite = SigningKey(Random(f"{self.seed}/invite/{member.name}").randbytes(32))
        coterie = self.genesis.cid
        certificate = issue_certificate(
            self.founder,
            coterie=coterie,
            invite=invite.peer_id,
            roles=member.roles,
            labels=(SERVER_LABEL,) * member.is_invited_server
            + (TEMPORARY_LABEL, *format_privilege_labels(member.privileges)) * member.is_temporary,
            expires_ms=EXPIRES_MS,
            uses=1,
        )
        labels = tuple(sorted(member.labels))
        join = build_join_op(
            invite,
            certificate,
            joining_peer=key.peer_id,
            name=member.name,
            labels=labels,
            slots=member.slots,
            version=member.version,
        )
        return create_entry(key, coterie, self.genesis.header, join, WALL_MS_AT_START)


def create_coterie(seed: int) -> NewCoterie:
    """Create a coterie with one member."""
    key = SigningKey(Random(f"{seed}/key/founder").randbytes(32))
    return NewCoterie(key, create_genesis(key, "swarm", Random(seed).randbytes(16), WALL_MS_AT_START), seed)


class Swarm:
    """The machines of a simulation, their network and their faults. The first member is the founder."""

    def __init__(self, settings: SwarmSettings, members: Sequence[Member], faults: Sequence[Fault] = ()) -> None:
        self.settings = settings
        self.chance = Random(f"{settings.seed}/swarm")
        weather = NetworkConditions(faults, Random(f"{settings.seed}/weather"))
        self.medium = Medium(weather, Random(f"{settings.seed}/medium"), settings.grid_s)
        self.journal = Journal()
        self.checkers = Checkers(self.journal, self.medium.now, {member.name: member.slots for member in members})
        self.medium.on_frame = self.checkers.frame
        self.founding = create_coterie(settings.seed)
        self._guests = members[1:]
        self.machines = {member.name: self._machine(member, member is members[0]) for member in members}
        self.checkers.honest = frozenset(machine.peer_id for machine in self.machines.values())
        self.acknowledged: list[RunId] = []
        self.peace_at_s = 0.0
        self._joins = {member.name: member.joins_at_s for member in members}
        self._faults = faults
        self._nursery: trio.Nursery

    def _machine(self, member: Member, founder: bool) -> Machine:
        founding = self.founding
        key = founding.founder if founder else founding.key(member.name)
        joined = self._guests if self.settings.acquainted else [] if founder else [member]
        events = (founding.genesis, *(founding.entry(founding.key(other.name), other) for other in joined))
        contacts: dict[PeerId, tuple[str, ...]] = {}
        if not founder:
            contacts[founding.founder.peer_id] = (ADDRESS_OF_FOUNDER,)
        settings = MachineSettings(
            name=member.name,
            key=key,
            coterie=founding.genesis.cid,
            founding=events,
            contacts=contacts,
            replica=self._replica_settings(member),
            work=self.settings.work,
            seed=self.settings.seed,
            keep_s=member.keep_s,
            known_s=member.known_s,
        )
        return Machine(settings, self.medium, self.journal, self.checkers)

    def _replica_settings(self, member: Member) -> ReplicaSettings:
        scheduler = SchedulerSettings(
            labels=member.labels,
            slots=member.slots,
            machine=member.machine,
            policy=member.policy,
            lease_s=self.settings.lease_s,
            when_isolated="stop" if self.settings.stop_when_isolated else "continue",
        )
        return ReplicaSettings(
            version=member.version,
            name=member.name,
            scheduler=scheduler,
            presence_interval_s=self.settings.presence_interval_s,
            anti_entropy_interval_s=self.settings.anti_entropy_interval_s,
        )

    # -- time -----------------------------------------------------------------------------------------------------

    def run(self, scene: Callable[["Swarm"], Coroutine[Any, Any, None]]) -> None:
        """Run `scene` alongside the machines, in virtual time and with deterministic scheduling."""
        setattr(trio_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)  # noqa: B010 - trio declares it Final
        trio_run._r.seed(self.settings.seed)
        quiet = structlog.make_filtering_bound_logger(logging.ERROR)
        before = structlog.get_config()
        structlog.configure(wrapper_class=quiet, processors=[_raise_logged_exception], cache_logger_on_first_use=False)
        try:
            with cache_decoding():
                trio.run(self._live, scene, clock=trio.testing.MockClock(autojump_threshold=0))
        except BaseExceptionGroup as group:  # before Python 3.11.4, `except*` wraps what its handler raises
            if group.split(CheckFailed)[1] is not None:
                raise
            raise innermost(group) from None
        finally:
            structlog.configure(**before)

    async def _live(self, scene: Callable[["Swarm"], Coroutine[Any, Any, None]]) -> None:
        self.medium.begin()
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self.medium.run)
            for name, machine in self.machines.items():
                self._nursery.start_soon(machine.run)
                self._nursery.start_soon(self._join_later, machine, self._joins[name])
            for fault in self._faults:
                self._nursery.start_soon(self.suffer, fault)
            await scene(self)
            self._nursery.cancel_scope.cancel()

    async def _join_later(self, machine: Machine, at_s: float) -> None:
        await self.until(at_s)
        machine.allow_start()

    async def until(self, at_s: float) -> None:
        """Sleep until the given simulated time."""
        await trio.sleep(max(0.0, at_s - self.medium.now()))

    # -- faults ---------------------------------------------------------------------------------------------------

    async def suffer(self, fault: Fault) -> None:
        match fault:
            case MessageLoss() | Duplicate() | Delay() | Slow() | Partition():
                return  # handled by Weather
            case Crash() | Restart() | DiskFull() | LoseTail() | Skew() | Pause():
                await self.until(fault.at_s)
                while self.machines[fault.machine].is_paused:  # noqa: ASYNC110 - the fault strikes soon after the pause
                    await trio.sleep(1.0)
                await self._strike(fault, self.machines[fault.machine])
            case _:
                assert_never(fault)

    async def _strike(self, fault: MachineFault, machine: Machine) -> None:
        match fault:
            case Skew():
                machine.skew_s += fault.by_s
                return
            case Pause():
                await machine.pause(fault)
                return
            case Crash():
                machine.kill(silently=fault.notice_s > 0)
                if fault.notice_s > 0:
                    self._nursery.start_soon(self._notice, machine, fault.notice_s)
            case Restart():
                machine.terminate(fault.finish)
            case DiskFull():
                machine.fill_disk(fault.down_s)
                return
            case LoseTail():
                machine.kill()
                self._restore_backup(machine, fault.events)
            case _:
                assert_never(fault)
        await trio.sleep(fault.down_s)
        machine.allow_start()

    async def _notice(self, machine: Machine, after_s: float) -> None:
        fallen = machine.network
        await trio.sleep(after_s)
        if fallen is not None:
            fallen.fall()

    def _restore_backup(self, machine: Machine, events_max: int) -> None:
        """Remove the newest events, but only those that other machines also hold.

        The backup names a second member. A machine that believes it is alone cannot know that it must ask anyone.
        """
        stored = list(machine.store.replay())
        elsewhere = {data for other in self.machines.values() if other is not machine for data in other.store.replay()}
        authors = [decode_event_untrusted(data, verify=False).header.author for data in stored]
        second_member = next((index for index, author in enumerate(authors) if author != authors[0]), 1)
        kept = len(stored)
        while kept > max(second_member + 1, len(stored) - events_max) and stored[kept - 1] in elsewhere:
            kept -= 1
        machine.restore(stored[:kept])
        self.checkers.forget(machine.name)

    # -- users ----------------------------------------------------------------------------------------------------

    def submit(self, name: str, op: Submit) -> None:
        """Submit a run on a machine, if it is up."""
        self.machines[name].submit(op, self.acknowledged.append)

    def cancel(self, name: str, run: RunId) -> None:
        """Cancel a run from a machine, if it is up."""
        self.machines[name].cancel(run)

    def start(self, work: Callable[..., Coroutine[Any, Any, None]], *arguments: Any) -> None:
        """Start a background task alongside the machines."""
        self._nursery.start_soon(work, *arguments)

    def blob(self, name: str, data: bytes = b"plan") -> Cid:
        """Store a blob on a machine."""
        return self.machines[name].files.put(data)

    # Settling.

    async def wait_for_quiescence(self) -> None:
        """Start all machines and wait until no work remains. Raise CheckFailed after PEACE_S_MAX."""
        for machine in self.machines.values():
            machine.store.crash()  # clear injected failures
            machine.allow_start()
        deadline = self.medium.now() + QUIESCENCE_S_MAX
        reason: str | None = ""
        while reason is not None:
            if self.medium.now() > deadline:
                raise CheckFailed(f"after {QUIESCENCE_S_MAX:.0f} s without faults: {reason}")
            await trio.sleep(1.0)
            reason = self.describe_pending_work()
        self.peace_at_s = self.medium.now()

    def describe_pending_work(self) -> str | None:
        """Describe some unfinished work, or return None if the swarm has settled."""
        down = [machine.name for machine in self.machines.values() if machine.peer is None or machine.is_paused]
        if down:
            return f"{down[0]} is down"
        fingerprints = {machine.replica.clock.fingerprint for machine in self.machines.values()}
        if len(fingerprints) > 1:
            return f"{len(fingerprints)} different clocks"
        for machine in self.machines.values():
            if reason := describe_pending_work(machine):
                return f"{machine.name}: {reason}"
        return None


def describe_pending_work(machine: Machine) -> str | None:
    """Describe a machine's unfinished work or leftover state, or return None."""
    replica = machine.replica
    scheduler, authority = replica.scheduler, replica.state.authority
    open_runs = [run for run in replica.state.runs if run.get_status(authority) in ("queued", "running")]
    for run in open_runs:
        for task in run.specs:
            view = run.get_view(task, authority)
            if view.status is None:
                task_state = view.state
                claim = task_state.claim.author[-6:] if task_state.claim else "nobody"
                return (
                    f"{task} of {run.id} is {task_state.phase} by {claim}, attempt {task_state.attempt}: {view.reason}"
                )
    leftovers = {
        "runs that are not final": sum(run.awaits_seal(authority) for run in replica.state.runs),
        "unanswered requests": machine.asking,
        "held claims": len(scheduler.held),
        "leases": len(scheduler.leases),
        "open tasks": len(scheduler.open_tasks),
        "open jobs of lists": len(list(scheduler.claimer.list_jobs)),
        "lent slots": replica.local.loan.lent,
        "running tasks": len(machine.peer.steps) if machine.peer else 0,
    }
    names = [f"{count} {name}" for name, count in leftovers.items() if count]
    return f"left over: {', '.join(names)}" if names else None


def _raise_logged_exception(_logger: object, _method: str, entry: Mapping[str, object]) -> NoReturn:
    """Fail the simulation for a bug that the daemon would log and survive."""
    assert "dropped an op" not in str(entry["event"]), entry
    error = sys.exception()
    raise error if error and entry.get("exc_info") else structlog.DropEvent


def innermost(error: BaseException) -> BaseException:
    """Return the first exception that is not a group."""
    while isinstance(error, BaseExceptionGroup):
        error = cast(BaseExceptionGroup[BaseException], error).exceptions[0]
    return error
