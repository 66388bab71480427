"""The routes of `coterie exec`. Its runs are submitted and read like any others."""

from dataclasses import dataclass, replace
from functools import partial
from itertools import filterfalse
from math import inf
from typing import Annotated, Literal

import trio
from fastapi import Query, Request

from coterie.api.routes.blobs import BlobView
from coterie.api.uploads import open_body
from coterie.cluster.repair.early_copies import copy_artifact
from coterie.cluster.repair.exchange import RepairClient
from coterie.cluster.repair.input_copies import InputCopier
from coterie.cluster.repair.local_files import BlobCid
from coterie.cluster.retention.eviction import DAY_MS
from coterie.cluster.retention.run_inputs import find_initial_artifact, read_index
from coterie.cluster.uploaded_blobs import store_upload
from coterie.features.exec.invocation import STEP, name_workflow_file
from coterie.features.exec.live.service import OFFSET_MAX, STDOUT_SERVICE, LiveOutputService, LiveOutputView
from coterie.features.exec.secret_routes import add_secret_routes
from coterie.features.host import FeatureHost
from coterie.features.items.live_claims import find_live_claim
from coterie.formats.generated_steps import CHECK_NAME
from coterie.formats.humanize import format_binary_size
from coterie.formats.input_index import INDEX_ARTIFACT, InputIndex
from coterie.node.interface import Node
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.errors import BadMessage, NotFound, UserError
from coterie_protocols.names import ENGINE_ACTION, PeerId, RunId
from coterie_protocols.run_kinds import EXEC_KINDS
from coterie_protocols.scheduling.notes import DELIVERED_TOPIC
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run


@dataclass(frozen=True, slots=True)
class ExecRunView:
    """The latest attempt of a command, or an empty `run` if no command has the name.

    It `is_own` if this machine has submitted its `first_run`, or has registered its `schedule`. `owner` is the
    name of the machine that has. It `is_superseded` if its schedule has been registered again since.
    """

    run: str
    first_run: str
    schedule: str
    is_own: bool
    owner: str = ""
    is_superseded: bool = False
    schema: Literal["coterie.exec-run/1"] = "coterie.exec-run/1"


@dataclass(frozen=True, slots=True)
class ExecHistoryView:
    """The recent runs of a name, oldest first. Those before the last `keep_days` may have been pruned."""

    runs: tuple[ExecRunView, ...]
    keep_days: float | None
    schema: Literal["coterie.exec-history/1"] = "coterie.exec-history/1"


@dataclass(frozen=True, slots=True)
class ExecAttemptView:
    """One attempt of a command. `ended_ms` is 0 while it can still get results.

    It `awaits_delivery` if it is kept until then, and `may_have_expired` if it is not kept, and older than this
    machine's `keep.days`. It `is_duplicate` if another run counts for the same time of its schedule.
    """

    command: ExecRunView
    ended_ms: int
    awaits_delivery: bool
    may_have_expired: bool
    is_duplicate: bool


@dataclass(frozen=True, slots=True)
class ExecAttemptsView:
    """All attempts with a name, in the order of their ends.

    The name has been in use at least since `began_ms`. Runs before `pruned_ms` may have left the history.
    """

    runs: tuple[ExecAttemptView, ...]
    began_ms: int
    pruned_ms: int
    now_ms: int
    schema: Literal["coterie.exec-attempts/1"] = "coterie.exec-attempts/1"


@dataclass(frozen=True, slots=True)
class InputCopiesView:
    """Whether other machines have the files that a run starts with, and why else it would `need` this one."""

    is_copied: bool
    need: str = ""
    schema: Literal["coterie.input-copies/1"] = "coterie.input-copies/1"


@dataclass(frozen=True, slots=True)
class MissingInputsBody:
    """The CIDs of blobs that a run is going to start with."""

    cids: tuple[BlobCid, ...]


@dataclass(frozen=True, slots=True)
class MissingInputsView:
    """The blobs that the client has to upload."""

    cids: tuple[str, ...]
    schema: Literal["coterie.missing-inputs/1"] = "coterie.missing-inputs/1"


@dataclass(frozen=True, slots=True)
class ExecLimitsView:
    """The largest body that `/v1/exec/inputs` takes, and how long this machine keeps results, if not forever."""

    blob_bytes_max: int
    keep_days: float | None = None
    schema: Literal["coterie.exec-limits/1"] = "coterie.exec-limits/1"


def install(host: FeatureHost) -> None:
    node = host.node
    routes = host.extensions.routes
    live_output = LiveOutputService(node, host.streams)
    host.streams.register(STDOUT_SERVICE, live_output.handle_stream)
    add_secret_routes(host)
    _add_delivery_routes(host)
    actions = host.extensions.actions
    actions[ENGINE_ACTION] = partial(live_output.run_step, actions[ENGINE_ACTION])

    @routes.get("/v1/exec/limits", tags=["exec"])
    async def get_exec_limits() -> ExecLimitsView:
        """Return the size at which a client must cut an input into parts."""
        return ExecLimitsView(host.settings.blob_bytes_max, host.inventory.limits(0).days)

    @routes.get("/v1/exec/history", tags=["exec"])
    async def list_exec_runs(name: str, since_s: Annotated[float, Query(gt=0)]) -> ExecHistoryView:
        """Return the latest attempt of each command with a name that was submitted in the last `since_s` seconds."""
        named = _list_named(node, name)
        if not named and name not in node.coterie.registrations:
            raise NotFound(f"no command has the name {name}", "see: coterie registered")
        recent = (run for run in named if _get_time_ms(run) >= node.now().wall_ms - 1000 * since_s)
        return ExecHistoryView(tuple(_describe(node, run) for run in recent), host.inventory.limits(0).days)

    @routes.get("/v1/exec/{run}/stdout", tags=["exec"])
    async def read_exec_stdout(run: str, offset: Annotated[int, Query(ge=0, le=OFFSET_MAX)] = 0) -> LiveOutputView:
        """Return a piece of what one command has printed so far, from the machine that runs it."""
        return await live_output.read(_get_run(node, run), offset)

    @routes.post("/v1/exec/inputs", streams_body=True, status=201, tags=["exec"])
    async def add_exec_input(request: Request) -> BlobView:
        """Store the request body, an artifact or an input file of a submission, and return its CID."""
        bytes_max = host.settings.blob_bytes_max
        too_large = UserError(
            f"the files of one job exceed {format_binary_size(bytes_max)}",
            "use a volume, or increase blob_bytes_max on every machine",
        )
        async with open_body(request) as chunks:
            return BlobView(*await store_upload(chunks, host.blobs, bytes_max, too_large))

    @routes.post("/v1/exec/inputs/missing", tags=["exec"])
    async def find_missing_exec_inputs(body: MissingInputsBody) -> MissingInputsView:
        """Return the blobs that this machine lacks, and delay the eviction of the others."""
        return MissingInputsView(await trio.to_thread.run_sync(lambda: tuple(filterfalse(host.blobs.touch, body.cids))))

    @routes.post("/v1/exec/{run}/copies", tags=["exec"])
    async def copy_exec_inputs(run: str, items: bool = True) -> InputCopiesView:
        """Give each file that a run starts with to one other machine. Without `items`, leave out those of its items."""
        return await _copy_inputs(host, _get_run(node, run), with_items=items)

    @routes.get("/v1/exec", tags=["exec"])
    async def find_exec_run(run: str = "", name: str = "", newest: bool = False) -> ExecRunView:
        """Return the latest attempt of a command: of a run, of the last with a name, or of this machine's newest."""
        if newest:
            found = _find_newest(node)
        elif run:
            found = _get_run(node, run)
        else:
            found = _find_named(node, name)
        if found is None:
            return ExecRunView("", "", "", is_own=False)
        return _describe(node, node.runs.get_original(found))


def _add_delivery_routes(host: FeatureHost) -> None:
    node = host.node
    routes = host.extensions.routes

    @routes.get("/v1/exec/attempts", tags=["exec"])
    async def list_exec_attempts(name: str) -> ExecAttemptsView:
        """Return every attempt of the commands with a name, for `coterie output --new`."""
        attempts = _list_attempts(node, name)
        times_ms = [_get_time_ms(run) for run in attempts]
        if name in node.coterie.registrations:
            times_ms.append(node.coterie.registrations[name].header.time_ms)
        if not times_ms:
            raise NotFound(f"no command has the name {name}, or its runs have expired", "see: coterie registered")
        now_ms = node.now().wall_ms
        days = host.inventory.limits(0).days
        oldest_ms = 0 if days is None else now_ms - days * DAY_MS
        kept = node.runs.find_kept()
        views = [_describe_attempt(node, run, 0 if run.id in kept else oldest_ms) for run in attempts]
        views.sort(key=lambda view: view.ended_ms or inf)
        return ExecAttemptsView(tuple(views), min(times_ms), node.log.horizon_ms, now_ms)

    @routes.post("/v1/exec/{run}/delivered", tags=["exec"])
    async def note_exec_delivery(run: str, ended_ms: int) -> ExecAttemptView:
        """Let a run expire that was kept until its delivery. `ended_ms` identifies the result that has arrived."""
        delivered = _get_run(node, run)
        await node.write_notes(DELIVERED_TOPIC, {delivered.id: str(ended_ms)})
        return _describe_attempt(node, delivered, 0)


async def _copy_inputs(host: FeatureHost, run: Run, *, with_items: bool) -> InputCopiesView:
    node = host.node
    submission = run.submission
    assert submission is not None, "a known run has a submission"
    repair = RepairClient(node, host.streams)
    for artifact in submission.op.artifacts:
        dated = replace(artifact, created_ms=submission.header.time_ms)
        if not await copy_artifact(repair, dated, (), once=True):
            return InputCopiesView(is_copied=False)
    index = InputIndex()
    if index_artifact := find_initial_artifact(run, INDEX_ARTIFACT):
        try:
            index = await trio.to_thread.run_sync(read_index, host.blobs, index_artifact.blob)
            copier = InputCopier(repair, host.blobs, index_artifact.blob)
            if not await copier.copy(index.list_blobs() if with_items else index.source):
                return InputCopiesView(is_copied=False)
        except (KeyError, BadMessage):
            raise NotFound("this machine lacks some of the run's inputs", "submit the command again") from None
    has_others = any(peer != node.me for peer in node.members.find_permanent_workers())
    need = _find_need(node, run)
    if not need and not with_items and index.list_item_blobs():
        need = "the others fetch the items' files from it; --detach would copy them first"
    return InputCopiesView(is_copied=has_others, need=need)


def _find_need(node: Node, run: Run) -> str:
    """Return why a run could not end without this machine, apart from its files, or ""."""
    spec = run.specs[STEP]
    if not any(_could_run(node, peer, run) for peer in node.members.find_with_role("work") if peer != node.me):
        return "no other one that is online can run the command"
    voters = node.finality.voters
    others = [voter for voter in voters if voter != node.me and node.finality.is_reachable(voter)]
    if spec.state and node.me in voters and not is_quorum(voters, others):
        return f"the state {spec.state} needs its vote"
    return ""


def _could_run(node: Node, peer: PeerId, run: Run) -> bool:
    capacity = node.capacity
    spec = run.specs[STEP]
    if not node.members.is_online(peer) or not capacity.get_slots(peer) or capacity.is_draining(peer):
        return False
    if capacity.get_policy_rejection(peer, capacity.get_task_facts(run, spec)):
        return False
    return capacity.offers(peer, spec.labels)


def _get_schedule(run: Run) -> str:
    key = run.origin.trigger_key if run.origin else None
    return key.workflow if key else ""


def _get_owner(node: Node, run: Run) -> PeerId:
    return node.runs.get_owners(run)[-1]


def _get_run(node: Node, run_id: str) -> Run:
    run = node.runs.get(RunId(run_id))
    if run is None or run.kind not in EXEC_KINDS:
        raise NotFound(
            f"{run_id} is not a run of `coterie exec`", "for other runs, use `coterie watch` or `coterie rerun`"
        )
    return run


def _get_time_ms(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0


def _find_newest(node: Node) -> Run | None:
    """A command that the user has just typed must not give way to a schedule, which starts at any time.

    The check of a machine has no output, and would pass for that of the user's command.
    """
    own = [
        run
        for run in node.runs.all
        if run.kind in EXEC_KINDS and not run.invalidation and _get_owner(node, run) == node.me
    ]
    own = [run for run in own if run.origin and run.origin.file[1] != name_workflow_file(CHECK_NAME)]
    typed = [run for run in own if not _get_schedule(run)]
    return max(typed or own, key=_get_time_ms, default=None)


def _find_named(node: Node, name: str) -> Run | None:
    runs = _list_named(node, name)
    if not runs and name in node.coterie.registrations:
        raise NotFound(f"{name} has no run of `coterie exec` yet", "see: coterie workflow registered")
    return runs[-1] if runs else None


def _list_named(node: Node, name: str) -> list[Run]:
    """Return the first attempts, oldest first.

    Any submitter can use a name. As with state, one that may only submit has names of its own.

    The name of a schedule stands only for the runs of that schedule, although other commands can share its state.
    """
    file = name_workflow_file(name)
    runs = [run for run in node.runs.all if name and run.origin and run.origin.file[1] == file and not run.origin.rerun]
    registration = node.coterie.registrations.get(name)
    if registration is not None and registration.op.schedules:
        registrar = registration.header.author
        runs = [run for run in runs if _get_schedule(run) == name and _get_owner(node, run) == registrar]
    return [run for run in sorted(runs, key=_get_time_ms) if not run.invalidation and _is_visible(node, run, name)]


def _describe(node: Node, first: Run) -> ExecRunView:
    runs = node.runs
    reruns = [run for run in runs.all if run.origin and run.origin.rerun and runs.get_original(run) is first]
    return _describe_run(node, max(filter(runs.is_faithful_rerun, reruns), key=get_run_attempt, default=first))


def _describe_run(node: Node, run: Run) -> ExecRunView:
    first = node.runs.get_original(run)
    owner = _get_owner(node, first)
    schedule = _get_schedule(first)
    registration = node.coterie.registrations.get(schedule)
    is_superseded = registration is not None and registration.header.time_ms > _get_time_ms(first)
    return ExecRunView(run.id, first.id, schedule, owner == node.me, node.members.get_name(owner), is_superseded)


def _list_attempts(node: Node, name: str) -> list[Run]:
    """Return the runs of `_list_named` with their reruns, and all that have used the record of the schedule.

    Later runs skip the items of those, even if one is a duplicate, or if another machine had registered the schedule.
    """
    runs = node.runs
    named = {run.id for run in _list_named(node, name)}
    attempts: list[Run] = []
    for run in runs.all:
        if run.origin is None or run.origin.file[1] != name_workflow_file(name) or not runs.is_faithful_rerun(run):
            continue
        first = runs.get_original(run)
        has_record = run.origin.keeps_results and _get_schedule(first) == name
        if first.id in named or (has_record and _is_visible(node, run, name)):
            attempts.append(run)
    return attempts


def _is_visible(node: Node, run: Run, name: str) -> bool:
    return node.runs.get_state_access(run, name).address.private_owner in (None, node.me)


def _describe_attempt(node: Node, run: Run, oldest_ms: float) -> ExecAttemptView:
    """A cancelled run ends at once, but its job has yet to store what it has finished."""
    is_stopping = node.runs.get_status(run) == "cancelled" and find_live_claim(node, run, STEP) is not None
    ended_ms = 0 if is_stopping else node.runs.get_ended_ms(run) or 0
    return ExecAttemptView(
        _describe_run(node, run),
        ended_ms,
        awaits_delivery=node.runs.awaits_delivery(run),
        may_have_expired=0 < ended_ms < oldest_ms,
        is_duplicate=bool(run.invalidation),
    )
