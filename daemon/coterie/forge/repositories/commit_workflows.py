"""The workflows in a commit: starting those that match a push, and registering those on the default branch."""

import hashlib
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.cluster.requests import SubmitRequest
from coterie.cluster.triggers.registered import RegisteredWorkflows
from coterie.forge.repositories.commit_files import WORKFLOWS, pack_commit, workflow_files
from coterie.forge.repositories.git import Repository, Unreadable
from coterie.forge.repositories.pushes import BRANCH, Push, read_commit
from coterie.ports.blobs import Blobs
from coterie.source.git.repository_names import repository_facts
from coterie.system.disk import DiskFailed
from coterie_protocols.clock.ops import Occasion
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.workflow.known_contexts import ref_facts
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.plan import triggers_in
from coterie_protocols.workflow.trigger_filters import decide, text_at

FROM_COMMIT: Final = frozenset({"push", "pull_request", "pull_request_target", "workflow_call"})
"""Events that do not take their workflows from the default branch, and so need no registration."""
PASSING: Final = (TryLater, DiskFailed, Unreadable)
"""Errors that may not recur on the next poll. Any other error is caused by the workflow itself."""
NAME_CHARS_MAX: Final = 200
KEPT_CHARS: Final = NAME_CHARS_MAX // 2 - 17
"""The number of leading characters that are retained when a name is shortened."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class CommitWorkflows:
    """The workflows of the repository `name`.

    Secrets and variables may be bound to `bound_names`. Commits are archived in `staging_dir`. Workflows are read from
    the first existing directory of `workflow_dirs`, and run only if `is_enabled` accepts their text. The coterie
    identifies the repository by `canonical_name`, or by `name` if that is empty. If `shared` is true, other members may
    register its workflows again.
    """

    repository: Repository
    name: str
    bound_names: tuple[str, ...]
    default_branch: str
    registered: RegisteredWorkflows
    blobs: Blobs
    folder: Path
    wanted: Callable[[str], bool] = lambda _: True
    known_as: str = ""
    folders: tuple[str, ...] = (WORKFLOWS,)
    shared: bool = False
    _packed: dict[tuple[str, str], Cid] = field(default_factory=dict[tuple[str, str], Cid])

    async def push(self, push: Push) -> None:
        """Start each workflow in the pushed commit whose filters match the push.

        Raise one of TRANSIENT_ERRORS on a temporary failure. A workflow that cannot be planned is logged and skipped.
        """
        files = await workflow_files(self.repository, push.after, self.folders)
        for path, text in files.items():
            if not self.wanted(text):
                continue
            try:
                decision = decide(triggers_in(path, text), "push", push.payload, push.changed)
                if decision.starts:
                    await self._start(path, files, push)
                log.info("push", workflow=path, ref=push.ref, starts=decision.starts, reason=decision.reason)
            except PASSING:
                raise
            except UserError as error:
                log.warning("workflow not started", workflow=path, ref=push.ref, reason=error.message)

    async def _start(self, path: str, files: Mapping[str, str], push: Push) -> None:
        git = self._facts(push.after, push.ref, text_at(push.payload, "head_commit", "author", "name"))
        request = self._request(path, files, "push", push.payload, git)
        trigger_key = Occasion(self.name_of(path), f"push/{short(push.ref)}/{push.after}")
        await self.registered.submit(request, await self._source(push.after, push.ref), trigger_key)

    def name_of(self, path: str) -> str:
        """Return the coterie-wide name of a workflow in this repository."""
        return short(f"{self.known_as or self.name}:{path}")

    async def register(self, commit: str) -> None:
        """Register the workflows in `commit` that have triggers outside COMMIT_EVENTS, and unregister the removed ones.

        `commit` is the head of the default branch.
        """
        author = text_at(await read_commit(self.repository, commit), "author", "name")
        ref = BRANCH + self.default_branch
        git = self._facts(commit, ref, author)
        names: list[str] = []
        files = await workflow_files(self.repository, commit, self.folders)
        for path, text in files.items():
            name = self.name_of(path)
            try:
                events = {trigger.event for trigger in triggers_in(path, text)}
                if self.wanted(text) and not events <= FROM_COMMIT:
                    names.append(name)
                    request = self._request(path, files, "", {}, git)
                    await self.registered.enrol(name, request, await self._source(commit, ref), shared=self.shared)
            except PASSING:
                raise
            except UserError as error:
                log.warning("workflow not registered", workflow=path, reason=error.message)
        await self.registered.keep(beginning(self.known_as or self.name), names, shared=self.shared)

    def _facts(self, commit: str, ref: str, actor: str) -> dict[str, str]:
        return {
            "sha": commit,
            "ref": ref,
            **ref_facts(ref),
            "repository": self.name,
            **repository_facts(self.bound_names),
            "default_branch": self.default_branch,
            "actor": actor,
        }

    def _request(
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

    async def _source(self, commit: str, ref: str) -> Cid:
        """Return the CID of a blob that contains the commit's files."""
        cached = self._packed.get((commit, ref))
        if cached is None or not self.blobs.use(cached):
            path = self.folder / f"{secrets.token_hex(8)}.tar"
            try:
                await pack_commit(self.repository, commit, ref, path, self.folders)
                self._packed[commit, ref] = await trio.to_thread.run_sync(self.blobs.put_file, path)
            finally:
                path.unlink(missing_ok=True)
        return self._packed[commit, ref]


def short(name: str) -> str:
    """Shorten a name to fit in a trigger key, by replacing the end of a long name with a hash."""
    digest = hashlib.sha256(name.encode()).hexdigest()[:16]
    return name if len(name) <= NAME_CHARS_MAX // 2 else f"{name[:KEPT_CHARS]}~{digest}"


def beginning(repository: str) -> str:
    """Return the prefix that the names of all workflows of a repository share."""
    return f"{repository}:"[:KEPT_CHARS]
