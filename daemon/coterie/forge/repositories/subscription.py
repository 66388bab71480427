"""A subscription: which events of a repository this machine turns into runs, and how it reads them."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from coterie.actions.runner.actions.action_sources import PrivateRemote
from coterie.cluster.workflow_modes import Mode, get_file_name, get_mode
from coterie.forge.client.api import GitHubApi
from coterie.forge.events.pushes import BRANCH, TAG
from coterie.forge.events.served_events import ALL_SERVED_EVENTS, FORGE_EVENTS, GIT_EVENTS, list_unserved
from coterie.forge.repositories.commit_files import WORKFLOWS_DIR
from coterie.forge.repositories.cursors import ALL_REFS, CursorStore
from coterie.forge.repositories.forge_actions import ForgeActions
from coterie.forge.repositories.forge_queries import Document
from coterie.forge.repositories.git import GitRepository
from coterie.forge.shared_actions import SharingRepositories, find_shared_remote
from coterie_protocols.policy import allows_discovered_workflows
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.events.filter_pattern import find_including_pattern
from coterie_protocols.workflow.model import Trigger


def shadows_pull_request(ref: str) -> bool:
    """Return whether a branch or tag can receive a fork's unapproved commit.

    Gitea pushes that commit to `refs/pull/N/head`, and git prefers a branch or tag of that name.
    """
    return ref.startswith((f"{BRANCH}refs/pull/", f"{TAG}refs/pull/"))


async def _describe_nothing() -> Document:
    return {}


@dataclass(frozen=True, slots=True)
class Subscription:
    """A repository as one poll sees it."""

    repository: Repository
    bound_names: tuple[str, ...]
    """The names under which secrets and variables are looked up."""
    fetch: Callable[[Sequence[str]], Awaitable[GitRepository]]
    """Brings the given refspecs up to date, or all branches and tags if there are none. Raises UserError."""
    cursors: CursorStore
    api: GitHubApi | None = None
    allow: tuple[str, ...] = ALL_REFS
    """Patterns as in `policy.allow`. Other refs are not tracked."""
    branches: tuple[str, ...] = ()
    """Branch filter patterns. If there are any, other branches are tracked but start nothing."""
    pull_requests: bool = False
    """Whether to serve FORGE_EVENTS."""
    pull_request_target: bool = False
    requires_tags: bool = False
    """Whether a workflow runs here only if its tags say so."""
    notice: str = ""
    """What the user should know about this machine's access."""
    is_removed: Callable[[], bool] = lambda: False
    """Returns whether a user has removed the repository since the subscription was created."""
    describe: Callable[[], Awaitable[Document]] = _describe_nothing
    """Returns the forge's description of the repository. Raises UserError."""
    read_modes: Callable[[], Mapping[str, str]] = dict
    """Returns the current modes of the workflows. A poll must apply those that it has after reading the forge."""
    sharing: SharingRepositories | None = None

    async def find_shared(self, full_name: str) -> PrivateRemote | None:
        """Return how to fetch a private repository whose workflows this one may call. May raise UserError."""
        return await find_shared_remote(self.api, self.repository, full_name, self.sharing) if self.api else None

    def get_mode(self, path: str) -> Mode:
        return get_mode(self.read_modes(), path)

    async def identify_owner(self) -> Repository:
        """Return the repository's record with its owner, if a forge reports one. Raise UserError on failure."""
        owner = (await self.describe()).get("owner")
        return replace(self.repository, owner=f"{owner['login']} {owner['id']}") if owner else self.repository

    async def find_returned(self, paths: Iterable[str]) -> set[str]:
        """Return those moved workflows that are enabled on the forge again. Raise ApiError on failure.

        The forge has the last word, because this machine may not know of an undo. Ask after reading the event.
        A workflow whose state the forge hides, with 403 or 404, runs here.
        """
        moved = [path for path in paths if self.get_mode(path) == "moved"]
        if not moved or self.api is None:
            return set()
        actions = ForgeActions(self.api, self.repository.full_name)
        states = await actions.list_workflows() or {}
        active = {path for path in moved if states.get(get_file_name(path)) == "active"}
        return set() if active and await actions.is_turned_off() else active

    async def offers_pull_requests(self) -> bool:
        """Return False if they are turned off, as they are in a mirror on Gitea. May raise UserError."""
        document = await self.describe()
        return document.get("has_pull_requests") is not False and not document.get("mirror")

    async def offers_releases(self) -> bool:
        """Return False if they are turned off. May raise UserError."""
        return (await self.describe()).get("has_releases") is not False

    @property
    def workflow_dirs(self) -> tuple[str, ...]:
        return self.api.host.dialect.workflow_dirs if self.api else (WORKFLOWS_DIR,)

    @property
    def served_events(self) -> frozenset[str]:
        if self.api is None or not self.pull_requests:
            return GIT_EVENTS
        return ALL_SERVED_EVENTS if self.pull_request_target else GIT_EVENTS | FORGE_EVENTS

    def list_unserved(self, trigger: Trigger) -> set[str]:
        return list_unserved(trigger, self.served_events)

    @property
    def default_ref(self) -> str:
        return BRANCH + self.repository.default_branch

    def allows(self, ref: str) -> bool:
        """Return whether events on a branch or tag may start runs."""
        if shadows_pull_request(ref):
            return False
        is_filtered = self.branches and ref.startswith(BRANCH)
        if is_filtered and find_including_pattern(self.branches, ref.removeprefix(BRANCH)) is None:
            return False
        return allows_discovered_workflows(self.allow, self.repository.name, ref, self.repository.default_branch)
