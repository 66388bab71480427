"""The route with which a job dispatches a workflow."""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from http import HTTPStatus
from math import ceil
from typing import Final

import trio
from pydantic import BaseModel, Field, ValidationError

from coterie.actions.runner.service.http import Response, build_json_response
from coterie.cluster.runs.lineage import list_causers, list_causing_people
from coterie.features.relay.dependabot_rules import deny_to_dependabot
from coterie.features.relay.grant import RelayedJob, RelayError
from coterie.features.relay.records.call import RecordCall
from coterie.features.relay.records.history import History
from coterie.features.relay.records.job_exchange import JobExchange
from coterie.forge.repositories.dispatch import DispatchCause, DispatchRequest, generate_nonce
from coterie.node.interface import Node
from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.names import RunId
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.workflow.planning.inputs import DISPATCH

HOURLY_DISPATCHES_MAX: Final = 120
DISPATCH_S_MAX: Final = 300.0
PREDECESSOR_S_MAX: Final = 20.0
_HOUR_MS: Final = 3_600_000
_SUBJECT_PREFIX: Final = "job/"
_RUN_DETAILS_VERSION: Final = "2026-03-10"
"""The first version of GitHub's API in which a dispatch always returns its run. Versions are ISO dates."""


class _Body(BaseModel):
    ref: str = Field(min_length=1)
    inputs: dict[str, str | bool | int | float] | None = None
    return_run_details: bool = False

    def format_inputs(self) -> dict[str, str]:
        inputs = self.inputs or {}
        return {name: value if isinstance(value, str) else json.dumps(value) for name, value in inputs.items()}


@dataclass(frozen=True, slots=True)
class JobDispatcher:
    history: History
    exchange: JobExchange
    _locks: defaultdict[str, trio.Lock] = field(default_factory=lambda: defaultdict(trio.Lock))

    async def dispatch(self, call: RecordCall, name: str) -> Response | None:
        """The token can write only in a fetched run that is not a fork's, and the caller has checked that it can."""
        deny_to_dependabot(call.grant, "dispatch workflows")
        repository = call.grant.repository
        workflow = await self.history.find_workflow(repository, name)
        if workflow is None:
            return None
        if not workflow.is_dispatchable:
            raise RelayError(f"{workflow.path} has no `{DISPATCH}` trigger on the default branch", 422)
        try:
            body = _Body.model_validate_json(await call.request.read_body())
        except ValidationError:
            raise RelayError("expected `ref`, and `inputs` with strings, numbers or booleans", 422) from None
        request = DispatchRequest(path=workflow.path, ref=body.ref, inputs=body.format_inputs())
        # The new run must follow the job's uploads in the clock.
        await self.exchange.synchronize(call.job, call.grant.job_token)
        run = await self._start(repository.id, request, call.job)
        version = call.request.headers.get("x-github-api-version", "")
        if version < _RUN_DETAILS_VERSION and not body.return_run_details:
            return Response(HTTPStatus.NO_CONTENT)
        url = call.build_url(f"runs/{to_numeric_id(run)}")
        return build_json_response({"workflow_run_id": to_numeric_id(run), "run_url": url, "html_url": url})

    async def _start(self, repository_id: str, request: DispatchRequest, job: RelayedJob) -> RunId:
        host = self.history.host
        cause = build_cause(host.node, job)
        with trio.move_on_after(DISPATCH_S_MAX):
            async with self._locks[repository_id]:  # concurrent requests would not count each other
                require_rate(host.node, repository_id)
                return await host.repositories.dispatcher.dispatch_here(repository_id, request, cause)
        raise RelayError("the dispatch timed out; see: coterie repository list", HTTPStatus.SERVICE_UNAVAILABLE)


def build_cause(node: Node, job: RelayedJob) -> DispatchCause:
    """Whoever caused the job's run also causes the new one, and so does the job's machine."""
    git = job.git
    return DispatchCause(
        requesters=tuple(dict.fromkeys((*list_causers(job.run, node), job.member))),
        actor=UNKNOWN_USER if git.has_unverified_name else git.actor,
        actor_id=git.actor_id,
        has_unconfirmed_actor=bool(git.unconfirmed_actor),
        upstream_people=list_causing_people(job.run, git, node),
        subject=f"{_SUBJECT_PREFIX}{job.run.id}/{generate_nonce()}",
    )


def require_rate(node: Node, repository_id: str) -> None:
    """Count the runs in the clock, so that neither a restart nor another relay resets the limit."""
    since_ms = node.now().wall_ms - _HOUR_MS
    times_ms: list[int] = []
    for run in node.runs.all:
        origin = run.origin
        if origin is None or origin.repository_id != repository_id or origin.submitted_ms <= since_ms:
            continue
        if _find_predecessor(run) and node.coterie.repositories.is_fetched(run):
            times_ms.append(origin.submitted_ms)
    if len(times_ms) >= HOURLY_DISPATCHES_MAX:
        wait_s = ceil((sorted(times_ms)[-HOURLY_DISPATCHES_MAX] - since_ms) / 1000)
        raise RelayError(
            f"the repository's jobs have dispatched {HOURLY_DISPATCHES_MAX} runs within an hour, which may be a loop; "
            f"retry in {wait_s} s",
            HTTPStatus.TOO_MANY_REQUESTS,
            retry_after_s=wait_s,
        )


async def wait_for_predecessor(node: Node, run: Run) -> None:
    """Give the run that has dispatched this one time to end. GitHub starts runs so slowly that workflows assume it."""
    predecessor = node.runs.get(_find_predecessor(run))
    if predecessor is None or run.origin is None:
        return
    age_s = abs(node.now().wall_ms - run.origin.submitted_ms) / 1000
    with node.changes.watch() as changes, trio.move_on_after(max(0.0, PREDECESSOR_S_MAX - age_s)):
        while not node.runs.has_ended(predecessor):
            await changes.wait()


def _find_predecessor(run: Run) -> RunId:
    """Return the run whose job has dispatched this one, or an empty ID."""
    key = run.origin.trigger_key if run.origin else None
    prefix = f"{DISPATCH}/{_SUBJECT_PREFIX}"
    if key is None or not key.key.startswith(prefix):
        return RunId("")
    return RunId(key.key.removeprefix(prefix).partition("/")[0])
