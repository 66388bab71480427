"""Status badges. A badge contains no name, only the combined result of a branch's workflows."""

from dataclasses import dataclass, field, replace
from typing import Final

import trio

from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.overview.run_index import BRANCH_PREFIX, restrict_runs
from coterie.cluster.triggers.views import RepositoryOperations
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.scheduling.runs.run import Run

CACHE_S: Final = 30
CACHED_MAX: Final = 256
_LOOKS: Final = {"success": ("passing", "#1d7042"), "failure": ("failing", "#b42a20"), None: ("no runs", "#566069")}
_SVG: Final = (
    '<svg xmlns="http://www.w3.org/2000/svg" width="96" height="20" role="img" aria-label="CI: {text}">'
    '<path d="M0 0h28v20H0z" fill="#3b4248"/><path d="M28 0h68v20H28z" fill="{color}"/>'
    '<g fill="#fff" font-family="Verdana,DejaVu Sans,sans-serif" font-size="11" text-anchor="middle">'
    '<text x="14" y="14">CI</text><text x="62" y="14">{text}</text></g></svg>'
)


@dataclass(frozen=True, slots=True)
class Badges:
    """Renders badges, with the same status as the summary of a repository."""

    overview: OverviewQueries
    repositories: RepositoryOperations
    _cache: BoundedCache[tuple[str, str], tuple[float, str]] = field(default_factory=lambda: BoundedCache(CACHED_MAX))

    async def render(self, repository_id: str, branch: str) -> str:
        expires_at, svg = self._cache.get((repository_id, branch), (float("-inf"), ""))
        if expires_at <= trio.current_time():
            status = await self._fetch_status(repository_id, branch)
            text, color = _LOOKS.get(status, (status, "#566069"))
            svg = _SVG.format(text=text, color=color)
            self._cache.put((repository_id, branch), (trio.current_time() + CACHE_S, svg))
        return svg

    async def _fetch_status(self, repository_id: str, branch: str) -> str | None:
        def counts(run: Run) -> bool:
            origin, wanted = run.origin, (repository_id, BRANCH_PREFIX + branch)
            return origin is not None and origin.claims_fetched and (origin.repository_id, origin.ref) == wanted

        views = self.repositories.list_repositories()
        recorded = [replace(view, default_branch=branch) for view in views if view.id == repository_id]
        with restrict_runs(counts):
            summaries = (await self.overview.summarize_repositories(recorded)).repositories
        return next((summary.status for summary in summaries if summary.is_recorded), None)
