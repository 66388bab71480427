"""The concurrency groups of the jobs that one `RunMachine` schedules."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from coterie.actions.runner.runs.workflow_instance import MatrixJob
from coterie_protocols.scheduling.concurrency.group_rules import Wait, find_yielding_wait
from coterie_protocols.workflow.model import Concurrency


@dataclass(slots=True)
class _Group:
    holder: MatrixJob
    pending: list[MatrixJob] = field(default_factory=list[MatrixJob])


class JobGroups:
    """The holder and the waiting jobs of each group. A calling job also holds the group of the called workflow."""

    def __init__(self) -> None:
        self._groups: dict[str, _Group] = {}

    def enter(self, job: MatrixJob, concurrency: Concurrency) -> tuple[bool, list[MatrixJob]]:
        """Request the group. Return whether `job` holds it, and the superseded jobs that must be cancelled."""
        group = self._groups.setdefault(concurrency.group.lower(), _Group(job))
        if group.holder is job:
            return True, []
        group.pending.append(job)
        cancels_all = concurrency.cancel_in_progress is True
        superseded = group.pending[: -1 if cancels_all else -concurrency.pending_max]
        del group.pending[: len(superseded)]  # they must not inherit the group from a cancelled holder
        return False, [group.holder, *superseded] if cancels_all else superseded

    def leave(self, job: MatrixJob, concurrency: Concurrency) -> MatrixJob | None:
        """Release the group or leave its queue. Return the job that acquires the group as a result, if any."""
        name = concurrency.group.lower()
        group = self._groups.get(name)
        if group is None:
            return None
        if group.holder is not job:
            if job in group.pending:
                group.pending.remove(job)
            return None
        if not group.pending:
            del self._groups[name]
            return None
        group.holder = group.pending.pop(0)
        return group.holder

    def find_deadlock(self) -> Wait[MatrixJob, MatrixJob] | None:
        """Return the wait whose job must be cancelled because calls are waiting for each other's groups, if any."""
        blockers = (group.holder for group in self._groups.values() if group.pending and group.holder.called)
        return next(filter(None, (find_yielding_wait(holder, self._iterate_waits) for holder in blockers)), None)

    def _iterate_waits(self, holder: MatrixJob) -> Iterator[Wait[MatrixJob, MatrixJob]]:
        for name, group in self._groups.items():
            for job in group.pending:
                if holder in (job, *job.list_callers()):
                    yield Wait(holder, job, job.id, name, group.holder)
