"""Compares shadow runs with the forge's own runs of the same commits."""

import re
from typing import Final

from coterie.cluster.triggers.migration_views import ComparisonView
from coterie.forge.migration.forge_actions import ForgeActions
from coterie.forge.repositories.workflow_modes import get_file_name
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.replica.replica import Replica

RUNS_MAX: Final = 20


async def compare_runs(replica: Replica, repository_id: str, actions: ForgeActions) -> list[ComparisonView]:
    """Return the comparisons for the newest shadow runs, newest first. May raise ApiError."""
    runs, comparisons = replica.runs, list[ComparisonView]()
    trials = [(run, run.origin) for run in runs.all if run.origin and run.origin.is_trial and not run.invalidation]
    for run, origin in sorted(trials, key=lambda item: -item[1].submitted_ms):
        provenance = replica.coterie.repositories.get_provenance(run)
        commit = re.search(rf"/({COMMIT_ID})(?:/|$)", origin.trigger_key.key) if origin.trigger_key else None
        if (
            commit is None
            or provenance is None
            or not provenance.is_shadow
            or provenance.repository_id != repository_id
        ):
            continue
        file, ended_ms = get_file_name(origin.file[1]), runs.get_ended_ms(run)
        matches = (item for item in await actions.list_runs(commit[1]) or () if item[:2] == (file, origin.event))
        other = next(matches, None)
        comparisons.append(
            ComparisonView(
                run=run.id,
                file=file,
                event=origin.event,
                commit=commit[1],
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
