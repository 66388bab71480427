"""Serves run links and signed-in people those routes of the API that name them as an audience.

A `{run}` in a path must name a run that the viewer can see, and only readers may shorten its ID. Handlers run inside
`restrict_runs`, so the lists, counts and histories that they return consist of such runs only.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from itertools import count
from typing import Final, NamedTuple, TypeVar

import structlog
import trio
from pydantic import TypeAdapter, ValidationError
from pydantic_core import to_jsonable_python
from starlette.requests import Request

from coterie.api import bodies
from coterie.api.feed import open_feed
from coterie.api.guard import Application
from coterie.api.problems import RequestRejected, format_validation_errors
from coterie.api.responses import build_json_response
from coterie.api.routing import LINK, READER, WRITER, Api, Audience, Route
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.cluster.interface import RunViews
from coterie.cluster.overview.home import DETAILS_MAX
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.requests import RerunRequest, TriggerRequest
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.triggers.views import (
    OutcomesView,
    OutcomeView,
    RegistrationsView,
    RepositoryOperations,
    RepositoryView,
)
from coterie.features.dashboard.pages import SESSION_PATH
from coterie.features.people.actions import PersonActions
from coterie.features.people.web import link_views
from coterie.features.people.web.forge_usage import ForgeUsage
from coterie.features.people.web.viewers import Viewer
from coterie.forge.client.responses import is_temporary
from coterie.forge.client.transport import limit_attempts
from coterie.forge.repositories.names import build_name_prefix
from coterie.node.transfer.fetch_server import closing
from coterie_protocols.clock.people import Person, get_team
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.names import RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import is_fork_request, may_decide
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import find_runs
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.planning.inputs import DISPATCH

T = TypeVar("T")
LINK_DOWNLOAD_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of the end of a log that a run link can download in one request."""
SIGNED_IN_APPROVER: Final = "you"
"""Added to the approvers of the jobs that the viewer may decide. The run's `reject_only` lists some of these."""
ACTION_ATTEMPTS_MAX: Final = 2
"""How often a request to the forge is sent for a person's action."""
APPROVAL_LOOKUPS_MAX: Final = 10
"""The number of runs on a person's home page for which the forge is asked whether they may approve."""
WORKFLOW_FETCH_S_MAX: Final = 5.0
"""How long the list of workflows waits for those that this machine does not store."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Backend:
    """The services behind the routes."""

    replica: ReplicaQueries
    daemon: RunViews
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
        assert self.viewer.person is not None, "the route is for people"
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


_HANDLERS: Final[dict[tuple[Audience, str], Handler]] = {}


def _serves(operation: str, *audiences: Audience) -> Callable[[Handler], Handler]:
    """Replace the API's response for some audiences. This grants no access: the route must name them too."""

    def register(handle: Handler) -> Handler:
        _HANDLERS.update({(audience, operation): handle for audience in audiences})
        return handle

    return register


def find_handler(audience: Audience, route: Route) -> Handler | None:
    """Return the function that responds to a request, or None if it must be denied.

    Only readers get the API's own response by default. It shows more than a link may, and the API would execute a write
    with the machine's authority.
    """
    return _HANDLERS.get((audience, f"{route.method} {route.path}"), _forward if audience is READER else None)


async def respond(backend: Backend, api: Api, viewer: Viewer, request: Request) -> Application:
    """Authorize a request, and return its response. Raise NotFound for whatever the viewer cannot see."""
    method, path = request.method, request.scope["path"]
    if (method, path) == ("GET", SESSION_PATH):
        return await _get_session(Call(backend, api.app, viewer, request))
    audience = LINK if viewer.person is None else READER if method == "GET" else WRITER
    found = api.routes.find(audience, method, path)
    if found is None or (handle := find_handler(audience, found[0])) is None:
        raise NotFound("this route is not available here")
    parameters = found[1]
    call = Call(backend, api.app, viewer, request, parameters.get("run", ""), parameters.get("job", ""))
    if "run" in parameters and audience is READER and not call.can_see(call.run):
        call = _expand_run_id(call, found[0])
    if "run" in parameters and not call.can_see(call.run):
        raise NotFound("this run does not exist, has expired, or is not visible to you")
    return await (_act(handle, call) if audience is WRITER else handle(call))


def _expand_run_id(call: Call, route: Route) -> Call:
    """Resolve a short ID among the visible runs. The path gets the whole ID, because the API searches all runs."""
    matches = find_runs(call.run, (run for run in call.backend.replica.runs.all if call.viewer.can_see(run)))
    if len(matches) > 1:
        raise NotFound(f"{len(matches)} runs have an ID that starts like this", "use more characters of the ID")
    if not matches:
        return call
    parts = call.request.scope["path"].split("/")
    parts[route.path.split("/").index("{run}")] = matches[0].id
    call.request.scope["path"] = "/".join(parts)
    return replace(call, run=matches[0].id)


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


@_serves("GET /v1/deployments", READER)
@_serves("GET /v1/timings", READER)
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


@_serves("GET /v1/feed", LINK, READER)
async def _open_feed(call: Call) -> Application:
    return StreamResponse(lambda: open_feed(call.backend.daemon, None, call.can_see), EVENT_STREAM)


@_serves("GET /v1/workflows/{run}", LINK)
async def _get_linked_run(call: Call) -> Application:
    run = call.backend.daemon.run(call.run)
    return build_json_response(link_views.show_run(run, call.backend.links.list_withheld_jobs(run)))


@_serves("GET /v1/runs/{run}", LINK)
async def _get_linked_row(call: Call) -> Application:
    return build_json_response(link_views.show_row(await call.backend.overview.get_row(call.run)))


@_serves("GET /v1/workflows/{run}/steps", LINK)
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


@_serves("GET /v1/workflows/{run}/lines/{job:path}", LINK)
@_serves("GET /v1/workflows/{run}/search/{job:path}", LINK)
async def _forward_linked_log(call: Call) -> Application:
    _find_linked_job(call)
    return call.api


@_serves("GET /v1/workflows/{run}/logs/{job:path}", LINK)
async def _download_linked_log(call: Call) -> Application:
    daemon, job = call.backend.daemon, _find_linked_job(call)

    @asynccontextmanager
    async def open_text() -> AsyncGenerator[AsyncIterator[bytes]]:
        async with daemon.open_log(call.run, job, None, -LINK_DOWNLOAD_BYTES_MAX, False) as log, closing(log) as chunks:
            yield link_views.show_log(chunks, LINK_DOWNLOAD_BYTES_MAX)

    return StreamResponse(open_text, "text/plain")


@_serves("GET /v1/workflows/{run}", READER)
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


def _list_readable(call: Call) -> list[RepositoryView]:
    """The problems of a repository are left out, because they are about machines and their credentials."""
    views = call.backend.repositories.list_repositories()
    return [replace(view, problems=(), warnings=()) for view in views if view.id in call.viewer.readable]


@_serves("GET /v1/repository-summaries", READER)
async def _summarize_repositories(call: Call) -> Application:
    name = call.request.query_params.get("repository", "")
    return build_json_response(await call.backend.overview.summarize_repositories(_list_readable(call), name))


@_serves("GET /v1/home", READER)
async def _get_home(call: Call) -> Application:
    view = await call.backend.overview.get_home(_list_readable(call), call.person.login, call.viewer.writable)
    return build_json_response(view)


@_serves("GET /v1/home/details", READER)
async def _list_details(call: Call) -> Application:
    if not 0 < len(names := call.request.query_params.getlist("repository")) <= DETAILS_MAX:
        raise RequestRejected(HTTPStatus.UNPROCESSABLE_ENTITY, f"`repository` must occur 1 to {DETAILS_MAX} times")
    return build_json_response(await call.backend.overview.list_details(_list_readable(call), names))


@_serves("GET /v1/home/approvals", READER)
async def _list_approvals(call: Call) -> Application:
    """Each run costs requests to the forge, so it is asked only about the newest ones that could be the person's."""
    backend, person, asked = call.backend, call.person, count()

    async def list_approvable(run: Run) -> list[str]:
        if is_fork_request(run) and run.origin and run.origin.repository_id not in call.viewer.writable:
            return []
        is_candidate = any(
            may_decide(run, gate, person) or any(get_team(entry, person.host) for entry in gate.approvers)
            for _, gate in backend.replica.runs.get_pending_approvals(run)
        )
        if not is_candidate or next(asked) >= APPROVAL_LOOKUPS_MAX:
            return []
        decidable = await backend.forge_usage.list_decidable(backend.people, backend.replica, person, run)
        return [job for job, may_approve in decidable.items() if may_approve]

    return build_json_response(await backend.overview.list_approvals(list_approvable))


@_serves("GET /v1/reasons", READER)
async def _list_reasons(call: Call) -> Application:
    name, commit = (call.request.query_params.get(key, "") for key in ("repository", "commit"))
    return build_json_response(call.backend.repositories.list_reasons(name, commit, call.viewer.readable))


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


@_serves("GET /v1/registrations", READER)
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


@_serves("GET /v1/registrations/inputs", READER)
async def _get_inputs(call: Call) -> Application:
    await _find_workflow(call, name := call.request.query_params.get("name", ""))
    return build_json_response(await call.backend.registry.fetch_inputs(name))


@_serves("POST /v1/triggers", WRITER)
async def _dispatch(call: Call) -> Application:
    body = await call.read_body(TriggerRequest)
    repository_id, file = await _find_workflow(call, body.workflow)
    if body.event != DISPATCH or body.payload.keys() - {"ref"}:
        raise NotAllowed(f"people can send only {DISPATCH} events, with a `ref` and inputs")
    ref = get_string_at(body.payload, "ref")
    run = await call.backend.people.dispatch(call.person, repository_id, file, ref, body.inputs)
    return build_json_response(OutcomesView((OutcomeView(body.workflow, run, ""),)), HTTPStatus.CREATED)


@_serves("POST /v1/workflows/{run}/rerun", WRITER)
async def _rerun(call: Call) -> Application:
    body = await call.read_body(RerunRequest)
    if body != RerunRequest(body.failed, body.job):
        raise NotAllowed("people can neither pass secrets to a rerun nor debug it")
    run = await call.backend.people.rerun(call.person, call.run, failed=body.failed, job=body.job)
    return build_json_response({"run": run}, HTTPStatus.CREATED)


@_serves("POST /v1/workflows/{run}/cancel", WRITER)
async def _cancel(call: Call) -> Application:
    await call.backend.people.cancel(call.person, call.run)
    return build_json_response({"run": call.run})


@_serves("POST /v1/workflows/{run}/approval", WRITER)
async def _decide(call: Call) -> Application:
    body = await call.read_body(bodies.ApprovalBody)
    await call.backend.people.decide(call.person, call.run, body.job, reject=body.reject, comment=body.comment)
    return build_json_response({"run": call.run})
