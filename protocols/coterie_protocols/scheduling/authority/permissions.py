"""Decides which members may cancel the runs and replace the workflows of other members.

The rules of the first release allow every member with the `submit` role to do so. Those rules still apply to events
written before the rules were upgraded.
"""

from collections.abc import Collection

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Cancel, Submit
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.authority.vouching import get_vouched_person
from coterie_protocols.scheduling.concurrency.automatic_cancels import AutomaticCancels
from coterie_protocols.scheduling.triggers.registrations import RegistrationIndex


def may_change(peer: PeerId, owners: Collection[PeerId], authority: Authority) -> bool:
    """Return whether a peer may now cancel or replace something that belongs to `owners`."""
    return peer in owners or authority.rules_from is None or authority.has_role(peer, "admin")


class RunPermissions:
    """The permissions on runs, evaluated against the authority passed to each call."""

    def __init__(self, clock: Clock, registrations: RegistrationIndex) -> None:
        self.automatic_cancels = AutomaticCancels(clock)
        self._registrations = registrations

    def get_owners(self, header: Header, op: Submit, authority: Authority) -> tuple[PeerId, ...]:
        """Return the submitter of a run and, if different, the member that had registered its workflow at that time."""
        registrar = self.get_registrar(header, op, authority)
        return (header.author,) if registrar in (None, header.author) else (header.author, registrar)

    def get_registrar(self, header: Header, op: Submit, authority: Authority) -> PeerId | None:
        """Any submitter can register the name of a repository's workflow, so that gives no right to a poller's runs."""
        if op.trigger_key is None or op.forge_order is not None:
            return None
        return self._registrations.get_registrar(op.trigger_key.workflow, header.lamport, authority)

    def may_cancel(
        self, header: Header, op: Cancel, run: tuple[Header, Submit], authority: Authority, *, is_ungrouped: bool
    ) -> bool:
        """Return whether a cancel is effective, assuming that its author has the required role."""
        return (
            not authority.uses_current_rules(header)
            or authority.had_role(header, "admin")
            or get_vouched_person(header, op, authority) is not None
            or header.author in self.get_owners(*run, authority)
            or self.automatic_cancels.is_justified(header, op, run, is_ungrouped=is_ungrouped)
        )
