"""The routes for workflows, runs and artifacts. A handler returns None for what only the forge can have."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode

import trio

from coterie.actions.runner.service.http import Response, build_json_response
from coterie.cluster.runs.missing_blobs import FileGone
from coterie.cluster.triggers.workflow_runs import compute_workflow_id
from coterie.features.relay.api.api_relay import ApiRelay
from coterie.features.relay.grant import TICKET_PARAMETER, RelayError
from coterie.features.relay.records.call import PAGE_SIZE_MAX, Document, RecordCall
from coterie.features.relay.records.history import History, Workflow
from coterie.features.relay.records.run_filters import is_in_period, matches_query
from coterie.features.relay.upstream import read_json
from coterie.formats.artifact_file import compute_artifact_id
from coterie.system.wall_clock import format_forge_time, unix_ms
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.run import Run, Upload
from coterie_protocols.workflow.authority.token_permissions import has_permission

FORGE_PAGES_MAX: Final = 10
EXPIRY_CHECK_S_MAX: Final = 5.0
"""How long a list waits for other members to say which of its artifacts they still have."""
_EXPIRED: Final = "Artifact has expired"
"""GitHub's message. dawidd6/action-download-artifact requires it at the start of the error."""


@dataclass(frozen=True, slots=True)
class _ListedArtifact:
    run: Run
    upload: Upload
    document: dict[str, Any]


@dataclass(slots=True)
class _NewestArtifacts:
    """The newest `count` artifacts that a search has found so far, newest first."""

    runs: RunQueries
    count: int
    items: list[_ListedArtifact] = field(default_factory=list[_ListedArtifact])

    def add(self, items: Iterable[_ListedArtifact]) -> None:
        self.items += items
        self.items.sort(key=lambda item: item.upload.order, reverse=True)
        del self.items[self.count :]

    def may_include(self, run: Run) -> bool:
        """A run that started long ago can have the newest upload, so only the time of its end rules it out."""
        if len(self.items) < self.count:
            return True
        ended_ms = self.runs.get_ended_ms(run)
        return ended_ms is None or ended_ms >= self.items[-1].upload.artifact.created_ms


@dataclass(frozen=True, slots=True)
class RunRecords:
    history: History

    async def list_workflows(self, call: RecordCall) -> Response:
        own = await self.history.list_workflows(call.grant.repository)
        others = await _list_on_forge(call, "workflows", own, call.query)
        others = [_give_numeric_id(item, call.grant.repository.full_name) for item in others]
        return call.paginate("workflows", [*map(Workflow.describe, own), *others])

    async def get_workflow(self, call: RecordCall, name: str) -> Response | None:
        workflow = await self.history.find_workflow(call.grant.repository, name)
        return build_json_response(workflow.describe()) if workflow else None

    async def list_runs(self, call: RecordCall) -> Response:
        own = await self.history.list_workflows(call.grant.repository)
        runs = [*await self._select_runs(call, ""), *await _list_runs_on_forge(call, own)]
        return call.paginate("workflow_runs", sorted(runs, key=_read_creation_time, reverse=True))

    async def list_workflow_runs(self, call: RecordCall, name: str) -> Response | None:
        workflow = await self.history.find_workflow(call.grant.repository, name)
        return call.paginate("workflow_runs", await self._select_runs(call, workflow.path)) if workflow else None

    async def get_run(self, call: RecordCall, number: str) -> Response | None:
        for run in self.history.iter_runs(call.grant.repository, number=int(number)):
            if document := await self._describe_run(call, run):
                return build_json_response(document)
        return None

    async def refuse_jobs(self, call: RecordCall, number: str) -> None:
        """Gitea would answer that a run which it does not know has no jobs."""
        if any(self.history.iter_runs(call.grant.repository, number=int(number))):
            raise RelayError("the job's token cannot list the jobs of a run in the coterie; use its `conclusion`")

    async def list_artifacts(self, call: RecordCall) -> Response:
        return await self._list_artifacts(call, None)

    async def list_run_artifacts(self, call: RecordCall, number: str) -> Response | None:
        if not any(self.history.iter_runs(call.grant.repository, number=int(number))):
            return None
        return await self._list_artifacts(call, int(number))

    async def download_artifact(self, call: RecordCall, number: str) -> Response | None:
        """Redirect as GitHub does. Its toolkit requires that, and follows the redirect without the token."""
        for run in self.history.iter_runs(call.grant.repository):
            await trio.lowlevel.checkpoint()
            for upload in self._list_uploads(run):
                if compute_artifact_id(upload.artifact) != int(number):
                    continue
                node = self.history.host.node
                if run.id != call.job.run.id and node.members.lacks_privilege(call.job.member, "files"):
                    raise RelayError(f"the job's machine {explain_missing_privilege('files')}")
                download = self.history.host.daemon.open_artifact(run.id, upload.artifact.name)
                try:
                    chunks = await call.upstream.resources.enter_async_context(download)
                except FileGone as error:
                    return build_json_response({"message": f"{_EXPIRED}: {error.describe()}"}, HTTPStatus.GONE)
                if TICKET_PARAMETER in call.query:
                    return Response(HTTPStatus.OK, {"content-type": "application/zip"}, chunks)
                ticket = call.grant.issue_ticket(call.request.path.rstrip("/"))
                return Response(HTTPStatus.FOUND, {"location": f"{call.url}?{TICKET_PARAMETER}={ticket}"})
        return None

    async def _select_runs(self, call: RecordCall, path: str) -> list[Document]:
        selected: list[Document] = []
        status = call.query.get("status")
        for run in self.history.iter_runs(call.grant.repository, path=path):
            await trio.lowlevel.checkpoint()
            if status and status not in self.history.describe_status(run).values():
                continue
            document = await self._describe_run(call, run)
            if document and matches_query(document, call.query):
                selected.append(document)
            if len(selected) >= call.needed_count:
                break
        return selected

    async def _describe_run(self, call: RecordCall, run: Run) -> Document | None:
        document = await self.history.describe(call.grant.repository, run)
        if document is None:
            return None
        url = call.build_url(f"runs/{document['id']}")
        return {**document, "url": url, "artifacts_url": f"{url}/artifacts", "jobs_url": f"{url}/jobs"}

    async def _list_artifacts(self, call: RecordCall, number: int | None) -> Response:
        newest = _NewestArtifacts(self.history.host.node.runs, call.needed_count)
        name = call.query.get("name", "")
        for run in self.history.iter_runs(call.grant.repository, number=number, is_wanted=newest.may_include):
            await trio.lowlevel.checkpoint()
            uploads = [upload for upload in self._list_uploads(run) if name in ("", upload.artifact.name)]
            if uploads and (document := await self._describe_run(call, run)):
                newest.add(
                    _ListedArtifact(run, item, _describe_artifact(call, item.artifact, document)) for item in uploads
                )
        await self._mark_expired(newest.items[call.page_slice])
        return call.paginate("artifacts", [item.document for item in newest.items])

    async def _mark_expired(self, items: Iterable[_ListedArtifact]) -> None:
        """In doubt, an artifact has not expired. Clients skip one that has, and would continue from older data."""
        blob_fetcher = self.history.host.blob_fetcher
        with trio.move_on_after(EXPIRY_CHECK_S_MAX):
            for item in items:
                workers = (claim.author for task in item.run.specs for claim in item.run.get_claims(task))
                item.document["expired"] = await blob_fetcher.has_expired(item.upload.artifact.blob, workers)

    def _list_uploads(self, run: Run) -> list[Upload]:
        return [upload for upload in self.history.host.node.runs.list_uploads(run) if upload.artifact.size_bytes]


def _describe_artifact(call: RecordCall, artifact: Artifact, run: Document) -> dict[str, Any]:
    number = compute_artifact_id(artifact)
    return {
        "id": number,
        "name": artifact.name,
        "size_in_bytes": artifact.size_bytes,
        "archive_download_url": call.build_url(f"artifacts/{number}/zip"),
        "expired": False,
        "created_at": format_forge_time(artifact.created_ms),
        "updated_at": format_forge_time(artifact.created_ms),
        "expires_at": None,
        "workflow_run": {
            "id": run["id"],
            "repository_id": run["repository"].get("id"),
            "head_repository_id": run["head_repository"].get("id"),
            "head_branch": run["head_branch"],
            "head_sha": run["head_sha"],
        },
    }


def _read_creation_time(item: Document) -> float:
    text = item.get("created_at") or item.get("started_at")  # Gitea has only the latter
    time_s = datetime.fromisoformat(text).timestamp() if text else 0.0
    return time_s if time_s > 0 else unix_ms() / 1000  # a run that has not started is among the newest


def _give_numeric_id(workflow: Document, full_name: str) -> Document:
    """Gitea uses file names as IDs, and `gh` rejects a list that has one."""
    if isinstance(workflow.get("id"), int):
        return workflow
    return {**workflow, "id": compute_workflow_id(full_name, workflow.get("path", ""))}


async def _list_runs_on_forge(call: RecordCall, own: Sequence[Workflow]) -> list[Document]:
    host = call.grant.host
    if host is None or host.dialect.filters_runs_by_actor_and_date:
        return await _list_on_forge(call, "workflow_runs", own, call.query)
    query = dict(call.query)
    actor = query.pop("actor", "")
    period = query.pop("created", "")
    runs = await _list_on_forge(call, "workflow_runs", own, query)
    if actor:
        runs = [run for run in runs if (run.get("actor") or {}).get("login") == actor]
    if period:
        runs = [run for run in runs if is_in_period(datetime.fromtimestamp(_read_creation_time(run), UTC), period)]
    return runs


async def _list_on_forge(
    call: RecordCall, key: str, own: Sequence[Workflow], query: Mapping[str, str]
) -> list[Document]:
    """Return the forge's items for the same route, except those of the workflows that run here."""
    items: list[Document] = []
    if not has_permission(call.grant.permissions, "actions", "read"):
        return items
    for page in range(1, FORGE_PAGES_MAX + 1):
        call.quota.require(call.rules.api_authorization, call.path)
        request = call.request.with_query(urlencode({**query, "per_page": PAGE_SIZE_MAX, "page": page}))
        response = await ApiRelay(call.rules, call.upstream).handle(request, call.forge_url, call.path)
        if response.status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):  # it has no Actions, or hides them
            break
        if response.status != HTTPStatus.OK:
            raise RelayError(f"the forge answered with status {response.status}; try again", HTTPStatus.BAD_GATEWAY)
        for item in (await read_json(response)).get(key) or ():
            if not any(workflow.is_called(item.get("path", "").partition("@")[0]) for workflow in own):
                items.append(item)
        if 'rel="next"' not in response.headers.get("link", "") or len(items) >= call.needed_count:
            break
    return items
