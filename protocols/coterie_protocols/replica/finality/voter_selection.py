"""Selects the members that should vote, and replaces voters that can no longer form a quorum."""

from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from coterie_protocols.clock.decisions import VOTERS_MAX, SetVoters, VoterChange
from coterie_protocols.consensus.sequence import Epoch
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.names import MS_MAX
from coterie_protocols.replica.finality.promises import Promises
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.stimuli import Instant, VotersChosen
from coterie_protocols.sync.messages import VOTING_VERSION

DEFAULT_VOTERS_MAX: Final = 5
AUTOMATIC_SERVERS_MIN: Final = 3
"""The number of servers that become the voters unless an admin has named others. Fewer do not survive any failure."""
REPLACEMENT_DELAY_S: Final = 3.0
"""How long an admin waits for other events before it replaces voters that were removed."""
FORCED_GAP_MIN: Final = 1_000_000
"""The number of positions that a forced change skips, because the lost voters may have decided more than is known."""
DECISIONS_MAX: Final = 2**32
"""More than any voters decide between two forced changes. Greater positions are forged, and are not skipped."""


@dataclass(slots=True)
class VoterSelection:
    """Compares the current voters with the desired ones."""

    scheduler: Scheduler
    promises: Promises
    boot_ms: int = 0
    replace_at: float = float("inf")

    @property
    def nonce(self) -> str:
        """A value that this peer cannot have used before it last lost its votes."""
        return f"{self.scheduler.me}/{self.boot_ms}/{self.promises.loss_count}"

    def select(self, named: tuple[PeerId, ...] | None = None) -> tuple[PeerId, ...]:
        """Return the members that should vote: those that an admin named, or else the most senior ones."""
        state = self.scheduler.state
        named = state.sequence.get_named_voters(state.authority) if named is None else named
        by_seniority = filter(self._is_eligible, state.authority.ranking)
        return tuple(filter(self._is_eligible, named)) or tuple(islice(by_seniority, DEFAULT_VOTERS_MAX))

    def _is_eligible(self, peer: PeerId) -> bool:
        authority = self.scheduler.state.authority
        return authority.has_role(peer, "work") and not authority.is_temporary(peer) and self._can_vote(peer)

    def _can_vote(self, peer: PeerId) -> bool:
        return self.scheduler.versions.get_version(peer) >= VOTING_VERSION

    def list_servers(self) -> tuple[PeerId, ...]:
        """Return the servers that should vote if the servers do. Named voters keep their order."""
        state = self.scheduler.state
        peers = dict.fromkeys((*state.sequence.get_named_voters(state.authority), *state.authority.ranking))
        return tuple(peer for peer in peers if state.authority.has_role(peer, "server"))[:VOTERS_MAX]

    def follows_servers(self) -> bool:
        """Return whether the voters change with the servers."""
        state, requested = self.scheduler.state, self._get_requested_choice()
        if requested is not None and requested.named:
            return requested.follows_servers
        has_followed = bool(state.sequence.get_named_voters(state.authority))
        return has_followed or len(self.list_servers()) >= AUTOMATIC_SERVERS_MIN

    def _get_requested_choice(self) -> SetVoters | None:
        state = self.scheduler.state
        return next((op for op in state.sequence.list_choices(state.authority) if not op.is_automatic), None)

    def build_automatic_choice(self) -> list[SetVoters]:
        """Name the servers, or restore an admin's choice that an automatic one has overtaken without knowing of it.

        The result depends only on the clock, so admins cannot undo each other's choices forever.
        """
        state, requested = self.scheduler.state, self._get_requested_choice()
        named = state.sequence.get_named_voters(state.authority)
        if self.follows_servers():
            wanted = self.list_servers()
        elif requested and requested.named and not state.sequence.list_choices(state.authority)[0].forced_position:
            wanted = requested.voters
        elif not named and state.authority.temporary and self.scheduler.versions.is_on_hold:
            # An outdated member has joined since, and its default voters would include the temporary members.
            return [SetVoters(voters, True)] if (voters := self.select()) else []
        else:
            return []
        return [] if wanted == named else [SetVoters(wanted or named, bool(wanted), is_automatic=True)]

    def build_change(self, current: Epoch) -> VoterChange | None:
        """Return the change that the current voters should decide, if any."""
        if self.promises.has_forgotten:
            return VoterChange(current.voters, self.nonce)
        desired = self.select()
        is_due = desired and desired != current.voters and self.scheduler.quorum.has_quorum(desired)
        return VoterChange(desired) if is_due else None

    def build_replacement(self, now: Instant, *, may_write: bool) -> list[SetVoters]:
        """Force a change if so many voters were removed that the rest can never form a quorum."""
        state, quorum = self.scheduler.state, self.scheduler.quorum
        authority = state.authority
        desired = () if state.sequence.get_epochs(authority)[-1].is_viable(authority) else self.select()
        admins = (peer for peer in authority.ranking if authority.has_role(peer, "admin") and quorum.is_reachable(peer))
        if not (may_write and desired and quorum.has_quorum(desired) and next(admins, None) == quorum.me):
            self.replace_at = float("inf")
            return []
        self.replace_at = min(self.replace_at, now.monotonic + REPLACEMENT_DELAY_S)
        if now.monotonic < self.replace_at:
            return []
        self.replace_at = float("inf")
        forced = self._force(desired, bool(state.sequence.get_named_voters(authority)), now)
        return [replace(forced, is_automatic=True)]

    def build_choice(self, request: VotersChosen, now: Instant) -> SetVoters:
        """Return the op for an admin's request. Raise UserError if the request cannot be granted."""
        self._check(request)
        voters = self.select(request.voters)
        if not voters:
            raise UserError(
                "no machine can vote: none has the work role and runs this release", "see: coterie peer list"
            )
        follows_servers = bool(request.voters) and set(request.voters) == set(self.list_servers())
        if not request.force:
            return SetVoters(voters, bool(request.voters), follows_servers=follows_servers)
        if not self.scheduler.quorum.has_quorum(voters):
            names = ", ".join(self.scheduler.get_name(peer) for peer in voters)
            raise TryLater(f"too few of {names} are online to form a quorum", "name only machines that are online")
        return replace(self._force(voters, bool(request.voters), now), follows_servers=follows_servers)

    def _check(self, request: VotersChosen) -> None:
        authority, quorum = self.scheduler.state.authority, self.scheduler.quorum
        if not authority.has_role(quorum.me, "admin"):
            raise NotAllowed(
                "only an admin may choose the voters", f"run the command on an admin's machine; {LOST_ADMIN_HINT}"
            )
        if len(request.voters) > VOTERS_MAX or len(set(request.voters)) < len(request.voters):
            raise UserError(f"expected at most {VOTERS_MAX} different voters", "three or five voters are typical")
        for peer in request.voters:
            name = self.scheduler.get_name(peer)
            if not authority.has_role(peer, "work"):
                raise UserError(f"{name} cannot vote because it does not have the work role", "see: coterie peer list")
            if authority.is_temporary(peer):
                raise UserError(f"{name} cannot vote because it is temporary", "name machines that stay")
            if not self._can_vote(peer):
                raise UserError(f"{name} cannot vote because it runs an older release", f"upgrade Coterie on {name}")

    def _force(self, voters: tuple[PeerId, ...], named: bool, now: Instant) -> SetVoters:
        # The time keeps the positions of concurrent forced changes apart, and usually in order.
        sequence, authority = self.scheduler.state.sequence, self.scheduler.state.authority
        forced = max((epoch.position for epoch in sequence.get_epochs(authority) if epoch.forced_by), default=0)
        next_position = min(sequence.get_next_position(authority), forced + DECISIONS_MAX)
        position = min(MS_MAX, max(next_position + FORCED_GAP_MIN, 1000 * now.wall_ms))
        if self.promises.has_forgotten:
            self.promises.reliable_from = position
        return SetVoters(voters, named, position)
