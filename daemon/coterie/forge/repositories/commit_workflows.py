"""Starts the workflows that a push triggers, and registers the default branch's workflows."""

import hashlib
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.cluster.requests import SubmitRequest
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.repositories.commit_files import WORKFLOWS_DIR, pack_commit, read_workflow_files
from coterie.forge.repositories.git import GitReadError, GitRepository
from coterie.forge.repositories.pushes import BRANCH, Push, read_commit
from coterie.ports.blobs import Blobs
from coterie.source.git.repository_names import build_repository_facts
from coterie.system.disk import DiskFailed
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.plan import parse_triggers
from coterie_protocols.workflow.static_contexts import parse_ref_metadata
from coterie_protocols.workflow.trigger_filters import decide, get_string_at

COMMIT_EVENTS: Final = frozenset({"push", "pull_request", "pull_request_target", "workflow_call"})
"""Events that do not take their workflows from the default branch, and so need no registration."""
TRANSIENT_ERRORS: Final = (TryLater, DiskFailed, GitReadError)
"""Errors that may not recur on the next poll. Any other error is caused by the workflow itself."""
NAME_CHARS_MAX: Final = 200
PREFIX_CHARS: Final = NAME_CHARS_MAX // 2 - 17
"""The number of leading characters that are retained when a name is shortened."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class CommitWorkflows:
    """The workflows of the repository `name`.

    `bound_names` are the repository names under which secrets and variables are looked up.

    Commits are archived in `staging_dir`. Workflows are read from the first existing directory of `workflow_dirs`, and
    run only if `is_enabled` accepts their text. The coterie identifies the repository by `canonical_name`, which
    defaults to `name`. If `shared` is true, other members may also register this repository's workflows.
    """

    repository: GitRepository
    name: str
    bound_names: tuple[str, ...]
    default_branch: str
    registered: WorkflowRegistry
    blobs: Blobs
    staging_dir: Path
    is_enabled: Callable[[str], bool] = lambda _: True
    canonical_name: str = ""
    workflow_dirs: tuple[str, ...] = (WORKFLOWS_DIR,)
    shared: bool = False
    _archives: dict[tuple[str, str], Cid] = field(default_factory=dict[tuple[str, str], Cid])

    async def handle_push(self, push: Push) -> None:
        """Start each workflow in the pushed commit whose filters match the push.

        Raise one of TRANSIENT_ERRORS on a temporary failure. A workflow that cannot be planned is logged and skipped.
        """
        files = await read_workflow_files(self.repository, push.after, self.workflow_dirs)
        for path, text in files.items():
            if not self.is_enabled(text):
                continue
            try:
                decision = decide(parse_triggers(path, text), "push", push.payload, push.changed)
                if decision.starts:
                    await self._start(path, files, push)
                log.info("push", workflow=path, ref=push.ref, starts=decision.starts, reason=decision.reason)
            except TRANSIENT_ERRORS:
                raise
            except UserError as error:
                log.warning("workflow not started", workflow=path, ref=push.ref, reason=error.message)

    async def _start(self, path: str, files: Mapping[str, str], push: Push) -> None:
        git = self._build_git_facts(push.after, push.ref, get_string_at(push.payload, "head_commit", "author", "name"))
        request = self._build_request(path, files, "push", push.payload, git)
        trigger_key = TriggerKey(self.qualify_name(path), f"push/{shorten_name(push.ref)}/{push.after}")
        await self.registered.submit(request, await self._archive_commit(push.after, push.ref), trigger_key)

    def qualify_name(self, path: str) -> str:
        """Return the coterie-wide name of a workflow in this repository."""
        return shorten_name(f"{self.canonical_name or self.name}:{path}")

    async def register(self, commit: str) -> None:
        """Register the workflows in `commit` that have triggers outside COMMIT_EVENTS.

        `commit` is the head of the default branch. Workflows that have been removed from it are unregistered.
        """
        author = get_string_at(await read_commit(self.repository, commit), "author", "name")
        ref = BRANCH + self.default_branch
        git = self._build_git_facts(commit, ref, author)
        names: list[str] = []
        files = await read_workflow_files(self.repository, commit, self.workflow_dirs)
        for path, text in files.items():
            name = self.qualify_name(path)
            try:
                events = {trigger.event for trigger in parse_triggers(path, text)}
                if self.is_enabled(text) and not events <= COMMIT_EVENTS:
                    names.append(name)
                    request = self._build_request(path, files, "", {}, git)
                    await self.registered.ensure_registered(
                        name, request, await self._archive_commit(commit, ref), shared=self.shared
                    )
            except TRANSIENT_ERRORS:
                raise
            except UserError as error:
                log.warning("workflow not registered", workflow=path, reason=error.message)
        await self.registered.unregister_stale(
            build_name_prefix(self.canonical_name or self.name), names, shared=self.shared
        )

    def _build_git_facts(self, commit: str, ref: str, actor: str) -> dict[str, str]:
        return {
            "sha": commit,
            "ref": ref,
            **parse_ref_metadata(ref),
            "repository": self.name,
            **build_repository_facts(self.bound_names),
            "default_branch": self.default_branch,
            "actor": actor,
        }

    def _build_request(
        self, path: str, files: Mapping[str, str], event: str, payload: Mapping[str, Json], git: Mapping[str, str]
    ) -> SubmitRequest:
        return SubmitRequest(
            file=path,
            text=files[path],
            event=event,
            payload=payload,
            git=git,
            files={f"./{name}": text for name, text in files.items()},
            repositories=self.bound_names,
        )

    async def _archive_commit(self, commit: str, ref: str) -> Cid:
        """Return the CID of a blob that contains the commit's files."""
        cached = self._archives.get((commit, ref))
        if cached is None or not self.blobs.touch(cached):
            path = self.staging_dir / f"{secrets.token_hex(8)}.tar"
            try:
                await pack_commit(self.repository, commit, ref, path, self.workflow_dirs)
                self._archives[commit, ref] = await trio.to_thread.run_sync(self.blobs.put_file, path)
            finally:
                path.unlink(missing_ok=True)
        return self._archives[commit, ref]


def shorten_name(name: str) -> str:
    """Shorten a name to fit in a trigger key, by replacing the end of a long name with a hash."""
    digest = hashlib.sha256(name.encode()).hexdigest()[:16]
    return name if len(name) <= NAME_CHARS_MAX // 2 else f"{name[:PREFIX_CHARS]}~{digest}"


def build_name_prefix(repository: str) -> str:
    """Return the prefix that the names of all workflows of a repository share."""
    return f"{repository}:"[:PREFIX_CHARS]
