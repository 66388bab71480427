"""Names the runs that outlive a handover. The two sides share no concurrency groups, so nothing orders them."""

from collections.abc import Sequence
from typing import Final

from coterie.cluster.views import RUN_CHARS_SHOWN
from coterie.forge.migration.state import MigrationState
from coterie.forge.repositories.workflow_modes import get_file_name
from coterie_protocols.replica.replica import Replica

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


def describe_runs_here(replica: Replica, state: MigrationState, files: Sequence[str]) -> list[str]:
    """Return a note for each of `files` that the coterie is still running, except for pull requests and trials."""
    commands: dict[str, list[str]] = {}
    for run in replica.runs.unfinished:
        origin, provenance = run.origin, replica.coterie.repositories.get_provenance(run)
        is_own = provenance is not None and provenance.repository_id == state.repository.id
        if origin and is_own and not origin.is_trial and not origin.event.startswith("pull_request"):
            commands.setdefault(get_file_name(origin.file[1]), []).append(f"coterie cancel {run.id[:RUN_CHARS_SHOWN]}")
    return [
        f"the coterie has unfinished runs of {file}, {_RISK}: {'; '.join(commands[file])}"
        for file in files
        if file in commands
    ]
