"""The obstacles of a dry run."""

from dataclasses import replace
from pathlib import Path

from coterie.actions.runner.runs.workflow_instance import MatrixJob
from coterie.app.local.dry_run import DryRun
from coterie.app.local.obstacle import Obstacle
from coterie.features.prediction.machine import Machine, get_search_path
from coterie.features.prediction.preflight import Capabilities, InspectedJob, find_obstacles, find_undelivered_events
from coterie_protocols.workflow.expressions import find_contexts, parse_expression, to_condition_source
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME


def inspect_dry_run(run: DryRun) -> list[Obstacle]:
    """Inspect the jobs that the forecast did not skip, and those that only a missing label holds back."""
    request = run.request
    isolation = replace(run.settings.isolation, level=request.isolation or run.settings.isolation.level)
    settings = replace(run.settings, isolation=isolation)
    capabilities = Capabilities(
        find_missing_labels=run.labels.find_missing,
        skips_other_platforms=request.skips_other_platforms,
        skipped_actions=settings.actions.skipped,
        machine=Machine(settings, request.env.get("PATH") or get_search_path(settings)),
        label_fix="if this machine is suitable, add --label {}",
        token_fix="" if TOKEN_NAME in request.secrets else f"add --secret {TOKEN_NAME}",
    )
    jobs = [
        InspectedJob(
            job.id, job.planned, job.workflow.submission, permissions=job.workflow.get_permissions(job.planned)
        )
        for job in run.machine.iter_jobs()
        if job.outcome.status != "skipped" or _needs_rejected_job(job)
    ]
    plan = run.machine.top.submission.plan
    return [*find_obstacles(jobs, capabilities, Path(request.tree)), *find_undelivered_events([plan])]


def _needs_rejected_job(job: MatrixJob) -> bool:
    """Return whether a dependency holds back a job. In a dry run, only a job that lacks a label is cancelled."""
    ancestors = job.workflow.get_ancestor_results(job.planned).values()
    source = to_condition_source(job.planned.if_ or "")
    awaits_needs = not source or "needs" in find_contexts(parse_expression(source))
    return awaits_needs and any(ancestor.result == "cancelled" for ancestor in ancestors)
