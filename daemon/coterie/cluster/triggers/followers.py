"""Finds the privileged jobs that a run can start through `workflow_run`."""

from coterie.cluster.repository_lookup import update_provenance
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.node.ports.blobs import Blobs
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.workflow_starter import WORKFLOW_RUN
from coterie_protocols.workflow.authority.privileged_jobs import list_privileged_jobs
from coterie_protocols.workflow.authority.repository_scope import may_follow
from coterie_protocols.workflow.authority.token_permissions import get_default_permissions
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.events.trigger_filters import matches_workflow
from coterie_protocols.workflow.planning.plan import read_workflow


async def find_privileged_follower(
    registry: WorkflowRegistry, blobs: Blobs, replica: ReplicaQueries, run: Run, default_permissions: str
) -> str:
    """Name a privileged job of a workflow that follows a run, directly or through other workflows.

    Only the filter `workflows` counts. The run's plan must be stored here. May raise UserError or BadMessage.
    """
    assert run.submission is not None, "only submitted runs have tasks"
    remaining = {name: item for name, item in replica.coterie.registrations.items() if WORKFLOW_RUN in item.op.events}
    submission = decode_submission_untrusted(blobs.read_bytes(run.submission.op.plan))
    writes = "write" in get_default_permissions(default_permissions).values()
    followed = [(submission.plan.name, submission.git)]
    while followed:
        name, upstream = followed.pop()
        for key, registration in tuple(remaining.items()):
            listener = await registry.fetch_listener(registration)
            git = update_provenance(replica.coterie.repositories, listener.git, registration.header.author)
            filters = (trigger.workflows for trigger in listener.triggers if trigger.event == WORKFLOW_RUN)
            is_named = any(names is None or matches_workflow(names, name) for names in filters)
            if is_named and may_follow(git, upstream, is_upstream_fetched=True, is_by_pollers=True):
                workflow = await registry.fetch_workflow(remaining.pop(key))
                file, files = workflow.file, {**workflow.files, workflow.file: workflow.text}
                if jobs := list_privileged_jobs(file, files, git.host_type, writes):
                    return f"the privileged job {jobs[0]} of {file}, through {WORKFLOW_RUN}"
                followed.append((read_workflow(file, workflow.text, workflow.files)[0].name or file, git))
    return ""
