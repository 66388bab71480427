"""Decides which job results a resumed run reuses, and which jobs run again."""

from coterie.local.store.run_file import KeptJob, KeptRun
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie_protocols.results import with_dependents


class KeptOutcomes:
    """The outcomes that the attempt which is about to begin takes over."""

    def __init__(self, run: KeptRun) -> None:
        self._jobs = list(run.jobs.values())
        self._succeeded = {
            job.id: JobOutcome("success", "", dict(job.outputs)) for job in self._jobs if job.status == "success"
        }
        self._stale: dict[str, set[str]] = {}

    def of(self, job: MatrixJob) -> JobOutcome | None:
        """The outcome of a job that need not run again; None for one that must."""
        return None if any(map(self._is_stale, (job, *job.callers()))) else self._succeeded.get(job.id)

    def has_all_of(self, workflow: WorkflowInstance, key: str) -> bool:
        """Is everything kept of a job, whatever its matrix?"""
        return key not in self._stale_in(workflow) and self._is_done(workflow, key)

    def _is_stale(self, job: MatrixJob) -> bool:
        return job.planned.job in self._stale_in(job.workflow)

    def _stale_in(self, workflow: WorkflowInstance) -> set[str]:
        """The jobs of a workflow whose needs run again, or ran after them."""
        if workflow.prefix not in self._stale:
            after = [
                dependent
                for key, dependents in workflow.dependents.items()
                for dependent in dependents
                if not self._is_done(workflow, key) or self._ran_later(workflow, key, dependent)
            ]
            self._stale[workflow.prefix] = with_dependents(after, lambda key: workflow.dependents.get(key, ()))
        return self._stale[workflow.prefix]

    def _is_done(self, workflow: WorkflowInstance, key: str) -> bool:
        ended = self._ended(workflow, key)
        return bool(ended) and all(job.status in ("success", "skipped") for job in ended)

    def _ran_later(self, workflow: WorkflowInstance, key: str, dependent: str) -> bool:
        """Did a job run again, and the attempt end before what depends on it did too?"""
        first, second = (
            [job.attempt for job in self._ended(workflow, each) if job.status == "success"] for each in (key, dependent)
        )
        return bool(first and second) and max(first) > min(second)

    def _ended(self, workflow: WorkflowInstance, key: str) -> list[KeptJob]:
        """The jobs of a matrix, and the jobs of the workflow that it calls: their ids begin with its key."""
        own = workflow.prefix + key
        return [job for job in self._jobs if job.id == own or job.id.startswith(f"{own} ")]
