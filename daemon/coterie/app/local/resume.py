"""Decides which job results a resumed run reuses, and which jobs run again."""

from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.app.local.store.run_file import SavedJob, SavedRun
from coterie_protocols.results import expand_with_dependents


class ReusableOutcomes:
    """The job outcomes from earlier attempts that the next attempt reuses."""

    def __init__(self, run: SavedRun) -> None:
        self._jobs = list(run.jobs.values())
        self._succeeded = {
            job.id: JobOutcome("success", "", dict(job.outputs)) for job in self._jobs if job.status == "success"
        }
        self._stale: dict[str, set[str]] = {}

    def find_outcome(self, job: MatrixJob) -> JobOutcome | None:
        """Return a job's reusable outcome, or None if the job must run again."""
        return None if any(map(self._is_stale, (job, *job.list_callers()))) else self._succeeded.get(job.id)

    def _is_stale(self, job: MatrixJob) -> bool:
        return job.planned.job in self._find_stale_jobs(job.workflow)

    def _find_stale_jobs(self, workflow: WorkflowInstance) -> set[str]:
        """Return the stale jobs and their dependents.

        A job is stale if one of its dependencies will run again, or ran more recently than the job itself.
        """
        if workflow.prefix not in self._stale:
            directly_stale = [
                dependent
                for key, dependents in workflow.dependents.items()
                for dependent in dependents
                if not self._is_done(workflow, key) or self._ran_later(workflow, key, dependent)
            ]
            self._stale[workflow.prefix] = expand_with_dependents(
                directly_stale, lambda key: workflow.dependents.get(key, ())
            )
        return self._stale[workflow.prefix]

    def _is_done(self, workflow: WorkflowInstance, key: str) -> bool:
        results = self._list_results(workflow, key)
        return bool(results) and all(job.status in ("success", "skipped") for job in results)

    def _ran_later(self, workflow: WorkflowInstance, key: str, dependent: str) -> bool:
        """Return whether the job `key` succeeded in a later attempt than its dependent did."""
        dependency_attempts, dependent_attempts = (
            [job.attempt for job in self._list_results(workflow, job_key) if job.status == "success"]
            for job_key in (key, dependent)
        )
        return bool(dependency_attempts and dependent_attempts) and max(dependency_attempts) > min(dependent_attempts)

    def _list_results(self, workflow: WorkflowInstance, key: str) -> list[SavedJob]:
        """Return the results of a job, including its matrix jobs and the jobs of the workflow that it calls.

        The IDs of all these jobs start with the job's key.
        """
        job_id = workflow.prefix + key
        return [job for job in self._jobs if job.id == job_id or job.id.startswith(f"{job_id} ")]
