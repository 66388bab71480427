"""The workflows in a commit of a repository: starts those that a push is for, registers those of the default branch."""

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
"""Events whose workflows are never taken from the default branch alone."""
PASSING: Final = (TryLater, DiskFailed, Unreadable)
"""Errors that may be gone at the next look; others are the workflow's own."""
NAME_CHARS_MAX: Final = 200
KEPT_CHARS: Final = NAME_CHARS_MAX // 2 - 17
"""The beginning that is kept of a name which is too long."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class CommitWorkflows:
    """`name` is the repository's; values may be bound to its `bound_names`; `folder` is where commits are packed.

    Workflows lie in the first of the `folders`, and only those run whose text is `wanted`. The coterie calls the
    repository `known_as`, or else by its name. With `shared`, other members may register its workflows anew.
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
        """Starts each workflow of the pushed commit that lets the push through.

        Raises PASSING; a workflow that cannot be planned is told in the log and holds up no other.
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
        occasion = Occasion(self.name_of(path), f"push/{short(push.ref)}/{push.after}")
        await self.registered.submit(request, await self._source(push.after, push.ref), occasion)

    def name_of(self, path: str) -> str:
        """The name of a workflow of this repository in the coterie."""
        return short(f"{self.known_as or self.name}:{path}")

    async def register(self, commit: str) -> None:
        """Registers what is not started by pushes from `commit`, the newest of the default branch, and takes off what
        is no longer there."""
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
        """The blob with the files of a commit."""
        known = self._packed.get((commit, ref))
        if known is None or not self.blobs.use(known):
            path = self.folder / f"{secrets.token_hex(8)}.tar"
            try:
                await pack_commit(self.repository, commit, ref, path, self.folders)
                self._packed[commit, ref] = await trio.to_thread.run_sync(self.blobs.put_file, path)
            finally:
                path.unlink(missing_ok=True)
        return self._packed[commit, ref]


def short(name: str) -> str:
    """A name that fits into an occasion; of long ones the end is a hash."""
    digest = hashlib.sha256(name.encode()).hexdigest()[:16]
    return name if len(name) <= NAME_CHARS_MAX // 2 else f"{name[:KEPT_CHARS]}~{digest}"


def beginning(repository: str) -> str:
    """The beginning of the names of all workflows of a repository."""
    return f"{repository}:"[:KEPT_CHARS]
