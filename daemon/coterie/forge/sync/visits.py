"""Fetching of repositories into their mirrors, followed by the submission of the resulting runs."""

from collections.abc import Callable
from dataclasses import dataclass, field

import structlog
import trio

from coterie.forge.sync.looking_after import LookingAfter
from coterie.forge.sync.mirrors import Mirrors, RepositoryPlace
from coterie.forge.tokens import Token
from coterie_protocols.errors import UserError

log = structlog.get_logger(__name__)


def in_full(error: UserError) -> str:
    """Format an error's message together with its hint."""
    return f"{error.message} ({error.hint})" if error.hint else error.message


@dataclass(slots=True)
class Visit:
    """The last sync of a repository. `problem` is the error message if it failed and has to be retried."""

    place: RepositoryPlace
    at_ms: int = 0
    problem: str = ""
    turn: trio.Lock = field(default_factory=trio.Lock)


@dataclass(slots=True)
class Visits:
    """The fetcher of repositories, with the result of each one's last sync by hosted name."""

    mirrors: Mirrors
    looking: LookingAfter
    wall_ms: Callable[[], int]
    known: dict[str, Visit] = field(default_factory=dict[str, Visit])

    def forget(self, should_release: Callable[[RepositoryPlace], bool]) -> None:
        """Drop the state of repositories that no longer exist or that another member now watches."""
        for name, state in tuple(self.known.items()):
            if should_release(state.place):
                del self.known[name]
                self.looking.leave(state.place)

    async def pay(self, repository: RepositoryPlace, token: Token | None, *, has_duty: bool = True) -> bool:
        """Fetch and sync a repository, after any sync already in progress. Return False if it has to be retried.

        Unless `is_leader` is true, only start workflows for pushes and leave the registrations unchanged.
        """
        state = self.known.setdefault(repository.hosted_name, Visit(repository))
        async with state.turn:
            state.place = repository
            try:
                await self.looking.look(repository, await self.mirrors.fetch(repository, token), has_duty=has_duty)
                problem = ""
            except UserError as error:  # a broken repository must not block the others
                problem = in_full(error)
            if problem and problem != state.problem:
                log.warning("cannot sync repository", repository=repository.hosted_name, reason=problem)
            state.problem, state.at_ms = problem, self.wall_ms()
        return not problem
