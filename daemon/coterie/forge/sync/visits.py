"""Visits repositories: fetches what is new into the copy here, and starts what it calls for."""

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
    """Tells what went wrong, and what to do about it."""
    return f"{error.message} ({error.hint})" if error.hint else error.message


@dataclass(slots=True)
class Visit:
    """The last visit to a repository. `problem` is why it has to be repeated, empty where all went well."""

    place: RepositoryPlace
    at_ms: int = 0
    problem: str = ""
    turn: trio.Lock = field(default_factory=trio.Lock)


@dataclass(slots=True)
class Visits:
    """The last visit to each repository, by its name with the host."""

    mirrors: Mirrors
    looking: LookingAfter
    wall_ms: Callable[[], int]
    known: dict[str, Visit] = field(default_factory=dict[str, Visit])

    def forget(self, is_gone: Callable[[RepositoryPlace], bool]) -> None:
        """Drops repositories that are gone, or that somebody else looks after from now on."""
        for name, visit in tuple(self.known.items()):
            if is_gone(visit.place):
                del self.known[name]
                self.looking.leave(visit.place)

    async def pay(self, place: RepositoryPlace, token: Token | None, *, has_duty: bool = True) -> bool:
        """Visits a repository, after whoever is there already. False where it has to be repeated.

        Without the duty to look after it, this machine only starts what was pushed.
        """
        visit = self.known.setdefault(place.hosted_name, Visit(place))
        async with visit.turn:
            visit.place = place
            try:
                await self.looking.look(place, await self.mirrors.fetch(place, token), has_duty=has_duty)
                problem = ""
            except UserError as error:  # a broken repository stops no other
                problem = in_full(error)
            if problem and problem != visit.problem:
                log.warning("a repository cannot be looked after", repository=place.hosted_name, reason=problem)
            visit.problem, visit.at_ms = problem, self.wall_ms()
        return not problem
