"""Lists an owner's repositories, and reports which of them have tagged workflows."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from coterie.forge.api import GitHubApi
from coterie.forge.hosts import Owner
from coterie.forge.models import ScanResult
from coterie.forge.scanner import RepositoryScanner, TagCache
from coterie.forge.sync.mirrors import RemoteRepository


@dataclass(frozen=True, slots=True)
class RepositorySummary:
    """A repository in an owner's listing. `version` changes with every push; `commit` is the default branch's head.

    A repository without tagged workflows is not fetched.
    """

    repository: RemoteRepository
    version: str
    commit: str
    is_tagged: bool = True


ListRepositories = Callable[[GitHubApi, Owner], Awaitable[Sequence[RepositorySummary]]]


@dataclass(slots=True)
class RepositoryLister:
    """One incremental scanner per owner. A scanner is replaced when the API client changes."""

    tag_cache: TagCache = field(default_factory=TagCache)
    _scanners: dict[str, tuple[GitHubApi, RepositoryScanner]] = field(
        default_factory=dict[str, tuple[GitHubApi, RepositoryScanner]]
    )

    async def list(self, api: GitHubApi, owner: Owner) -> Sequence[RepositorySummary]:
        """Return all repositories visible to the token, except archived and empty ones. Raise ApiError on failure."""
        cached = self._scanners.get(str(owner))
        scanner = cached[1] if cached and cached[0] is api else RepositoryScanner(api, owner.name, self.tag_cache)
        self._scanners[str(owner)] = api, scanner
        await scanner.scan()
        return [_summarize(api, result) for result in scanner.results.values() if result.repository.branch]


def _summarize(api: GitHubApi, result: ScanResult) -> RepositorySummary:
    """Summarize a scan result. If the result is incomplete, assume that the repository has a tagged workflow."""
    repository = result.repository
    owner, _, name = repository.full_name.partition("/")
    is_tagged = any(workflow.tags.route != "github" for workflow in result.workflows)
    return RepositorySummary(
        repository=RemoteRepository(api.host, owner, name, repository.branch),
        version=f"{repository.pushed_at} {repository.commit}",
        commit=repository.commit,
        is_tagged=is_tagged or bool(result.problem) or not repository.commit,
    )
