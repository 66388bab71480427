"""Brings this member's clock up to date with a quorum of the voters.

After `ReadBarrier.wait`, the clock has every event that a quorum had stored when the call began, because any two
quorums share a voter. A member that is cut off, was paused or was restored therefore cannot act on older state.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio
from pydantic import BaseModel

from coterie.features.relay.handshake import receive_message, send_message
from coterie.node.interface import Node
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.consensus.paxos import has_enough_votes
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.names import Cid

HEADS_SERVICE: Final = "heads"
QUORUM_WAIT_S_MAX: Final = 10.0
_RETRY_S: Final = 0.5


class VoterHeads(BaseModel):
    """The heads of a voter's clock. A voter that `is_restored` may have lost events, and one that `abstains` has."""

    heads: tuple[Cid, ...]
    is_restored: bool
    abstains: bool


@dataclass(frozen=True, slots=True)
class ReadBarrier:
    """Both sides of the exchange. Every member answers, because any member can become a voter."""

    node: Node
    streams: MemberStreams

    async def handle_stream(self, member: PeerId, stream: trio.abc.Stream) -> None:
        await send_message(stream, self._describe())

    async def wait(self) -> None:
        """Catch up with a quorum. Raise TryLater if none responds in time."""
        node = self.node
        restored_by_voter: dict[PeerId, bool] = {}
        voters = node.finality.voters
        with trio.move_on_after(QUORUM_WAIT_S_MAX):
            while True:
                has_quorum = await self._ask_all(voters, restored_by_voter)
                if voters != node.finality.voters:
                    voters, restored_by_voter = node.finality.voters, {}
                elif has_quorum:
                    return
                else:  # a voter may be reconnecting, or a removed one is about to be replaced
                    await trio.sleep(_RETRY_S)
        # Without a quorum, the reachable voters abstain too.
        silent = node.finality.missing_voters or [voter for voter in voters if voter not in restored_by_voter]
        missing = ", ".join(map(node.members.get_name, silent))
        raise TryLater(f"it cannot reach a quorum of the voters; missing: {missing}", "see: coterie voters list")

    async def _ask_all(self, voters: tuple[PeerId, ...], restored_by_voter: dict[PeerId, bool]) -> bool:
        async def ask(voter: PeerId) -> None:
            with suppress(Unreachable, trio.BrokenResourceError):  # the error names the voters that did not respond
                reply = await self._request(voter)
                if not reply.abstains:
                    await self.node.wait_for_events(reply.heads)
                    restored_by_voter[voter] = reply.is_restored
                    if has_enough_votes(voters, restored_by_voter):
                        nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for voter in voters:
                nursery.start_soon(ask, voter)
        return nursery.cancel_scope.cancel_called

    async def _request(self, voter: PeerId) -> VoterHeads:
        if voter == self.node.me:
            return self._describe()
        async with self.streams.connect(voter, HEADS_SERVICE) as stream:
            return await receive_message(stream, VoterHeads)

    def _describe(self) -> VoterHeads:
        node = self.node
        is_restored, abstains = node.finality.is_restored(node.me), bool(node.finality.missing_voters)
        return VoterHeads(heads=node.log.heads, is_restored=is_restored, abstains=abstains)
