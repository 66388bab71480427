"""Who makes a request, and which runs that viewer may see."""

from dataclasses import dataclass, field
from typing import Final

import structlog
import trio

from coterie.features.people.actions import Estimate, PersonActions
from coterie.forge.permissions import Permission
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run

PERMISSION_S: Final = 120.0
"""How long a permission is cached."""
RETRY_S: Final = 15.0
"""How often a person's missing and expired permissions are looked up."""
LOOKUP_S_MAX: Final = 20.0
"""How long the forge may take to answer for one repository."""
ROUND_S_MAX: Final = 45.0
"""The same for all of them. With PERMISSION_S and RETRY_S, this ends a lost permission within three minutes."""
PEOPLE_MAX: Final = 1024

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Viewer:
    """The holder of a link to the run `linked_run`, or a `person` with the IDs of their repositories."""

    linked_run: str = ""
    person: Person | None = None
    readable: frozenset[str] = frozenset()
    writable: frozenset[str] = frozenset()
    is_incomplete: bool = False

    def can_see(self, run: Run) -> bool:
        """People see no run that a member submitted from its clone, because its files may never have been pushed.

        Repositories are compared by ID, because a name can pass to another repository.
        """
        if self.person is None or run.origin is None:
            return run.id == self.linked_run
        return run.origin.claims_fetched and run.origin.repository_id in self.readable


@dataclass(slots=True)
class _Entry:
    viewer: Viewer = field(default_factory=Viewer)
    built_at: float = float("-inf")
    answers: dict[str, tuple[Permission, float]] = field(default_factory=dict[str, tuple[Permission, float]])
    """The permission for each repository, and when it expires."""
    lock: trio.Lock = field(default_factory=trio.Lock)


class PermissionCache:
    """Asks the forge what people may access. A repository for which it gives no answer is not accessible."""

    def __init__(self, replica: ReplicaQueries, people: PersonActions) -> None:
        self._replica = replica
        self._people = people
        self._entries = BoundedCache[Person, _Entry](PEOPLE_MAX)

    async def fetch_viewer(self, person: Person) -> Viewer:
        entry = self._entries.get(person) or self._entries.put(person, _Entry())
        async with entry.lock:
            if trio.current_time() >= entry.built_at + RETRY_S:
                entry.viewer = await self._look_up(person, entry)
                entry.built_at = trio.current_time()
            return entry.viewer

    async def _look_up(self, person: Person, entry: _Entry) -> Viewer:
        names, now = {item.id: item.name for item in self._replica.coterie.repositories}, trio.current_time()
        entry.answers = answers = {id_: item for id_, item in entry.answers.items() if id_ in names and now < item[1]}
        with trio.move_on_after(LOOKUP_S_MAX) as scope:
            missing, estimates, confirmed = names.keys() - answers.keys(), dict[str, Estimate](), set[Estimate]()
            with trio.move_on_after(LOOKUP_S_MAX / 2):
                estimates = await self._people.estimate_permissions(person, missing)
            for id_ in sorted(missing, key=lambda id_: (id_ not in estimates, id_)):
                if (estimate := estimates.get(id_)) and estimate in confirmed:
                    answers[id_] = estimate.permission, now + PERMISSION_S
                    continue
                try:
                    answers[id_] = await self._people.fetch_permission(person, id_), now + PERMISSION_S
                except UserError as error:
                    log.warning("cannot look up a permission", name=names[id_], reason=error.message, hint=error.hint)
                    continue
                scope.deadline = min(trio.current_time() + LOOKUP_S_MAX, now + ROUND_S_MAX)
                if estimate and estimate.permission == answers[id_][0]:
                    confirmed.add(estimate)
        if scope.cancelled_caught:
            log.warning("the forge is slow to tell permissions", login=person.login, missing=len(names) - len(answers))
        return Viewer(
            person=person,
            readable=frozenset(id_ for id_, (permission, _) in answers.items() if permission != "none"),
            writable=frozenset(id_ for id_, (permission, _) in answers.items() if permission == "write"),
            is_incomplete=len(answers) < len(names),
        )
