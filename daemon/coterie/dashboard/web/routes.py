"""The API routes that run links and signed-in people may use. Every other route is denied.

A `{run}` in a path must be the whole ID of a run that the viewer can see. Handlers run inside `restrict_runs`, so the
lists, counts and histories that they return consist of such runs only.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Final, NamedTuple, TypeVar

import structlog
import trio
from pydantic import TypeAdapter, ValidationError
from pydantic_core import to_jsonable_python
from starlette.requests import Request
from starlette.routing import compile_path

from coterie.api import bodies
from coterie.api.feed import open_feed
from coterie.api.guard import Application
from coterie.api.problems import RequestRejected, format_validation_errors
from coterie.api.responses import build_json_response
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.cluster.interface import Daemon
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.requests import RerunRequest, TriggerRequest
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.triggers.views import OutcomesView, OutcomeView, RegistrationsView, RepositoryOperations
from coterie.dashboard.web import link_views
from coterie.dashboard.web.forge_usage import ForgeUsage
from coterie.dashboard.web.viewers import Viewer
from coterie.forge.people.actions import PersonActions
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.responses import is_temporary
from coterie.forge.transport import limit_attempts
from coterie.peer.fetch_server import closing
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.names import RunId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.inputs import DISPATCH
from coterie_protocols.workflow.trigger_filters import get_string_at

T = TypeVar("T")
LINK_DOWNLOAD_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of the end of a log that a run link can download in one request."""
SIGNED_IN_APPROVER: Final = "you"
"""Added to the approvers of the jobs that the viewer may decide. The run's `reject_only` lists some of these."""
ACTION_ATTEMPTS_MAX: Final = 2
"""How often a request to the forge is sent for a person's action."""
WORKFLOW_FETCH_S_MAX: Final = 5.0
"""How long the list of workflows waits for those that this machine does not store."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Backend:
    """The services behind the routes."""

    replica: Replica
    daemon: Daemon
    overview: OverviewQueries
    links: RunLinks
    registry: WorkflowRegistry
    repositories: RepositoryOperations
    people: PersonActions
    has_sign_in: bool
    forge_usage: ForgeUsage = field(default_factory=ForgeUsage)


@dataclass(frozen=True, slots=True)
class Call:
    """An authorized request. `api` is the control API, which a handler returns to pass the request on."""

    backend: Backend
    api: Application
    viewer: Viewer
    request: Request
    run: str = ""
    job: str = ""

    @property
    def person(self) -> Person:
        assert self.viewer.person is not None, "only PERSON_ROUTES use it"
        return self.viewer.person

    def can_see(self, run_id: str | None) -> bool:
        run = self.backend.replica.runs.get(RunId(run_id or ""))
        return run is not None and run.origin is not None and self.viewer.can_see(run)

    def list_repositories(self, ids: frozenset[str]) -> list[Repository]:
        return [repository for repository in self.backend.replica.coterie.repositories if repository.id in ids]

    def list_names(self, ids: frozenset[str]) -> list[str]:
        """Return the current and the former names of repositories. Runs keep the name that they started under."""
        return [name for item in self.list_repositories(ids) for name in (item.name, *item.former_names.split())]

    async def read_body(self, model: type[T]) -> T:
        try:
            return TypeAdapter(model).validate_json(await self.request.body())
        except ValidationError as error:
            raise RequestRejected(HTTPStatus.UNPROCESSABLE_ENTITY, format_validation_errors(error.errors())) from None


Handler = Callable[[Call], Awaitable[Application]]


async def respond(backend: Backend, api: Application, viewer: Viewer, request: Request) -> Application:
    """Authorize a request, and return its response. Raise NotFound for whatever the viewer cannot see."""
    for (method, path), handle in (LINK_ROUTES if viewer.person is None else PERSON_ROUTES).items():
        if method == request.method and (match := _PATTERNS[path].fullmatch(request.scope["path"])):
            parameters = match.groupdict()
            call = Call(backend, api, viewer, request, parameters.get("run", ""), parameters.get("job", ""))
            if "run" in parameters and not call.can_see(call.run):
                raise NotFound("this run does not exist, has expired, or is not visible to you")
            return await (_act(handle, call) if method == "POST" else handle(call))
    raise NotFound("this route is not available here")


async def _act(handle: Handler, call: Call) -> Application:
    """Handle a write. The details of a forge's outage are logged, because only an admin can act on them."""
    call.backend.forge_usage.admit_action(call.person)
    try:
        with limit_attempts(ACTION_ATTEMPTS_MAX):
            return await handle(call)
    except UserError as error:
        if not is_temporary(error):
            raise
        log.warning("cannot act for a person", login=call.person.login, reason=error.message, hint=error.hint)
        raise TryLater("the forge is unavailable", "try again later") from None


async def _forward(call: Call) -> Application:
    return call.api


async def _forward_for_repository(call: Call) -> Application:
    names = {name.lower() for name in call.list_names(call.viewer.readable)}
    if not {name.lower() for name in call.request.query_params.getlist("repository") or [""]} <= names:
        raise NotFound("this repository does not exist, or is not visible to you")
    return call.api


async def _get_session(call: Call) -> Application:
    viewer = call.viewer
    document = {
        "person": viewer.person and viewer.person.login,
        "writable": call.list_names(viewer.writable),
        "is_incomplete": viewer.is_incomplete,
        "has_sign_in": call.backend.has_sign_in,
    }
    return build_json_response(document)


async def _open_feed(call: Call) -> Application:
    return StreamResponse(lambda: open_feed(call.backend.daemon, None, call.can_see), EVENT_STREAM)


async def _get_linked_run(call: Call) -> Application:
    run = call.backend.daemon.run(call.run)
    return build_json_response(link_views.show_run(run, call.backend.links.list_withheld_jobs(run)))


async def _get_linked_row(call: Call) -> Application:
    return build_json_response(link_views.show_row(await call.backend.overview.get_row(call.run)))


async def _get_linked_steps(call: Call) -> Application:
    jobs = await call.backend.daemon.fetch_steps(call.run, False)
    withheld = call.backend.links.list_withheld_jobs(call.backend.daemon.run(call.run))
    return build_json_response({"jobs": link_views.show_steps(jobs, withheld)})


def _find_linked_job(call: Call) -> str:
    """Return the job whose log is requested. The API's own lookup also accepts names, which could bypass this check."""
    run = call.backend.daemon.run(call.run)
    jobs = [job.id for job in run.jobs if link_views.is_part_of(call.job, job.id)]
    if not jobs or "attempt" in call.request.query_params:
        raise NotFound("this log is not part of the link")
    if not call.backend.links.list_withheld_jobs(run).isdisjoint(jobs):
        raise NotFound(link_views.WITHHELD)
    return max(jobs, key=len)


async def _forward_linked_log(call: Call) -> Application:
    _find_linked_job(call)
    return call.api


async def _download_linked_log(call: Call) -> Application:
    daemon, job = call.backend.daemon, _find_linked_job(call)

    @asynccontextmanager
    async def open_text() -> AsyncGenerator[AsyncIterator[bytes]]:
        async with daemon.open_log(call.run, job, None, -LINK_DOWNLOAD_BYTES_MAX, False) as log, closing(log) as chunks:
            yield link_views.show_log(chunks, LINK_DOWNLOAD_BYTES_MAX)

    return StreamResponse(open_text, "text/plain")


async def _get_run(call: Call) -> Application:
    """Return a run without the machines' policies, quotas and ranks, but with the names of those that it mentions."""
    backend, replica = call.backend, call.backend.replica
    run, name_of, stored = backend.daemon.run(call.run), replica.members.get_name, replica.runs.get(RunId(call.run))
    assert stored is not None, "the viewer can see it"
    decidable = await backend.forge_usage.list_decidable(backend.people, replica, call.person, stored)
    jobs = tuple(
        replace(
            job,
            placement_note="",
            refused_by=(),
            approvers=job.approvers + (SIGNED_IN_APPROVER,) * (job.id in decidable),
        )
        for job in run.jobs
    )
    peers = filter(None, (run.submitter, run.cancelled_by, *(job.peer for job in jobs)))
    document = to_jsonable_python(replace(run, jobs=jobs, limits={}, warnings=(), missing_voters=()))
    document["reject_only"] = [job for job, may_approve in decidable.items() if not may_approve]
    return build_json_response(document | {"machines": {peer: name_of(PeerId(peer)) for peer in peers}})


async def _summarize_repositories(call: Call) -> Application:
    """The problems of a repository are left out, because they are about machines and their credentials."""
    views = call.backend.repositories.list_repositories()
    readable = [replace(view, problems=(), warnings=()) for view in views if view.id in call.viewer.readable]
    return build_json_response(await call.backend.overview.summarize_repositories(readable))


class _Workflow(NamedTuple):
    repository_id: str
    file: str


async def _find_workflow(call: Call, name: str) -> _Workflow:
    """Return a workflow that a poller has registered for one of the viewer's writable repositories."""
    prefixes = tuple(map(build_name_prefix, call.list_repositories(call.viewer.writable)))
    if name.startswith(prefixes) and (registration := call.backend.replica.coterie.registrations.get(name)):
        try:
            with trio.fail_after(WORKFLOW_FETCH_S_MAX):
                listener = await call.backend.registry.fetch_listener(registration)
        except (TryLater, trio.TooSlowError):
            raise TryLater("this workflow is on a machine that is offline", "try again later") from None
        provenance = listener.git.provenance
        if provenance and provenance.is_fetched and provenance.repository_id in call.viewer.writable:
            return _Workflow(provenance.repository_id, listener.file)
    raise NotFound("this workflow does not exist, or you may not start it")


async def _list_registrations(call: Call) -> Application:
    """Only a poller may store its workflows. If it fails, they are left out until the next one registers them."""
    workflows, deadline = set[str](), trio.current_time() + WORKFLOW_FETCH_S_MAX
    registrations = call.backend.replica.coterie.registrations
    for name in sorted(registrations, key=lambda name: not call.backend.registry.is_stored(registrations[name])):
        with trio.move_on_at(deadline), suppress(NotFound, TryLater):
            await _find_workflow(call, name)
            workflows.add(name)
    views = (view for view in call.backend.registry.list_registrations() if view.name in workflows)
    visible = (
        view
        if call.can_see(view.last_run)
        else replace(view, last_run=None, last_status=None, last_at=None, last_conclusion=None)
        for view in views
    )
    return build_json_response(RegistrationsView(tuple(visible)))


async def _get_inputs(call: Call) -> Application:
    await _find_workflow(call, name := call.request.query_params.get("name", ""))
    return build_json_response(await call.backend.registry.fetch_inputs(name))


async def _dispatch(call: Call) -> Application:
    body = await call.read_body(TriggerRequest)
    repository_id, file = await _find_workflow(call, body.workflow)
    if body.event != DISPATCH or body.payload.keys() - {"ref"}:
        raise NotAllowed(f"people can send only {DISPATCH} events, with a `ref` and inputs")
    ref = get_string_at(body.payload, "ref")
    run = await call.backend.people.dispatch(call.person, repository_id, file, ref, body.inputs)
    return build_json_response(OutcomesView((OutcomeView(body.workflow, run, ""),)), HTTPStatus.CREATED)


async def _rerun(call: Call) -> Application:
    body = await call.read_body(RerunRequest)
    if body != RerunRequest(body.failed, body.job):
        raise NotAllowed("people can neither pass secrets to a rerun nor debug it")
    run = await call.backend.people.rerun(call.person, call.run, failed=body.failed, job=body.job)
    return build_json_response({"run": run}, HTTPStatus.CREATED)


async def _cancel(call: Call) -> Application:
    await call.backend.people.cancel(call.person, call.run)
    return build_json_response({"run": call.run})


async def _decide(call: Call) -> Application:
    body = await call.read_body(bodies.ApprovalBody)
    await call.backend.people.decide(call.person, call.run, body.job, reject=body.reject, comment=body.comment)
    return build_json_response({"run": call.run})


LINK_ROUTES: Final[Mapping[tuple[str, str], Handler]] = {
    ("GET", "/session"): _get_session,
    ("GET", "/v1/feed"): _open_feed,
    ("GET", "/v1/runs/{run}"): _get_linked_row,
    ("GET", "/v1/workflows/{run}"): _get_linked_run,
    ("GET", "/v1/workflows/{run}/steps"): _get_linked_steps,
    ("GET", "/v1/workflows/{run}/lines/{job:path}"): _forward_linked_log,
    ("GET", "/v1/workflows/{run}/search/{job:path}"): _forward_linked_log,
    ("GET", "/v1/workflows/{run}/logs/{job:path}"): _download_linked_log,
}
PERSON_ROUTES: Final[Mapping[tuple[str, str], Handler]] = {
    ("GET", "/session"): _get_session,
    ("GET", "/v1/feed"): _open_feed,
    ("GET", "/v1/repository-summaries"): _summarize_repositories,
    ("GET", "/v1/deployments"): _forward_for_repository,
    ("GET", "/v1/timings"): _forward_for_repository,
    ("GET", "/v1/registrations"): _list_registrations,
    ("GET", "/v1/registrations/inputs"): _get_inputs,
    ("GET", "/v1/runs"): _forward,
    ("GET", "/v1/runs/{run}"): _forward,
    ("GET", "/v1/runs/{run}/tests"): _forward,
    ("GET", "/v1/runs/{run}/pending-deployments"): _forward,
    ("GET", "/v1/workflows/{run}"): _get_run,
    ("GET", "/v1/workflows/{run}/steps"): _forward,
    ("GET", "/v1/workflows/{run}/artifacts"): _forward,
    ("GET", "/v1/workflows/{run}/artifacts/{name}"): _forward,
    ("GET", "/v1/workflows/{run}/lines/{job:path}"): _forward,
    ("GET", "/v1/workflows/{run}/search/{job:path}"): _forward,
    ("GET", "/v1/workflows/{run}/logs/{job:path}"): _forward,
    ("POST", "/v1/triggers"): _dispatch,
    ("POST", "/v1/workflows/{run}/rerun"): _rerun,
    ("POST", "/v1/workflows/{run}/cancel"): _cancel,
    ("POST", "/v1/workflows/{run}/approval"): _decide,
}
"""A write is never forwarded, because the control API would act with the machine's authority."""
_PATTERNS: Final = {path: compile_path(path)[0] for _, path in (*LINK_ROUTES, *PERSON_ROUTES)}
