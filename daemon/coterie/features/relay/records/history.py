"""Selects the workflows and runs that the jobs of a repository can see."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, cast

from coterie.cluster.triggers.workflow_runs import build_workflow_run_event, compute_workflow_id
from coterie.cluster.workflow_modes import get_file_name, read_modes, runs_here
from coterie.features.host import FeatureHost
from coterie.features.relay.records.call import Document
from coterie.forge.repositories.names import build_name_prefix
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import TryLater
from coterie_protocols.names import Cid, RunId
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run, to_numeric_id
from coterie_protocols.scheduling.runs.run_summary import RunOrigin
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.planning.inputs import DISPATCH

CACHED_MAX: Final = 512
_UNFINISHED: Final = {"queued": "queued", "running": "in_progress"}


@dataclass(frozen=True, slots=True)
class Workflow:
    id: int
    path: str
    name: str
    is_dispatchable: bool = False

    def is_called(self, name: str) -> bool:
        return name in (str(self.id), self.path, get_file_name(self.path))

    def describe(self) -> Document:
        return {"id": self.id, "name": self.name, "path": self.path, "state": "active"}


@dataclass(frozen=True, slots=True)
class History:
    """The asynchronous methods raise UserError or BadMessage."""

    host: FeatureHost
    _documents: BoundedCache[tuple[RunId, str], Document] = field(default_factory=lambda: BoundedCache(CACHED_MAX))

    async def list_workflows(self, repository: Repository) -> list[Workflow]:
        """Return the workflows that run here, as far as they are registered or have a run."""
        node = self.host.node
        names: dict[str, str] = {}
        for run, origin in reversed(self._list_claimed(repository)):
            if origin.file[1] not in names and node.coterie.repositories.is_fetched(run):
                names[origin.file[1]] = origin.workflow
        dispatchable: set[str] = set()
        for name, registration in list(node.coterie.registrations.items()):
            if not name.startswith(build_name_prefix(repository)):
                continue
            listener = await self.host.registry.fetch_listener(registration)
            provenance = listener.git.provenance
            if provenance is None or not provenance.is_fetched or provenance.repository_id != repository.id:
                continue
            names[listener.file] = listener.title or listener.file
            if DISPATCH in registration.op.events:
                dispatchable.add(listener.file)
        modes = read_modes(node, repository.id)
        return [
            Workflow(compute_workflow_id(repository.full_name, path), path, name, path in dispatchable)
            for path, name in sorted(names.items())
            if runs_here(modes, path)
        ]

    async def find_workflow(self, repository: Repository, name: str) -> Workflow | None:
        return next((item for item in await self.list_workflows(repository) if item.is_called(name)), None)

    def iter_runs(
        self,
        repository: Repository,
        *,
        path: str = "",
        number: int | None = None,
        is_wanted: Callable[[Run], bool] = lambda _: True,
    ) -> Iterator[Run]:
        """Yield the latest fetched attempt of each run unless it is tainted, newest run first.

        A run is skipped, without loading its records, unless one of its attempts `is_wanted`.
        """
        node = self.host.node
        series: dict[RunId, list[Run]] = {}
        for run, origin in self._list_claimed(repository):
            if path in ("", origin.file[1]) and (number is None or number == compute_run_id(run)):
                series.setdefault(get_first_run(run), []).append(run)
        for attempts in reversed(series.values()):
            if not any(map(is_wanted, attempts)):
                continue
            latest = max(filter(node.coterie.repositories.is_fetched, attempts), key=get_run_attempt, default=None)
            if latest is not None and not node.runs.is_tainted(latest):
                yield latest

    def _list_claimed(self, repository: Repository) -> list[tuple[Run, RunOrigin]]:
        """Return the runs that say they are fetched, oldest first. Confirming that loads a run's records."""
        claimed: list[tuple[Run, RunOrigin]] = []
        for run in self.host.node.runs.all:
            origin = run.origin
            if origin is None or origin.repository_id != repository.id or run.invalidation:
                continue
            if origin.claims_fetched and not origin.is_trial and origin.file[1] != APPROVAL_FILE:
                claimed.append((run, origin))
        return sorted(claimed, key=lambda item: item[1].submitted_ms)

    def describe_status(self, run: Run) -> Document:
        runs = self.host.node.runs
        if runs.has_ended(run):
            return {"status": "completed", "conclusion": runs.get_event_conclusion(run)}
        status = "waiting" if runs.get_pending_approvals(run) else _UNFINISHED[runs.get_status(run)]
        return {"status": status, "conclusion": None}

    async def describe(self, repository: Repository, run: Run) -> Document | None:
        """Return None if the run's plan no longer exists."""
        node = self.host.node
        key = run.id, node.runs.get_status(run)
        document = self._documents.get(key)
        if document is None:
            if (plan := await self._fetch_plan(run)) is None:
                return None
            submission = decode_submission_untrusted(self.host.blobs.read_bytes(plan))
            event = build_workflow_run_event("requested", run, submission, node.runs, node.members.get_name)
            document = self._documents.put(key, cast(Document, event["workflow_run"]))
        # The run may have been planned under an earlier name, by which clients would take it for a fork's.
        own = {**document["repository"], "full_name": repository.full_name}
        head = document["head_repository"] or {"id": None, "full_name": ""}
        if head.get("full_name") == document["repository"]["full_name"]:
            head = own
        return {
            **document,
            **self.describe_status(run),
            "id": compute_run_id(run),
            "workflow_id": compute_workflow_id(repository.full_name, document["path"]),
            "repository": own,
            "head_repository": head,
        }

    async def _fetch_plan(self, run: Run) -> Cid | None:
        """Raise TryLater while the plan may return, because a job would otherwise continue from an older run."""
        assert run.submission is not None, "a fetched run has a submission"
        plan = run.submission.op.plan
        author = run.submission.header.author
        members = self.host.node.members
        try:
            await self.host.blob_fetcher.require((plan,), (author,), member=author)
        except TryLater:
            is_awaited = author not in members.former and not members.is_online(author)
            if is_awaited and self.host.blobs.get_removal(plan) is None:
                raise
            return None
        return plan


def compute_run_id(run: Run) -> int:
    return to_numeric_id(get_first_run(run))
