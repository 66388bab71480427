"""What would fail after a move. These findings are only predictions, so they keep no workflow on the forge."""

from collections.abc import Iterable
from functools import partial

import trio

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.features import load_entries
from coterie.features.migration.obstacles import find_token_warnings
from coterie.features.migration.state import MigrationState
from coterie.forge.repositories.commit_files import check_out
from coterie.sandbox.untrusted_files import create_temporary_tree


async def predict_failures(state: MigrationState, files: Iterable[str], runner: JobRunner) -> dict[str, list[str]]:
    """Return the warnings for each workflow, including those of a dry run on this machine. May raise UserError."""
    if not (jobs := {file: state.assessments[file].planned_jobs for file in files}):
        return {}
    found = {
        file: (text for job in jobs[file] for text in find_token_warnings(*job, state.repository)) for file in jobs
    }
    warnings = {file: list(dict.fromkeys(texts)) for file, texts in found.items()}
    with create_temporary_tree(state.workflows.starter.staging_dir, "plan-") as temp_dir:
        tree = await check_out(state.workflows.git, state.refs[state.workflows.subscription.default_ref], temp_dir)
        for inspect in await trio.to_thread.run_sync(partial(load_entries, lambda feature: feature.moved_obstacles)):
            for file, obstacles in (await inspect(jobs, runner, tree)).items():
                warnings[file] += (f"{obstacle.problem}; {obstacle.fix}" for obstacle in obstacles)
    return warnings
