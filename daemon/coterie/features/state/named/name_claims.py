"""Gives the name of a command's state or schedule to its project, or refuses it."""

from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Literal

from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.keeper import ask_voters, read_settled
from coterie.features.state.named.owners import NameTaken, Owner, locate_owner, parse_owner_untrusted
from coterie.features.state.named.record import Revision
from coterie.features.state.named.survey import Unavailable
from coterie.formats.projects import Project
from coterie_protocols.errors import TryLater
from coterie_protocols.scheduling.named_state.addresses import PRIVATE_PREFIX, Address

UNUSED_MS_MAX: Final = 600_000
"""How long a claim lasts without a state, a schedule or a run. Its command is still uploading, or has failed."""
ROUNDS_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class NameClaimRequest:
    """The name of a state, or with `schedule` that of a schedule. `take_over` takes it from another project."""

    name: str
    project: Project
    take_over: bool = False
    schedule: bool = False


@dataclass(frozen=True, slots=True)
class NameClaimView:
    """The ID that the project's runs must have in their metadata, and the project that has lost the name, if any."""

    project_id: str
    taken_from: str = ""
    schema: Literal["coterie.name-claim/1"] = "coterie.name-claim/1"


class NameClaims:
    def __init__(self, client: NamedClient) -> None:
        self._client = client
        self._register = client.register
        self._node = client.node

    async def claim(self, state: Address, request: NameClaimRequest) -> NameClaimView:
        """Raise NameTaken, or TryLater without a quorum.

        The owner of a state in use needs no decision, because its job checks again once it has the writer's turn.
        Nothing checks a registration later, so the voters confirm each claim for a schedule.
        """
        known = parse_owner_untrusted(self._register.read(locate_owner(state)))
        if known and known.id and known.project.is_same(request.project) and not request.schedule:
            is_current = known.project.complete(request.project) == known.project and self._is_in_use(state)
            if is_current or self._register.find_obstacle():
                return NameClaimView(known.id)
        try:
            for _ in range(ROUNDS_MAX):  # each further round follows the decision of another claim
                if view := await self._propose(state, request):
                    return view
        except Unavailable as error:
            problem = f"cannot check which project has the name {state.name}: {error.message}"
            raise TryLater(problem, "start the voters, and try again; see: coterie voters") from None
        raise TryLater(f"other commands keep claiming the name {state.name}", "try again")

    async def _propose(self, state: Address, request: NameClaimRequest) -> NameClaimView | None:
        base = await read_settled(self._client, locate_owner(state))
        rival = self._find_rival(state, base, request.project)
        if rival is None and request.schedule:
            rival = self._find_private_rival(state, request.project)
        taken_from = rival.describe(self._register) if rival else ""
        if rival is not None and not request.take_over:
            raise NameTaken(state.name, taken_from)
        owner = parse_owner_untrusted(base)
        if owner is not None and owner.id and owner.project.is_same(request.project):
            owner = replace(owner, project=owner.project.complete(request.project))
        else:
            owner = Owner(request.project.id, request.project, self._node.me)
        if await ask_voters(self._client, partial(self._register.replace, base, owner)):
            return NameClaimView(owner.id, taken_from)
        return None

    def _find_rival(self, state: Address, claim: Revision, project: Project) -> Owner | None:
        """Return the other project that has the name. It is free again once its state and its schedule are removed."""
        owner = parse_owner_untrusted(claim)
        if owner is None or owner.project.is_same(project):
            return None
        used_ms = max(self._register.read(state).position, self._node.coterie.get_last_registered_ms(state.name))
        is_fresh = used_ms < claim.position > self._node.now().wall_ms - UNUSED_MS_MAX
        return owner if is_fresh or self._is_in_use(state) else None

    def _find_private_rival(self, state: Address, project: Project) -> Owner | None:
        """A member that may only submit has private states, but all members share the names of schedules."""
        registration = self._node.coterie.registrations.get(state.name)
        if registration is None:
            return None
        private = replace(state, topic=PRIVATE_PREFIX + registration.header.author)
        return self._find_rival(private, self._register.read(locate_owner(private)), project)

    def _is_in_use(self, state: Address) -> bool:
        record = self._register.read(state).record
        if record.current or record.witnesses or state.name in self._node.coterie.registrations:
            return True
        return any(spec.state == state.name for run in self._node.runs.unfinished for spec in run.specs.values())
