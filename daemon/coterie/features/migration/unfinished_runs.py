"""Finds the runs that outlive a handover. The two sides share no concurrency groups, so nothing orders them."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from coterie.cluster.views import RUN_CHARS_SHOWN
from coterie.cluster.workflow_modes import get_file_name
from coterie.features.migration.state import MigrationState
from coterie.node.interface import Node
from coterie_protocols.clock.ops import RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import get_gate, has_unevaluated_condition
from coterie_protocols.scheduling.runs.run import Run

_UNFINISHED: Final = frozenset({"requested", "pending", "queued", "waiting", "in_progress"})
_RISK: Final = "which could deploy an older commit after a newer one; let them finish, or cancel them"


async def describe_runs_on_forge(state: MigrationState, files: Sequence[str]) -> list[str]:
    """Return a note if the forge is still running some of `files`, except for pull requests. May raise ApiError."""
    busy = {
        run.file
        for run in await state.actions.list_newest_runs(files)
        if run.result in _UNFINISHED and not run.event.startswith("pull_request")
    }
    return [f"the forge has unfinished runs of {', '.join(sorted(busy))}, {_RISK} there"] if busy else []


def describe_runs_here(
    replica: ReplicaQueries, state: MigrationState, files: Sequence[str], cancelled: Collection[RunId] = ()
) -> list[str]:
    """Return a note for each of `files` that the coterie is still running, apart from the `cancelled` runs."""
    commands: dict[str, list[str]] = {}
    for file, run in _iter_unfinished(replica, state):
        if run.id not in cancelled:
            commands.setdefault(file, []).append(f"coterie cancel {run.id[:RUN_CHARS_SHOWN]}")
    return [
        f"the coterie has unfinished runs of {file}, {_RISK}: {'; '.join(commands[file])}"
        for file in files
        if file in commands
    ]


def find_waiting_runs(replica: ReplicaQueries, state: MigrationState, files: Collection[str]) -> dict[RunId, str]:
    """Return the runs of `files` that wait for approval, each with its file."""
    unfinished = _iter_unfinished(replica, state)
    return {run.id: file for file, run in unfinished if file in files and _waits_for_approval(replica, run)}


async def cancel_waiting_runs(node: Node, runs: Iterable[RunId]) -> None:
    """Cancel those of `runs` that nobody has approved in the meantime. May raise UserError."""
    for id_ in runs:
        for _ in range(2):  # a job with `if: always()` survives the first cancellation
            if (run := node.runs.get(id_)) and _waits_for_approval(node, run):
                await node.cancel(id_, "the workflow has moved back to the forge")


def _waits_for_approval(replica: ReplicaQueries, run: Run) -> bool:
    """Return whether a run has reached an approval, even if that waits for its concurrency group or its `if`."""
    gates = (replica.runs.get_task(run, spec.id) for spec in run.specs.values() if get_gate(spec))
    return any(
        gate.ready or (gate.status is None and gate.state.phase == "claimed" and has_unevaluated_condition(gate))
        for gate in gates
    )


def _iter_unfinished(replica: ReplicaQueries, state: MigrationState) -> Iterator[tuple[str, Run]]:
    """Yield the repository's unfinished runs with their files, except for pull requests and trials."""
    for run in replica.runs.unfinished:
        origin, provenance = run.origin, replica.coterie.repositories.get_provenance(run)
        is_own = provenance is not None and provenance.repository_id == state.repository.id
        if origin and is_own and not origin.is_trial and not origin.event.startswith("pull_request"):
            yield get_file_name(origin.file[1]), run
