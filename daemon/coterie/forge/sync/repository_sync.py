"""Submission of runs for pushes to a repository's allowed refs, and registration of its other workflows."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.hosts import Owner
from coterie.forge.repositories.commit_workflows import TRANSIENT_ERRORS, CommitWorkflows, build_name_prefix
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.pushes import BRANCH, iter_pushed_refs, read_push, read_refs
from coterie.forge.rest_source import WORKFLOW_DIRS
from coterie.forge.sync.mirrors import RemoteRepository
from coterie.forge.sync.ref_cursors import build_repository_topic, compare_refs
from coterie.peer.peer import Peer
from coterie.ports.blobs import Blobs
from coterie_protocols.errors import UserError
from coterie_protocols.policy import matches_pattern
from coterie_protocols.scheduling.registrations import Registration
from coterie_protocols.workflow.tags import read_tags_untrusted


def targets_coterie(text: str) -> bool:
    """Return whether a workflow's tags request or permit a run in the coterie."""
    return read_tags_untrusted(text).route != "github"


@dataclass(slots=True)
class RepositorySync:
    """Syncs freshly fetched mirrors. `allow` comes from the policy. Commits are archived in `staging_dir`.

    A ref is recorded in the clock only after its runs have been recorded, and each run has a trigger key for its push
    or scheduled time. A member that takes over therefore misses nothing, and repeated work has no effect.
    """

    peer: Peer
    registered: WorkflowRegistry
    blobs: Blobs
    staging_dir: Path
    allow: tuple[str, ...]
    _registered_from: dict[str, str | None] = field(default_factory=dict[str, str | None])
    """The commit from which this member last registered workflows, by repository."""

    def allows_owner(self, owner: Owner) -> bool:
        """Return whether this machine may submit runs and its policy may match some of the owner's repositories."""
        if not self.peer.replica.local.may("submit"):
            return False
        names = (pattern.partition("@")[0].rpartition("/")[0] for pattern in self.allow)
        return any(matches_pattern(name, str(owner).lower()) for name in names)

    def match_patterns(self, repository: RemoteRepository) -> tuple[str, ...]:
        """Return the `allow` patterns that match the repository, ignoring their ref part."""
        return tuple(
            pattern for pattern in self.allow if matches_pattern(pattern.partition("@")[0], repository.hosted_name)
        )

    def release(self, repository: RemoteRepository) -> None:
        """Drop the state of a repository, since another member may watch it from now on."""
        self._registered_from.pop(repository.hosted_name, None)

    async def unregister(self, should_remove: Callable[[Registration], bool]) -> None:
        """Unregister the shared workflows for which `should_remove` returns true."""
        for name, registration in tuple(self.peer.replica.coterie.registrations.items()):
            if registration.op.shared and should_remove(registration):
                await self.registered.unregister(name)

    async def record_head(self, repository: RemoteRepository, commit: str) -> None:
        """Record the head of a repository without tagged workflows.

        This ensures that the push that adds the first tagged workflow triggers a run.
        """
        topic, ref = build_repository_topic(repository.hosted_name), BRANCH + repository.default_branch
        note = self.peer.replica.coterie.get_notes(topic).get(ref)
        if commit and (note is None or note.text != commit):
            await self.peer.write_notes(topic, {ref: commit})

    async def sync(self, repository: RemoteRepository, mirror: GitRepository, *, is_leader: bool = True) -> None:
        """Start workflows for pushes that no member has handled yet.

        If `is_leader` is true, also update the registered workflows. Raise UserError on failure. Whatever failed is
        retried on the next poll.
        """
        recorded = self.peer.replica.coterie.get_notes(build_repository_topic(repository.hosted_name))
        changes = compare_refs(
            recorded,
            await read_refs(mirror),
            self.match_patterns(repository),
            repository.hosted_name,
            repository.default_branch,
        )
        workflows = CommitWorkflows(
            repository=mirror,
            name=repository.full_name,
            bound_names=(repository.hosted_name,),
            default_branch=repository.default_branch,
            registered=self.registered,
            blobs=self.blobs,
            staging_dir=self.staging_dir,
            is_enabled=targets_coterie,
            canonical_name=repository.canonical_name,
            workflow_dirs=WORKFLOW_DIRS[repository.host.kind],
            shared=True,
        )
        problems: dict[str, UserError] = {}
        for ref in iter_pushed_refs(changes.before, changes.after):
            try:
                await workflows.handle_push(await read_push(mirror, ref, changes.before, changes.after))
            except TRANSIENT_ERRORS as error:  # continue with the other refs
                problems[ref] = error
        head = changes.after.get(BRANCH + repository.default_branch)
        if is_leader and self._registered_from.get(repository.hosted_name, "") != head:
            if head:
                await workflows.register(head)
            else:  # the policy does not allow the default branch
                await self.registered.unregister_stale(build_name_prefix(repository.canonical_name), (), shared=True)
            self._registered_from[repository.hosted_name] = head
        if notes := changes.notes_without(problems):
            await self.peer.write_notes(build_repository_topic(repository.hosted_name), notes)
        for problem in problems.values():
            raise problem
