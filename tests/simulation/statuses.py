"""Runs the real reporters, senders and API client against a model of a forge's commit statuses."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random
from typing import Final

import httpx
import trio

from coterie.cluster.repository_records import save_repository, update_notes
from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from coterie.cluster.view_builders import build_run_view
from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.client.api import REQUEST_S_MAX, GitHubApi
from coterie.forge.hosts import Host
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.duties import RepositoryDuty
from coterie.forge.reporting.reporter import CommitReporter, announce_presence
from coterie.forge.reporting.senders import CommitStatusSender
from coterie.forge.sync.added_poller import POLLERS, READY
from coterie.node.peer.peer import Peer
from coterie_protocols.clock.ops import Rerun, RunFacts, RunId, TriggerKey
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.scheduling.repositories import Repository, build_topic
from coterie_protocols.scheduling.runs.reruns import get_next_attempt
from coterie_protocols.scheduling.runs.run import Run
from simulation.checkers import CheckFailed
from simulation.faults import Fault, Partition
from simulation.machine import Machine
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

CONVERGENCE_S: Final = 60.0
HOST: Final = Host("forge.test", "gitea", "https://forge.test", "https://forge.test/api/v1")
REPOSITORY: Final = Repository("0123456789abcdef", "forge.test/acme/app", "added", "gitea", "acme/app")
WITH_ACCESS: Final = ("a", "b", "c")
MEMBERS: Final = (Member("founder"), *(Member(name, slots=0) for name in WITH_ACCESS))
"""The founder runs the jobs, and has no access to the forge."""
REFUSED: Final = 0
SILENT: Final = 1
"""Pseudo statuses of an outage: the connection is refused, or it times out."""
ROUNDS: Final = 3


@dataclass(frozen=True, slots=True)
class Write:
    """A status that the forge has stored."""

    machine: str
    sha: str
    context: str
    state: str
    description: str


@dataclass(slots=True)
class Pause:
    """Holds back one write, after letting `skipped` others pass, until `resumed` is set."""

    skipped: int = 0
    machine: str = ""
    started: trio.Event = field(default_factory=trio.Event)
    resumed: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class ModelForge:
    """The statuses of one repository. `outages` has the status with which each machine's requests fail."""

    swarm: Swarm
    writes: list[Write] = field(default_factory=list[Write])
    outages: dict[str, int] = field(default_factory=dict[str, int])
    is_read_only: bool = False
    latency_s: float = 0.05
    pause: Pause | None = None
    requests: list[str] = field(default_factory=list[str])
    """The machine that sent each request."""

    def get_states(self, sha: str) -> dict[str, str]:
        return {write.context: write.state for write in self.writes if write.sha == sha}

    async def handle(self, machine: str, request: httpx.Request) -> httpx.Response:
        self.requests.append(machine)
        await trio.sleep(self.latency_s)
        outage = self.outages.get(machine)
        if outage in (REFUSED, SILENT):
            await trio.sleep(REQUEST_S_MAX if outage == SILENT else 0)
            raise httpx.ConnectError("unreachable")
        if outage is not None:
            return httpx.Response(outage, headers={"retry-after": "5"} if outage == 429 else {})
        if request.method == "GET":
            sha = request.url.path.split("/")[-2]
            statuses = [
                {"id": id_, "context": write.context, "status": write.state, "description": write.description}
                for id_, write in enumerate(self.writes)
                if write.sha == sha
            ]
            return httpx.Response(200, json=statuses)
        if self.is_read_only:
            return httpx.Response(403)
        write, pause = Write(machine, request.url.path.split("/")[-1], **json.loads(request.content)), self.pause
        if pause is not None and pause.skipped == 0:
            self.pause, pause.machine = None, machine
            pause.started.set()
            self.swarm.start(self._store_later, write, pause)  # the write arrives even if its sender dies
            await pause.resumed.wait()
            await trio.sleep(0.05)
        else:
            self.writes.append(write)
            if pause is not None:
                pause.skipped -= 1
        return httpx.Response(201, json={})

    async def _store_later(self, write: Write, pause: Pause) -> None:
        await pause.resumed.wait()
        self.writes.append(write)


@dataclass(frozen=True, slots=True)
class _Views:
    peer: Peer

    def run(self, prefix: str) -> RunView:
        run = self.peer.replica.runs.get(RunId(prefix))
        assert run is not None
        return build_run_view(self.peer.replica, run, {})

    async def fetch_steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        return ()


class ReportingSwarm:
    """A swarm whose members report on one added repository."""

    def __init__(
        self, seed: int, members: Sequence[Member] = MEMBERS, faults: Sequence[Fault] = (), fail_share: float = 0.3
    ) -> None:
        work = Work(median_s=5.0, sigma=0.4, longest_s=10.0, fail_share=fail_share)
        self.swarm = Swarm(SwarmSettings(seed=seed, work=work, acquainted=True), members, faults)
        self.forge = ModelForge(self.swarm)
        self.reporters: dict[str, CommitReporter] = {}
        self.shas: list[str] = []
        for machine in self.swarm.machines.values():
            if machine.name in WITH_ACCESS:
                machine.companions.append(partial(self._report, machine))

    async def _report(self, machine: Machine, peer: Peer) -> None:
        await trio.sleep(1)
        await update_notes(peer.node, build_topic(REPOSITORY.id, POLLERS), {peer.replica.me: READY})
        http = httpx.AsyncClient(transport=httpx.MockTransport(partial(self.forge.handle, machine.name)))
        rng = Random(f"{self.swarm.settings.seed}/{machine.name}/api")
        sender = CommitStatusSender(GitHubApi(HOST, None, http, rng=rng.random))

        async def get_sender(_: Commit) -> CommitStatusSender:
            return sender

        duty, tasks = RepositoryDuty(peer.node, REPOSITORY.id), ClusterSingletonTasks(peer, machine.files)
        self.reporters[machine.name] = CommitReporter(peer.node, _Views(peer), duty, tasks, get_sender)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(announce_presence, peer.node)
            await self.reporters[machine.name].run()

    @property
    def founder(self) -> Machine:
        return self.swarm.machines["founder"]

    def find_reporter(self) -> str:
        (name,) = (name for name, reporter in self.reporters.items() if reporter.is_active)
        return name

    async def add_repository(self) -> None:
        await trio.sleep(2)
        assert self.founder.peer is not None
        await save_repository(self.founder.peer.node, REPOSITORY)
        await trio.sleep(13)

    def push(self, machines: Iterable[str] = ("founder",)) -> str:
        """Submit the run of a new commit on each of the machines, and return the commit."""
        sha = f"{len(self.shas):040x}"
        self.shas.append(sha)
        provenance = Provenance(REPOSITORY.id, "gitea", is_added=True, is_fetched=True)
        facts = RunFacts(REPOSITORY.name, "refs/heads/main", provenance=provenance)
        key = TriggerKey("acme/app:.github/workflows/ci.yml", f"push/refs/heads/main/{sha}")
        for name in machines:
            self.swarm.submit(name, replace(independent_submit(self.swarm.blob(name), 2), facts=facts, trigger_key=key))
        return sha

    def rerun(self, sha: str, machine: str = "founder") -> None:
        run = self._find_latest(sha)
        assert run.submission is not None
        rerun = Rerun(run.id, get_next_attempt(run, self.founder.replica.state))
        self.swarm.submit(machine, replace(run.submission.op, trigger_key=None, rerun=rerun))

    def isolate(self, name: str, for_s: float) -> None:
        """Cut a machine off from the other members, but not from the forge."""
        medium, now = self.swarm.medium, self.swarm.medium.now()
        others = frozenset(self.swarm.machines) - {name}
        medium.weather.cuts.append(Partition(frozenset({name}), others, now, now + for_s))
        self.swarm.start(medium._sever, now + 0.1)

    def _find_latest(self, sha: str) -> Run:
        runs = self.founder.replica.runs
        origins = ((run, runs.get_original(run).origin) for run in runs.all if not run.invalidation)
        return [run for run, origin in origins if origin and origin.trigger_key and sha in origin.trigger_key.key][-1]

    async def check_convergence(self) -> None:
        """The invariant: a minute after the clock has its results, the forge shows them for every commit."""
        runs = self.founder.replica.runs
        with trio.fail_after(300):
            while not all(map(runs.has_ended, runs.workflow_runs)):  # noqa: ASYNC110 - virtual time
                await trio.sleep(1)
        await trio.sleep(CONVERGENCE_S)
        for sha in self.shas:
            run = self._find_latest(sha)
            wanted = {f"coterie: ci.yml / {task}": runs.get_task(run, task).status for task in run.specs}
            if (shown := self.forge.get_states(sha)) != wanted:
                raise CheckFailed(f"the forge shows {shown} for commit {int(sha, 16)}, but the clock has {wanted}")


async def pause_reporter(world: ReportingSwarm, skipped: int, pause_s: float, ending: str) -> None:
    """Push, and pause the reporter before one of its writes.

    With the `ending` "returns", its daemon is out of touch during the pause. With "dies", it is never heard from again,
    and with "stalls", only the request is delayed.
    """
    pause = world.forge.pause = Pause(skipped)
    world.push()
    with trio.move_on_after(40):
        await pause.started.wait()
    world.forge.pause = None
    if pause.machine and ending == "returns":
        world.isolate(pause.machine, pause_s)
    if pause.machine and ending == "dies":
        world.swarm.machines[pause.machine].kill()
    await trio.sleep(pause_s)
    pause.resumed.set()


async def _play_round(world: ReportingSwarm, rng: Random) -> None:
    forge, victim = world.forge, rng.choice(WITH_ACCESS)
    if world.shas and rng.random() < 0.4:
        world.rerun(rng.choice(world.shas))
    if rng.random() < 0.4:  # this outage lasts until after the check
        forge.outages[victim] = rng.choice((REFUSED, SILENT, 403, 404, 429, 500))
    match rng.choice(("pause", "pause", "outage", "duplicate")):
        case "pause":
            await pause_reporter(world, rng.randrange(4), rng.uniform(1, 70), rng.choice(("returns", "dies", "stalls")))
        case "outage":
            world.push()
            await trio.sleep(rng.uniform(0, 8))
            lasting = forge.outages
            forge.outages = dict.fromkeys(WITH_ACCESS, rng.choice((REFUSED, SILENT, 404, 429, 500)))
            await trio.sleep(rng.uniform(5, 90))
            forge.outages = lasting
        case _:
            isolated, apart_s = rng.choice(WITH_ACCESS), rng.uniform(5, 50)
            world.isolate(isolated, apart_s)
            await trio.sleep(apart_s / 2)
            world.push(("founder", isolated))
            await trio.sleep(apart_s / 2)
            with trio.fail_after(300):
                while len({machine.replica.clock.fingerprint for machine in world.swarm.machines.values()}) > 1:  # noqa: ASYNC110
                    await trio.sleep(1)


def simulate_statuses(seed: int) -> None:
    """Simulate pushes and reruns with random faults, and raise CheckFailed if the statuses do not converge."""
    world, rng = ReportingSwarm(seed), Random(f"{seed}/statuses")

    async def scene(swarm: Swarm) -> None:
        await world.add_repository()
        for _ in range(ROUNDS):
            await _play_round(world, rng)
            await world.check_convergence()
            world.forge.outages.clear()
            for machine in swarm.machines.values():
                machine.allow_start()
            await trio.sleep(rng.uniform(2, 15))

    world.swarm.run(scene)
