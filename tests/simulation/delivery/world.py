"""A swarm whose members poll the model forge."""

import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

import trio

from coterie.forge.repositories.recorder import BACKLOG_S_MAX
from coterie.forge.sync.added_poller import elect_leader
from coterie.node.peer.peer import Peer
from coterie_protocols.errors import UserError
from simulation.checkers import CheckFailed, require, require_none
from simulation.delivery.daemon import APPROVAL_TASK, POLL_INTERVAL_S, RepositoryDaemon, replace_edges
from simulation.delivery.forge import MAIN, URL, Document, ModelForge
from simulation.delivery.git import Mirror
from simulation.delivery.invariants import DeliveryChecker
from simulation.delivery.workflows import IGNORED, build_files
from simulation.end import check_final_state
from simulation.faults import Pause
from simulation.machine import Machine
from simulation.swarm import Swarm

READY_S: Final = 15.0
"""The time by which all pollers have added the repository. Faults and pushes come later."""
CATCH_UP_S_MAX: Final = 150.0
"""How long the newest states may lack their runs once the swarm has settled."""
APPROVAL_INTERVAL_S: Final = 4.0
BACKLOG_REFS: Final = 40
BACKLOG_COMMAND_S: Final = 0.2
PUSH_DELAY_S_MAX: Final = 2 * BACKLOG_S_MAX + 2 * POLL_INTERVAL_S
"""How long a push may wait for its run during a backlog, which takes about a minute."""


class World:
    """The machines in `pollers` have access to a repository with these `workflows`."""

    def __init__(self, swarm: Swarm, pollers: Sequence[str], workflows: tuple[str, ...], kind: str = "gitea") -> None:
        self.swarm, self.pollers = swarm, pollers
        self.forge = ModelForge(kind, swarm.medium.now, Random(f"{swarm.settings.seed}/forge"))
        self.checker = DeliveryChecker(swarm, self.forge, workflows)
        self.mirrors = {name: Mirror(self.forge, name, build_files(workflows)) for name in swarm.machines}
        self.daemons: dict[str, RepositoryDaemon] = {}
        self.founders_tasks: list[Callable[[Peer], Awaitable[None]]] = []
        self.tasks: Mapping[str, list[Callable[[Peer], Awaitable[None]]]] = {}
        """Further tasks of each machine's daemon."""
        self.initial_modes: Mapping[str, str] | None = None
        """With these, the repository is added as `coterie repository migrate` adds it."""
        self.on_added: Callable[[World], Awaitable[None]] | None = None

    def run(self, scene: Callable[["World"], Awaitable[None]]) -> None:
        """Run `scene` from READY_S on, and check the starts of jobs. Raise CheckFailed on a violation."""

        async def run_scene(swarm: Swarm) -> None:
            swarm.start(self.checker.watch_quorum)
            await swarm.until(3.0)
            if self.initial_modes:
                commands = self.daemons[self.pollers[0]].service.commands
                await commands.add(URL, "", "token", initial_modes=self.initial_modes)
            for name in self.pollers:
                await self.daemons[name].add_repository()
                await trio.sleep(1.0)
            if self.on_added:
                await self.on_added(self)
            await swarm.until(READY_S)
            await scene(self)
            self.check_starts()

        with tempfile.TemporaryDirectory() as directory, replace_edges(self.mirrors, self.swarm.settings.seed):
            for name, machine in self.swarm.machines.items():
                self.daemons[name] = RepositoryDaemon(self.swarm, machine, self.mirrors[name], Path(directory, name))
                machine.companions += self.tasks.get(name, [])
            self.swarm.machines["founder"].companions += self.founders_tasks
            self.swarm.run(run_scene)

    def find_leader(self) -> Machine:
        """Return the machine that polls, in the view of the first poller."""
        peer = self.swarm.machines[self.pollers[0]].peer
        assert peer is not None
        [repository] = peer.replica.coterie.repositories
        return next(
            item for item in self.swarm.machines.values() if item.peer_id == elect_leader(peer.node, repository)
        )

    def pause_after_fetch(self, fault: Pause) -> None:
        """Suspend a machine once it has next fetched a change."""
        mirror = self.mirrors[fault.machine]

        def pause() -> None:
            mirror.on_news = lambda: None
            self.swarm.start(self.swarm.machines[fault.machine].pause, fault)

        mirror.on_news = pause

    async def approve_forks(self, peer: Peer) -> None:
        """Approve the requests that the founder sees every few seconds, until cancelled."""
        founder = self.swarm.machines["founder"]
        while True:
            await trio.sleep(APPROVAL_INTERVAL_S)
            for run in tuple(peer.replica.runs.all):
                has_slot = peer.replica.scheduler.claimer.count_local_free_slots() > 0  # approvals ignore slots
                if has_slot and APPROVAL_TASK in run.specs and not peer.replica.runs.has_ended(run):
                    commit = self.checker.get_trigger(founder, run).commit
                    self.checker.approved_at.setdefault(commit, self.swarm.medium.now())
                    with suppress(UserError):  # it is approved already, or has been replaced
                        await peer.node.decide(run.id, APPROVAL_TASK, False, "")

    def deliver_to_all(self, payload: Document) -> None:
        for daemon in self.daemons.values():
            daemon.deliver(payload)

    async def wait_until(self, condition: Callable[[], bool], every_s: float = 0.1) -> None:
        for _ in range(int(CATCH_UP_S_MAX / every_s)):
            if condition():
                return
            await trio.sleep(every_s)
        raise CheckFailed("the scene cannot continue")

    def check_starts(self) -> None:
        checker = self.checker
        guarantees = checker.check_protected_once, checker.check_order, checker.check_one_run
        for check in (*guarantees, checker.check_approvals, checker.check_followers):
            require_none("swarm", check())

    async def settle(self) -> None:
        """Wait until the newest states have had their runs, and check everything."""
        swarm = self.swarm
        await swarm.wait_for_quiescence()
        founder, deadline = next(iter(swarm.machines.values())), swarm.medium.now() + CATCH_UP_S_MAX
        is_behind = True
        while is_behind and swarm.medium.now() < deadline:
            is_behind = any(self.checker.check_newest(founder))
            await trio.sleep(2 * POLL_INTERVAL_S)  # time for a missing run or a duplicate to appear
        await swarm.wait_for_quiescence()
        self.check_starts()
        require_none("swarm", self.checker.check_newest(founder))
        check_final_state(swarm)

    async def start_backlog(self) -> None:
        """Push many branches, and wait until a poller is working through them."""
        for mirror in self.mirrors.values():
            mirror.command_s = BACKLOG_COMMAND_S
        for number in range(BACKLOG_REFS):
            self.forge.push(f"{IGNORED}{number}")
        await trio.sleep(2 * POLL_INTERVAL_S)

    async def check_backlog(self) -> None:
        """Check that a push does not wait for the branches that were pushed before it."""
        await self.start_backlog()
        commit = self.forge.push(MAIN)
        await trio.sleep(PUSH_DELAY_S_MAX)
        has_started = any(start.trigger.commit == commit for start in self.checker.starts)
        require(has_started, "swarm", "a new push waits behind a backlog")
