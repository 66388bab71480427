"""Runs the real dispatchers, pilots, journals and readers of a list on simulated machines. Only the executor is fake.

The output of a try is its index in `ItemSwarm.tries`, so every result shows which try has produced it. Whenever the
client reads a result, it checks that it has been told which files were opened for it.
"""

import io
import os
import sqlite3
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import starmap, zip_longest
from math import inf
from pathlib import Path
from zipfile import ZipFile

import pytest
import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.cluster.repair.exchange import REPAIR_SERVICE, RepairClient
from coterie.cluster.repair.local_files import DiskFiles
from coterie.cluster.repair.repairer import Repairer
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.cluster.retention.eviction import RetentionLimits
from coterie.cluster.retention.inventory import Inventory
from coterie.features.items.dispatcher.job import DispatcherJobs
from coterie.features.items.journal.journal import Cursor
from coterie.features.items.journal.stored import StoredJournals
from coterie.features.items.ledger.leases import Step, Verdict
from coterie.features.items.messages import ITEMS_SERVICE
from coterie.features.items.pilot.executor import CannotStartItems, ExecutorKilled
from coterie.features.items.pilot.pilot import KILLED_EXIT_CODE, Assignment, Pilot, PilotServices
from coterie.features.items.pilot.slots import LentSlots
from coterie.features.items.reader import ResultReader
from coterie.features.items.service import ItemsService
from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.exchange import STATE_SERVICE, StateClient, StateServer
from coterie.features.state.retention import StateRetention
from coterie.features.state.saved_parts import KeptParts
from coterie.features.state.saves import Slot, hash_json
from coterie.features.state.store import StateStore
from coterie.formats.parts import Part
from coterie.lists.opened import decode_names, encode_name
from coterie.lists.plan import InputFile, Item, Piece, Plan, name_list, write_items, write_plan
from coterie.lists.records import Record, Row, decode_record_untrusted, iter_frames_untrusted
from coterie.node.store.blobs import BlobStore
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.errors import TryLater
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.names import DISPATCHER_LABEL, FORMATS_LABEL, PILOT_LABEL
from coterie_protocols.scheduling.runs.run_numbers import get_first_run
from coterie_protocols.stimuli import TaskResult
from simulation.end import check_final_state
from simulation.job_state import run_in_virtual_time, wait_until
from simulation.lists import DISPATCHER, PILOTS, START_S
from simulation.memory_files import MemoryFiles
from simulation.memory_streams import MemoryStreams
from simulation.runner import Attempt, FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

CLIENT = "laptop"
"""It submits the list and reads its results, but runs nothing."""
SET_UP_S = 0.5
GIVE_BACK_S = 0.3
FETCH_S = 0.4


@dataclass(frozen=True)
class Behavior:
    """What a try does if nothing interrupts it."""

    takes_s: float = 1.0
    fails: bool = False
    kills: bool = False
    """Whether it ends all processes of its pilot."""
    padding: int = 0
    is_archived: bool = False
    adds: tuple[str, ...] = ()
    pause_s: float = 0.0
    leaves_files: bool = False


@dataclass
class Started:
    position: int
    machine: str
    directory: object
    """Stands for the output directories, which the tries of a group share."""
    started_s: float
    ended_s: float = inf
    verdict: Verdict | None = None
    """None if it was interrupted."""
    item: str = ""
    opened: tuple[str, ...] = ()
    """The files that its pilot's set-up and the try itself have opened."""


class Disk(BlobStore):
    """A real blob store, with the methods through which a simulated machine serves blobs and writes logs."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 2**26)
        self.set_legacy_cutoff(0)
        self.open = MemoryFiles().open

    def blob(self, cid):
        return self.read_bytes(cid) if self.has(cid) else b""

    def find_finished(self, run, task, attempt):
        return None


@dataclass(frozen=True)
class MortalSaves:
    """A crash is simulated by cancellation, which a dispatcher would otherwise answer with a last commit."""

    parts: KeptParts
    process: trio.Nursery

    async def restore(self, warn):
        return await self.parts.restore(warn)

    async def save(self, parts):
        if self.process.cancel_scope.cancel_called:
            raise trio.Cancelled._create()
        return await self.parts.save(parts)


@dataclass(frozen=True)
class Services:
    dispatchers: DispatcherJobs
    pilots: PilotServices
    reader: ResultReader


@dataclass(frozen=True)
class FakeInputs:
    held: set[int]

    async def list_held(self):
        return sorted(self.held)

    async def fetch(self, key):
        if key not in self.held:
            await trio.sleep(FETCH_S)
            self.held.add(key)


class FakeExecutor:
    """Follows the rules of `features/exec/job/executor/lane.py`."""

    def __init__(self, world, machine, run_blobs, run):
        self._world = world
        self._machine = machine
        self._run_blobs = run_blobs
        self._run = run
        self.inputs = FakeInputs(world.inputs[machine])
        self._killed = trio.Event()
        self._directories = {}
        self._set_up_file = f"set-up on {machine}"

    async def set_up(self):
        await trio.sleep(SET_UP_S)
        if self._machine in self._world.broken:
            raise CannotStartItems("the program is missing")
        return False

    async def run_lease(self, progress, reports, *, stops_at_failure):
        await self._work(0.001)
        lease = progress.lease
        if lease.step is Step.OPEN_GROUP:
            self._directories[lease.lane] = []
        if lease.step is Step.CLOSE_GROUP:
            progress.records += await self._archive(self._directories[lease.lane])
        give_back_at = trio.current_time() + GIVE_BACK_S
        for attempt, line in zip(lease.tries, progress.lines, strict=True):
            directory = [] if lease.step is Step.SEPARATE else self._directories[lease.lane]
            if (key := Item.decode(line).input_key) is not None:
                await self.inputs.fetch(key)
            row = Row(attempt.position, Item.decode(line).text, 0, "", 0, 0)
            subject = row.item if self._world.plan.can_add else attempt.position
            behavior = self._world.behave(subject, attempt.number, self._machine)
            if attempt.is_skipped:
                record = Record(row._replace(exit_code=KILLED_EXIT_CODE, error="skipped"))
            else:
                record = await self._run_try(row, behavior, directory, give_back_at, progress, reports)
            if behavior.leaves_files:
                progress.records += [Record(record.row._replace(error="left", left_advice="--apply"), record.data)]
                progress.verdicts[attempt.position] = Verdict.FINAL
                return
            if attempt.is_last or not record.row.error:
                directory.append(record)
            if lease.step is Step.SEPARATE:
                progress.records += await self._archive(directory) if behavior.is_archived else directory
            progress.verdicts[attempt.position] = Verdict.FAILED if record.row.error else Verdict.SUCCEEDED
            if behavior.pause_s:
                progress.pauses[attempt.position] = behavior.pause_s
            if behavior.is_archived or trio.current_time() >= give_back_at or (record.row.error and stops_at_failure):
                return

    async def _run_try(self, row, behavior, directory, give_back_at, progress, reports):
        world = self._world
        output = f"{len(world.tries)}{' ' * behavior.padding}".encode()
        started = Started(row.position, self._machine, directory, world.now(), item=row.item)
        started.opened = (self._set_up_file, f"module {len(world.tries) // 2}")
        world.tries.append(started)
        try:
            quiet_s = min(behavior.takes_s, max(0, give_back_at - trio.current_time()))
            await self._work(quiet_s)
            if quiet_s < behavior.takes_s:
                if len(progress.lines) > 1:
                    reports.report(progress, running=row.position)
                await self._work(behavior.takes_s - quiet_s)
            if behavior.kills:
                self._killed.set()
                await self._work(0)
        finally:
            started.ended_s = world.now()
        started.verdict = Verdict.FAILED if behavior.fails else Verdict.SUCCEEDED
        reports.opened.add(map(encode_name, started.opened))
        error = "it has failed" if behavior.fails else ""
        row = row._replace(added=behavior.adds)
        return Record(row._replace(exit_code=int(behavior.fails), error=error, stdout_size=len(output)), output)

    async def _work(self, seconds):
        with trio.move_on_after(seconds):
            await self._killed.wait()
        if self._killed.is_set():
            raise ExecutorKilled("it exceeded its memory")

    async def _archive(self, records):
        """The pilot and the dispatcher never look into an archive, so it is just the outputs."""
        if not records:
            return []
        content = b"".join(record.data for record in records) + b"\n"
        path = self._world.directory / f"part-{compute_file_cid(content)}"
        path.write_bytes(content)
        parts = (Part(await self._run_blobs.store(path, self._run, None), len(content)),)
        archived = []
        offset = 0
        for row, data in records:
            archived.append(Record(row._replace(parts=parts, stdout_offset=offset, has_archived_files=not archived)))
            offset += len(data)
        return archived


class ItemSwarm:
    def __init__(self, directory: Path, plan: Plan, *, machines=4, slots=2, seed=0, faults=()):
        self.directory = directory
        self.plan = plan
        self.workers = name_workers(machines)
        self.client = CLIENT
        """The machine that submits the list and follows it."""
        self.copies: list[str] = []
        """The other machines that have its items from the start, as after `coterie exec` has copied them."""
        members = [*(Member(name, slots=slots) for name in self.workers), Member(CLIENT, roles=("submit",), slots=0)]
        self.swarm = Swarm(SwarmSettings(seed=seed, acquainted=True), members, faults)
        self.behave: Callable[[int, int, str], Behavior] = lambda position, number, machine: Behavior()
        """In a crawl, it takes the item instead of its position."""
        self.items = [f"item {position}" for position in range(plan.total)]
        self.inputs: dict[str, set[int]] = defaultdict(set)
        """The packs that each machine has. With `plan.pack_starts`, each item has the pack with its position."""
        self.broken: set[str] = set()
        """The machines whose set-up fails."""
        self.before_result = trio.lowlevel.checkpoint
        """Runs after a dispatcher has stored its manifest, and before its machine records that it has ended."""
        self.tries: list[Started] = []
        self.seen: list[Record] = []
        """Every record that the client has read while it followed the list."""
        self.results: list[Record] = []
        """The records of the final run."""
        self.outputs: dict[int, bytes] = {}
        self.notices: list[str] = []
        self.opened: frozenset[str] | None = frozenset()
        """What the last reader has been told."""
        self.status = ""
        self.ended_s = inf
        self._services: dict[str, Services] = {}
        self._run_id = None
        listeners = {}
        for machine in self.swarm.machines.values():
            (directory / machine.name).mkdir()
            machine.files = Disk(directory / machine.name / "blobs")
            machine.companions.append(partial(self._serve, machine, listeners))

    def now(self) -> float:
        return self.swarm.medium.now()

    async def _serve(self, machine, listeners, peer):
        node = peer.node
        directory = self.directory / machine.name
        process = machine._nursery
        limits = RetentionLimits(None, None)
        inventory = Inventory(peer.replica, machine.store, machine.files, set, lambda _: limits, lambda: 2**30)
        files = DiskFiles(inventory, machine.files, machine.blob_fetcher, directory)
        async with trio.open_nursery() as nursery:
            streams = MemoryStreams(machine, nursery, listeners)
            repairer = Repairer(node, streams, files)
            run_blobs = RunBlobs(node, machine.files, machine.blob_fetcher, files, repairer)
            store = StateStore(directory, node, machine.blob_fetcher.quotas)
            client = StateClient(node, streams, store)
            retention = StateRetention(node, store, lambda _: limits)
            service = ItemsService(node.me, streams)
            streams.register(REPAIR_SERVICE, repairer.server.handle_stream)
            streams.register(STATE_SERVICE, StateServer(node, store, retention.would_keep, lambda: False).handle_stream)
            streams.register(ITEMS_SERVICE, service.handle_stream)

            def open_saves(run, task, claim):
                slot = Slot(get_first_run(run), run.id, task, hash_json([task, {}]))
                keeper = AttemptKeeper(client, machine.settings.key.sign, slot, claim, JobTrace())
                return MortalSaves(KeptParts(keeper), process)

            journals = StoredJournals(node, run_blobs, open_saves)
            dispatchers = DispatcherJobs(
                service, journals, RepairClient(node, streams), lambda *_: None, directory, None, None
            )
            pilots = PilotServices(service, run_blobs, LentSlots(node))
            self._services[machine.name] = Services(dispatchers, pilots, ResultReader(service, journals))
            await pilots.lent_slots.run()

    async def _run_task(self, machine, task, log, store):
        attempt = Attempt(machine, task.run, task.task, task.attempt, task.claim, self.now())
        self.swarm.journal.start(attempt)
        services = self._services[machine]
        try:
            if task.job == DISPATCHER:
                result = await services.dispatchers.run(task, log, store)
                await self.before_result()
                return result
            run_blobs = services.pilots.run_blobs
            assignment = Assignment(run_blobs.node.runs.get(task.run), task.task, task.claim, DISPATCHER, None)
            executor = FakeExecutor(self, machine, run_blobs, task.run)
            departure = await Pilot(services.pilots, assignment, executor, str).run()
        finally:
            self.swarm.journal.end(attempt, self.now())
        if isinstance(departure, CannotStartItems):
            return TaskResult("failure", {"problem": str(departure)})
        raise departure

    def list_dispatchers(self) -> list[Attempt]:
        return self.swarm.journal.of(self._run_id, DISPATCHER)

    def is_held(self) -> bool:
        node = self._client
        return node.finality.is_delivery_held(node.runs.get(self._run_id), node.now().monotonic)

    async def strike(self, fault) -> None:
        """Return when the fault is over."""
        await self.swarm.suffer(fault)

    def run(self, scene=None, *, settles=True) -> None:
        """Run the list to its end alongside `scene`, while the client follows it. Then read all results again."""

        async def run_task(runner, task, log, report, store):
            report("step 1")
            return await self._run_task(runner._machine, task, log, store)

        async def play(swarm):
            await swarm.until(START_S)
            await self._submit()
            with trio.fail_after(900):
                async with trio.open_nursery() as nursery:
                    if scene is not None:
                        nursery.start_soon(scene)
                    await self._read(self.seen)
                    self.ended_s = self.now()
                    nursery.cancel_scope.cancel()
                if settles:
                    await swarm.wait_for_quiescence()
                    check_final_state(swarm)
                await self._collect()

        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setattr(trio.to_thread, "run_sync", run_in_virtual_time)
            monkeypatch.setattr(os, "fsync", lambda _: None)
            monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=UnsyncedConnection))
            monkeypatch.setattr(FakeRunner, "run", run_task)
            self.swarm.run(play)

    @property
    def _client(self):
        return self.swarm.machines[self.client].peer.node

    async def _submit(self):
        buffer = io.BytesIO()
        with ZipFile(buffer, "w") as archive:
            files = (InputFile(0, 0, (Piece(position, 0, 1),)) for position in self.plan.pack_starts)
            write_items(archive, starmap(Item, zip_longest(self.items, files)))
            write_plan(archive, self.plan)
        items = Artifact(name_list(DISPATCHER), self.swarm.blob(self.client, buffer.getvalue()), buffer.tell())
        for name in self.copies:
            self.swarm.blob(name, buffer.getvalue())
        pilots = (
            TaskSpec(f"{PILOTS} ({number})", PILOTS, (), (PILOT_LABEL, FORMATS_LABEL), continue_on_error=True)
            for number in range(len(self.workers) + 2)
        )
        tasks = (TaskSpec(DISPATCHER, DISPATCHER, (), (DISPATCHER_LABEL, FORMATS_LABEL)), *pilots)
        op = replace(independent_submit(self.swarm.blob(self.client), 1), tasks=tasks, artifacts=(items,))
        if self.plan.is_at_most_once:
            op = replace(op, guarantee="at-most-once")
        self._run_id = await self._client.submit(op)

    async def _read(self, records):
        cursor = Cursor()
        self.opened = frozenset()
        while True:
            run = self._client.runs.get(self._run_id)
            page = await persist(
                partial(self._services[self.client].reader.read, run, DISPATCHER, cursor, follows=True)
            )
            (header, _), *frames = iter_frames_untrusted(page)
            if header["is_empty"]:
                continue
            new = [decode_record_untrusted(*frame) for frame in frames]
            self._check_opened(header["opened"], new)
            records += new
            cursor = Cursor(**header["cursor"])
            self.notices = header["notices"]
            if header["is_final"] and header["is_last"]:
                return

    def _check_opened(self, names, records):
        if names is None or self.opened is None:
            self.opened = None
            return
        self.opened |= decode_names(names)
        for row, data in records:
            if data:  # otherwise, its try is known only from its archive
                assert self.opened.issuperset(self.tries[int(data)].opened), row

    async def _collect(self):
        run = self._client.runs.get(self._run_id)
        await wait_until(lambda: self._client.runs.has_ended(run))
        self.status = self._client.runs.get_status(run)
        await self._read(self.results)
        for row, data in self.results:
            self.outputs[row.position] = await self._read_archived(run, row) if row.parts else data

    async def _read_archived(self, run, row):
        [part] = row.parts
        await persist(partial(self._services[self.client].reader.fetch, run, part.blob))
        return self.swarm.machines[self.client].files.read_bytes(part.blob)[row.stdout_offset :][: row.stdout_size]


async def persist(request):
    """Repeat a request while a partition hides the blob that it needs."""
    while True:
        try:
            return await request()
        except TryLater:
            await trio.sleep(1)


def name_workers(count: int) -> list[str]:
    return ["founder", *(f"m{number}" for number in range(1, count))]


class UnsyncedConnection(sqlite3.Connection):
    def executescript(self, script):
        return super().executescript(script.replace("synchronous = EXTRA", "synchronous = OFF"))
