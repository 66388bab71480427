"""The start of a job's log. What is normal goes into one group, which readers fold."""

from collections.abc import Iterator

from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.formats.log_lines import END_GROUP, SETUP_GROUP
from coterie.sandbox.isolation.isolation import Confinement, Isolation
from coterie.system.machine import explain_architecture
from coterie_protocols.workflow.authority.job_authority import JobAuthority


def describe_setup(
    request: JobRequest, authority: JobAuthority, isolation: Isolation, confinement: Confinement
) -> Iterator[str]:
    is_strict = isolation.confinement.is_strict
    sandbox = (
        f"Isolation: {isolation}{', strict' if is_strict else ''}",
        f"Network: {confinement.network_description}",
    )
    if not request.config.task.owners:  # without a daemon, a job has whatever its user gives it
        yield from sandbox
    elif authority.is_restricted:
        yield _describe_authority(request, authority)
        yield from sandbox
        if authority.origin and not is_strict:
            yield "This machine allows untrusted code outside the strict sandbox (`untrusted_isolation`)."
    else:
        yield from (SETUP_GROUP, _describe_authority(request, authority), *sandbox, END_GROUP)
    if notice := explain_architecture(request.job.labels):
        yield notice
    if isolation.problem:
        yield f"Not isolated: steps have all the privileges of the user who runs coterie. Fix: {isolation.remedy}"
    elif isolation.loss:
        yield f"Weaker sandbox: {isolation.loss}. Fix: {isolation.remedy}"


def _describe_authority(request: JobRequest, authority: JobAuthority) -> str:
    parts = [authority.describe(), authority.describe_caches(request.cache_access)]
    if names := request.config.task.requesters or request.config.submission.git.actor:
        parts.append(f"requested by {names}")
    return f"Authority: {'; '.join(parts)}"
