"""Limits the requests to the forge that one person can cause. They share the rate limit of the member's polls."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

import structlog
import trio

from coterie.api.problems import RequestRejected
from coterie.features.people.actions import PersonActions
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run

ACTIONS_PER_S: Final = 0.05
ACTIONS_BURST: Final = 30
APPROVABLE_S: Final = 120.0
"""How long it is cached which jobs a person may approve. The approval itself always asks the forge."""
CACHED_MAX: Final = 1024

log = structlog.get_logger(__name__)


class ForgeUsage:
    """Counts the actions of people, and caches their approvable jobs."""

    def __init__(self) -> None:
        self._actions = RateLimiter(ACTIONS_PER_S, ACTIONS_BURST)
        self._approvable = BoundedCache[tuple[Person, str, frozenset[str]], tuple[float, Mapping[str, bool]]](
            CACHED_MAX
        )

    def admit_action(self, person: Person) -> None:
        """Count a write. Raise RequestRejected if it exceeds the rate."""
        if not self._actions.allow(person.id, trio.current_time()):
            raise RequestRejected(HTTPStatus.TOO_MANY_REQUESTS, "you have made too many changes", "wait a minute")

    async def list_decidable(
        self, people: PersonActions, replica: ReplicaQueries, person: Person, run: Run
    ) -> Mapping[str, bool]:
        """Return the result of `PersonActions.list_decidable`, or no jobs if the forge does not say."""
        if not (waiting := frozenset(spec.id for spec, _ in replica.runs.get_pending_approvals(run))):
            return {}
        expires_at, jobs = self._approvable.get(key := (person, run.id, waiting), (float("-inf"), dict[str, bool]()))
        if expires_at <= trio.current_time():
            try:
                jobs = await people.list_decidable(person, run.id)
            except UserError as error:
                log.warning("cannot look up an approver", login=person.login, reason=error.message, hint=error.hint)
                return {}
            self._approvable.put(key, (trio.current_time() + APPROVABLE_S, jobs))
        return jobs
