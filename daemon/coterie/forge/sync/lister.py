"""Lists an owner's repositories, and reports which of them have tagged workflows."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace

from coterie.forge.client.api import GitHubApi
from coterie.forge.discovery.models import ScanResult
from coterie.forge.discovery.scanner import RepositoryScanner, TagCache
from coterie.forge.hosts import Owner
from coterie.forge.repositories.forge_queries import build_status_queries, fetch_statuses
from coterie.forge.sync.mirrors import RemoteRepository


@dataclass(frozen=True, slots=True)
class RepositorySummary:
    """A repository in an owner's listing. `version` changes with every push; `commit` is the default branch's head.

    A repository is fetched only if `is_tagged`, which is assumed if the listing is incomplete. `has_tags` is certain.
    With `has_activity`, the version also changes with every pull request and release.
    """

    repository: RemoteRepository
    version: str
    commit: str
    is_tagged: bool = True
    has_tags: bool = True
    has_activity: bool = False
    is_fork: bool = False
    is_empty: bool = False

    @property
    def number(self) -> int:
        """The forge's ID for the repository. Forges assign them in ascending order."""
        return int(self.repository.host_id or 0)


ListRepositories = Callable[
    [GitHubApi, Owner, Callable[[RemoteRepository], bool], bool], Awaitable[Sequence[RepositorySummary]]
]


@dataclass(slots=True)
class RepositoryLister:
    """One incremental scanner per owner. A scanner is replaced when the API client changes."""

    tag_cache: TagCache = field(default_factory=TagCache)
    _scanners: dict[str, RepositoryScanner] = field(default_factory=dict[str, RepositoryScanner])

    async def list(
        self, api: GitHubApi, owner: Owner, is_allowed: Callable[[RemoteRepository], bool], is_full: bool = False
    ) -> Sequence[RepositorySummary]:
        """Return all unarchived repositories that are visible to the token. Raise ApiError on failure.

        An incremental scan misses renamed, archived and deleted repositories. With GraphQL, the same request checks
        those that were allowed and tagged at the last scan. Otherwise, or with `is_full`, the scan is a full one.
        """
        scanner = self._scanners.get(str(owner))
        if scanner is None or scanner.api is not api:
            scanner = self._scanners[str(owner)] = RepositoryScanner(api, owner.name, self.tag_cache)
        query = next(iter(build_status_queries(api, _map_names(_list_active(scanner, is_allowed)))), None)
        await scanner.scan(full=is_full or not scanner.uses_graphql, extra=query)
        summaries = [_summarize(api, result) for result in scanner.results.values()]
        if not scanner.uses_graphql:
            return summaries
        active, statuses = _list_active(scanner, is_allowed), dict(query.statuses if query else {})
        statuses |= await fetch_statuses(api, _map_names(item for item in active if item.host_id not in statuses))
        for remote in (item for item in active if item.host_id in statuses):
            status = statuses[remote.host_id]
            current = status and (status.full_name, status.default_branch, status.is_archived)
            if current != (remote.full_name, remote.default_branch, False):
                await scanner.scan(full=True)
                summaries = [_summarize(api, result) for result in scanner.results.values()]
                break
        return [
            replace(summary, version=f"{summary.version} {status.version}", has_activity=True)
            if (status := statuses.get(summary.repository.host_id))
            else summary
            for summary in summaries
        ]


def _list_active(scanner: RepositoryScanner, is_allowed: Callable[[RemoteRepository], bool]) -> list[RemoteRepository]:
    summaries = (_summarize(scanner.api, result) for result in scanner.results.values())
    return [summary.repository for summary in summaries if summary.has_tags and is_allowed(summary.repository)]


def _map_names(remotes: Iterable[RemoteRepository]) -> dict[str, str]:
    return {remote.host_id: remote.full_name for remote in remotes}


def _summarize(api: GitHubApi, result: ScanResult) -> RepositorySummary:
    repository = result.repository
    owner, _, name = repository.full_name.partition("/")
    has_tags = any(workflow.tags.route != "github" for workflow in result.workflows)
    is_empty = repository.is_empty or not repository.branch
    return RepositorySummary(
        repository=RemoteRepository(
            api.host, owner, name, repository.branch, str(repository.id), repository.is_private, repository.owner_id
        ),
        version=f"{repository.pushed_at} {repository.commit}",
        commit=repository.commit,
        is_tagged=not is_empty and (has_tags or bool(result.problem) or not repository.commit),
        has_tags=has_tags,
        is_fork=repository.is_fork,
        is_empty=is_empty,
    )
