"""Listing of an owner's repositories, with whether each has tagged workflows."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from coterie.forge.api import GitHubApi
from coterie.forge.found import Found
from coterie.forge.hosts import Owner
from coterie.forge.scanning import KnownTags, Scanner
from coterie.forge.sync.mirrors import RepositoryPlace


@dataclass(frozen=True, slots=True)
class Listed:
    """A repository in an owner's listing. `version` changes with every push; `commit` is the default branch's head.

    A repository without tagged workflows is not fetched.
    """

    place: RepositoryPlace
    mark: str
    commit: str
    is_tagged: bool = True


Lister = Callable[[GitHubApi, Owner], Awaitable[Sequence[Listed]]]


@dataclass(slots=True)
class Listing:
    """One incremental scanner per owner. A scanner is replaced when the API client changes."""

    known: KnownTags = field(default_factory=KnownTags)
    _scanners: dict[str, tuple[GitHubApi, Scanner]] = field(default_factory=dict[str, tuple[GitHubApi, Scanner]])

    async def list(self, api: GitHubApi, owner: Owner) -> Sequence[Listed]:
        """Return all repositories visible to the token, except archived and empty ones. Raise ApiError on failure."""
        cached = self._scanners.get(str(owner))
        scanner = cached[1] if cached and cached[0] is api else Scanner(api, owner.name, self.known)
        self._scanners[str(owner)] = api, scanner
        await scanner.look()
        return [_listed(api, result) for result in scanner.found.values() if result.repository.branch]


def _listed(api: GitHubApi, result: Found) -> Listed:
    """Summarize a scan result. If the result is incomplete, assume that the repository has a tagged workflow."""
    repository = result.repository
    owner, _, name = repository.full_name.partition("/")
    is_tagged = any(workflow.tags.route != "github" for workflow in result.workflows)
    return Listed(
        place=RepositoryPlace(api.host, owner, name, repository.branch),
        mark=f"{repository.pushed_at} {repository.commit}",
        commit=repository.commit,
        is_tagged=is_tagged or bool(result.problem) or not repository.commit,
    )
