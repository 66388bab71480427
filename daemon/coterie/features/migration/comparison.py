"""Compares shadow runs with the forge's own runs of the same commits."""

import re
from itertools import chain
from typing import Final

from coterie.cluster.workflow_modes import get_file_name
from coterie.features.migration.state import MigrationState
from coterie.features.migration.views import ComparisonView
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.replica.queries.interface import ReplicaQueries

RUNS_MAX: Final = 20


async def compare_runs(replica: ReplicaQueries, state: MigrationState) -> list[ComparisonView]:
    """Return the comparisons for the newest shadow runs, newest first. May raise ApiError."""
    runs, comparisons = replica.runs, list[ComparisonView]()
    trials = [(run, run.origin) for run in runs.all if run.origin and run.origin.is_trial and not run.invalidation]
    for run, origin in sorted(trials, key=lambda item: -item[1].submitted_ms):
        provenance = replica.coterie.repositories.get_provenance(run)
        if provenance is None or not provenance.is_shadow or provenance.repository_id != state.repository.id:
            continue
        match = re.search(rf"/({COMMIT_ID})(?:/|$)", origin.trigger_key.key) if origin.trigger_key else None
        commit = state.refs.get(origin.ref) if origin.event == "release" else match[1] if match else None
        if commit is None:
            continue
        file, ended_ms = get_file_name(origin.file[1]), runs.get_ended_ms(run)
        matches = [item for item in await state.actions.list_runs(commit) or () if item[:2] == (file, origin.event)]
        # One commit can be pushed to a branch and to a tag.
        other = next(chain((item for item in matches if item.branch == origin.ref.split("/", 2)[-1]), matches), None)
        comparisons.append(
            ComparisonView(
                run=run.id,
                file=file,
                event=origin.event,
                commit=commit,
                result=runs.get_conclusion(run),
                seconds=None if ended_ms is None else max(ended_ms - origin.submitted_ms, 0) / 1000,
                skipped=sum(runs.get_task(run, task).status == "skipped" for task in run.specs),
                forge_result=other.result if other else "",
                forge_seconds=other.seconds if other else None,
            )
        )
        if len(comparisons) == RUNS_MAX:
            break
    return comparisons
