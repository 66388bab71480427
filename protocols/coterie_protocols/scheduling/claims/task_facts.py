"""Collects the facts that policies check for a task."""

from typing import Final

from coterie_protocols.clock.ops import RunFacts, Submit, TaskSpec
from coterie_protocols.names import PeerId
from coterie_protocols.policy import TaskFacts
from coterie_protocols.scheduling.authority.trust import get_declared_origin

PARENT_RUN_INPUT: Final = "coterie/parent-run"
"""The input of a worker task that names the run whose job submitted it."""
ON_BEHALF_OF_INPUT: Final = "coterie/on-behalf-of"
"""The input that lists the owners of that run, or the member that asked a poller for a `workflow_dispatch`.

Policies must allow them too, so a false entry gains nothing.
"""


def list_requesters(run: Submit) -> tuple[PeerId, ...]:
    """Return the members on whose behalf a run was submitted."""
    return tuple(map(PeerId, run.inputs.get(ON_BEHALF_OF_INPUT, "").split()))


def collect_task_facts(run: Submit, owners: tuple[PeerId, ...], task: TaskSpec) -> TaskFacts:
    run_facts = run.facts or RunFacts()
    job = get_top_level_job(task.job) if task.role or task.callers else task.job
    return TaskFacts(
        owners=(*list_requesters(run), *owners),
        event=run.event,
        labels=frozenset(label.lower() for label in task.requested_labels),
        repository=run_facts.repository,
        ref=run_facts.ref,
        actions=None if run_facts.actions is None else run_facts.actions.get(job, ()),
        steps=not task.deferred,
        tags=get_job_tags(run_facts, job),
        is_debug=run.is_debug,
        is_untrusted=bool(get_declared_origin(run.facts)),
    )


def get_top_level_job(job: str) -> str:
    """Return the key of the top-level job to which a job of a called workflow belongs. Keys contain no spaces."""
    return job.partition(" ")[0]


def get_job_tags(run: RunFacts, job: str) -> tuple[str, ...]:
    """Return the tags that apply to a job: the workflow's tags and the job's own."""
    return tuple(sorted({*run.tags.get("", ()), *run.tags.get(job, ())}))
