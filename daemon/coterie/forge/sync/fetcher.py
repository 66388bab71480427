"""Fetching of repositories into their mirrors, followed by the submission of the resulting runs."""

from collections.abc import Callable
from dataclasses import dataclass, field

import structlog
import trio

from coterie.forge.sync.mirrors import Mirrors, RemoteRepository
from coterie.forge.sync.repository_sync import RepositorySync
from coterie.forge.tokens import Token
from coterie_protocols.errors import UserError

log = structlog.get_logger(__name__)


def format_with_hint(error: UserError) -> str:
    """Format an error's message together with its hint."""
    return f"{error.message} ({error.hint})" if error.hint else error.message


@dataclass(slots=True)
class FetchState:
    """The last sync of a repository. `problem` is the error message if it failed and has to be retried."""

    repository: RemoteRepository
    at_ms: int = 0
    problem: str = ""
    lock: trio.Lock = field(default_factory=trio.Lock)


@dataclass(slots=True)
class RepositoryFetcher:
    """Fetches and syncs repositories. `states` holds the result of each repository's last sync, by hosted name."""

    mirrors: Mirrors
    repository_sync: RepositorySync
    wall_ms: Callable[[], int]
    states: dict[str, FetchState] = field(default_factory=dict[str, FetchState])

    def release(self, should_release: Callable[[RemoteRepository], bool]) -> None:
        """Drop the state of repositories that no longer exist or that another member now watches."""
        for name, state in tuple(self.states.items()):
            if should_release(state.repository):
                del self.states[name]
                self.repository_sync.release(state.repository)

    async def fetch_and_sync(
        self, repository: RemoteRepository, token: Token | None, *, is_leader: bool = True
    ) -> bool:
        """Fetch and sync a repository, after any sync already in progress. Return False if it has to be retried.

        Unless `is_leader` is true, only start workflows for pushes and leave the registrations unchanged.
        """
        state = self.states.setdefault(repository.hosted_name, FetchState(repository))
        async with state.lock:
            state.repository = repository
            try:
                await self.repository_sync.sync(
                    repository, await self.mirrors.fetch(repository, token), is_leader=is_leader
                )
                problem = ""
            except UserError as error:  # a broken repository must not block the others
                problem = format_with_hint(error)
            if problem and problem != state.problem:
                log.warning("cannot sync repository", repository=repository.hosted_name, reason=problem)
            state.problem, state.at_ms = problem, self.wall_ms()
        return not problem
