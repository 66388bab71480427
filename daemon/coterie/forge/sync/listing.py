"""Lists the repositories of owners by scanning them for tagged workflows."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from coterie.forge.api import GitHubApi
from coterie.forge.found import Found
from coterie.forge.hosts import Owner
from coterie.forge.scanning import KnownTags, Scanner
from coterie.forge.sync.mirrors import RepositoryPlace


@dataclass(frozen=True, slots=True)
class Listed:
    """A repository in an owner's list. `mark` changes with every push, `commit` is the newest of its default branch.

    One without a tagged workflow is not fetched.
    """

    place: RepositoryPlace
    mark: str
    commit: str
    is_tagged: bool = True


Lister = Callable[[GitHubApi, Owner], Awaitable[Sequence[Listed]]]


@dataclass(slots=True)
class Listing:
    """A scanner for each owner, made anew for another API: it knows what it has seen, and asks only for the rest."""

    known: KnownTags = field(default_factory=KnownTags)
    _scanners: dict[str, tuple[GitHubApi, Scanner]] = field(default_factory=dict[str, tuple[GitHubApi, Scanner]])

    async def list(self, api: GitHubApi, owner: Owner) -> Sequence[Listed]:
        """All repositories that the token may see, archived and empty ones left out. Raises ApiError."""
        known = self._scanners.get(str(owner))
        scanner = known[1] if known and known[0] is api else Scanner(api, owner.name, self.known)
        self._scanners[str(owner)] = api, scanner
        await scanner.look()
        return [_listed(api, found) for found in scanner.found.values() if found.repository.branch]


def _listed(api: GitHubApi, found: Found) -> Listed:
    """Describes a repository. Where the scan tells too little, it is visited as if there were a tag."""
    repository = found.repository
    owner, _, name = repository.full_name.partition("/")
    is_tagged = any(workflow.tags.route != "github" for workflow in found.workflows)
    return Listed(
        place=RepositoryPlace(api.host, owner, name, repository.branch),
        mark=f"{repository.pushed_at} {repository.commit}",
        commit=repository.commit,
        is_tagged=is_tagged or bool(found.problem) or not repository.commit,
    )
