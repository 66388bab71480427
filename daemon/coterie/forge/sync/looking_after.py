"""Starts in the coterie what is pushed to the allowed branches and tags of a repository, and what is due there."""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from coterie.cluster.triggers.registered import RegisteredWorkflows
from coterie.forge.by_rest import FOLDERS
from coterie.forge.hosts import Owner
from coterie.forge.repositories.commit_workflows import PASSING, CommitWorkflows, beginning
from coterie.forge.repositories.git import Repository
from coterie.forge.repositories.pushes import BRANCH, moved, read_push, read_refs
from coterie.forge.sync.mirrors import RepositoryPlace
from coterie.forge.sync.seen import news, topic_of
from coterie.peer.peer import Peer
from coterie.ports.blobs import Blobs
from coterie_protocols.errors import UserError
from coterie_protocols.policy import fits
from coterie_protocols.scheduling.registrations import Registration
from coterie_protocols.workflow.tags import read_tags_untrusted


def runs_here(text: str) -> bool:
    """Do the tags of a workflow ask for a run in the coterie, or allow it?"""
    return read_tags_untrusted(text).route != "github"


@dataclass(slots=True)
class LookingAfter:
    """Does all that a look at a copy brings about. `allow` is that of the policy, `folder` for commits on their way.

    What was seen is noted in the clock only after its runs stand there, and each run names its push or its time. So a
    successor misses nothing, and what it does again changes nothing.
    """

    peer: Peer
    registered: RegisteredWorkflows
    blobs: Blobs
    folder: Path
    allow: tuple[str, ...]
    _registered_from: dict[str, str | None] = field(default_factory=dict[str, str | None])
    """The commit from which this member has registered what starts by itself, by repository."""

    def wants(self, owner: Owner) -> bool:
        """May this machine start runs, and may some of the owner's repositories bring them?"""
        if not self.peer.replica.local.may("submit"):
            return False
        names = (each.partition("@")[0].rpartition("/")[0] for each in self.allow)
        return any(fits(name, str(owner).lower()) for name in names)

    def allowed(self, place: RepositoryPlace) -> tuple[str, ...]:
        """The patterns that name the repository, whatever they say of its refs."""
        return tuple(each for each in self.allow if fits(each.partition("@")[0], place.hosted_name))

    def leave(self, place: RepositoryPlace) -> None:
        """Forgets a repository, which somebody else may look after from now on."""
        self._registered_from.pop(place.hosted_name, None)

    async def unregister(self, is_gone: Callable[[Registration], bool]) -> None:
        """Takes off workflows that members look after in turn."""
        for name, known in tuple(self.peer.replica.coterie.registrations.items()):
            if known.op.shared and is_gone(known):
                await self.registered.unregister(name)

    async def pass_by(self, place: RepositoryPlace, commit: str) -> None:
        """Notes the newest commit of a repository without tagged workflows: the push that brings one has its run."""
        topic, ref = topic_of(place.hosted_name), BRANCH + place.default_branch
        noted = self.peer.replica.coterie.notes(topic).get(ref)
        if commit and (noted is None or noted.text != commit):
            await self.peer.note(topic, {ref: commit})

    async def look(self, place: RepositoryPlace, copy: Repository, *, has_duty: bool = True) -> None:
        """Starts what was pushed since anybody looked, and registers what starts otherwise, if this is our duty.

        Raises UserError; what failed is taken up at the next look.
        """
        noted = self.peer.replica.coterie.notes(topic_of(place.hosted_name))
        found = news(noted, await read_refs(copy), self.allowed(place), place.hosted_name, place.default_branch)
        workflows = CommitWorkflows(
            repository=copy,
            name=place.full_name,
            bound_names=(place.hosted_name,),
            default_branch=place.default_branch,
            registered=self.registered,
            blobs=self.blobs,
            folder=self.folder,
            wanted=runs_here,
            known_as=place.known_as,
            folders=FOLDERS[place.host.kind],
            shared=True,
        )
        problems: dict[str, UserError] = {}
        for ref in moved(found.before, found.now):
            try:
                await workflows.push(await read_push(copy, ref, found.before, found.now))
            except PASSING as error:  # the others are not held up
                problems[ref] = error
        head = found.now.get(BRANCH + place.default_branch)
        if has_duty and self._registered_from.get(place.hosted_name, "") != head:
            if head:
                await workflows.register(head)
            else:  # the default branch is not allowed
                await self.registered.keep(beginning(place.known_as), (), shared=True)
            self._registered_from[place.hosted_name] = head
        if notes := found.notes_without(problems):
            await self.peer.note(topic_of(place.hosted_name), notes)
        for problem in problems.values():
            raise problem
