"""Finds the members that the policy names as submitters.

Any member may call itself as another does. So a name is looked up once, where a single member has it, and then means
that peer for good.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, cast

import structlog

from coterie.peer.peer import Peer
from coterie.ports.events import Store
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import Policy
from coterie_protocols.replica.replica import Replica
from coterie_protocols.stimuli import PolicyChanged

NOTE: Final = "policy-submitters"
HINT: Final = "write the peer id instead, from `coterie peer list --json`"

log = structlog.get_logger(__name__)


class NamedSubmitters:
    """`policy` is as the settings have it, and `own_name` what this machine calls itself."""

    def __init__(self, policy: Policy, store: Store, own_name: str) -> None:
        self._policy = policy
        self._store = store
        self._own_name = own_name
        noted = cast("dict[str, PeerId]", json.loads(store.noted(NOTE) or "{}"))
        self._found = {name: peer for name, peer in noted.items() if name in (policy.submitters or ())}
        self._told: dict[str, int] = {}

    @property
    def policy(self) -> Policy:
        """The policy with peer ids alone, as far as they are known."""
        if self._policy.submitters is None:
            return self._policy
        return replace(self._policy, submitters=tuple(self._found.get(name, name) for name in self._policy.submitters))

    async def find(self, peer: Peer) -> None:
        """Looks for those that are not known yet until all are."""
        with peer.changes.watch() as changes:
            while self._missing(peer.replica):
                if self._look(peer.replica):
                    await peer.deliver(PolicyChanged(self.policy))
                else:
                    await anext(changes)

    def _missing(self, replica: Replica) -> Sequence[str]:
        known = self._found.keys() | replica.members.keys()
        return [name for name in self._policy.submitters or () if name not in known]

    def _look(self, replica: Replica) -> bool:
        """Takes the names that a single member has now; False if there is none."""
        names = {peer: self._name_of(replica, peer) for peer in replica.members}
        new: dict[str, PeerId] = {}
        for wanted in self._missing(replica):
            called = [peer for peer, name in names.items() if name in (wanted, None)]
            if len(called) == 1 and names[called[0]] is not None:
                new[wanted] = called[0]
                log.info("submitter found", name=wanted, peer=called[0])
            else:
                self._warn(wanted, sum(names[peer] == wanted for peer in called))
        if new:
            self._found |= new
            self._store.note(NOTE, json.dumps(self._found))
        return bool(new)

    def _warn(self, name: str, count: int) -> None:
        if self._told.get(name) != count:
            self._told[name] = count
            reason = f"{count} members may have that name" if count else "no member is known by that name"
            log.warning("nobody is served as the submitter that `policy` names", name=name, reason=reason, hint=HINT)

    def _name_of(self, replica: Replica, peer: PeerId) -> str | None:
        """What a member is called. None for a founder that has not told its name yet."""
        if peer == replica.me:
            return self._own_name
        return replica.members.name_of(peer) if replica.members.has_name(peer) else None
