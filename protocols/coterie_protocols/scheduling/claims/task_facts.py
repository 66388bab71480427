"""Collects the facts that policies check for a task."""

from collections.abc import Iterator
from typing import Final

from coterie_protocols.clock.ops import RunFacts, Submit, TaskSpec
from coterie_protocols.membership.authority import Authority
from coterie_protocols.names import PeerId
from coterie_protocols.policy import TaskFacts
from coterie_protocols.privileges import Privilege
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.runs.run import Run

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
    job = _get_declared_job(task)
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
        privileges=tuple(list_required_privileges(run, task)),
    )


def list_required_privileges(run: Submit, task: TaskSpec) -> Iterator[Privilege]:
    """Yield what a temporary member needs for a task. Its steps can still turn out to need more."""
    if task.protected or run.guarantee == "at-most-once":
        yield "protected"
    if task.state:
        yield "state"
    if run.facts is not None and _get_declared_job(task) in run.facts.secret_jobs:
        yield "secrets"
    if run.event == "workflow_run":  # such a job usually downloads the artifacts of the run that it follows
        yield "files"


def has_required_privileges(peer: PeerId, run: Run, task: TaskSpec, authority: Authority) -> bool:
    """Return whether a claim may be served. A temporary member with an older release claims any task."""
    assert run.submission is not None, "only submitted runs have tasks"
    return not any(authority.lacks_privilege(peer, item) for item in list_required_privileges(run.submission.op, task))


def _get_declared_job(task: TaskSpec) -> str:
    """Return the key under which the facts of a run describe a task."""
    return get_top_level_job(task.job) if task.role or task.callers else task.job


def get_top_level_job(job: str) -> str:
    """Return the key of the top-level job to which a job of a called workflow belongs. Keys contain no spaces."""
    return job.partition(" ")[0]


def get_job_tags(run: RunFacts, job: str) -> tuple[str, ...]:
    """Return the tags that apply to a job: the workflow's tags and the job's own."""
    return tuple(sorted({*run.tags.get("", ()), *run.tags.get(job, ())}))
