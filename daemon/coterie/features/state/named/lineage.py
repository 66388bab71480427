"""Follows a repository's named state from one default branch to the next.

The *origin* is the ref whose state was last used or removed while it was the default branch. A ref without a state
copies the default branch's, or else the origin's. It never looks further back, so a removal starts over.
"""

from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from coterie.features.state.named.record import parse_record_untrusted
from coterie.features.state.named.register import Register
from coterie_protocols.scheduling.named_state.addresses import Address

RECORDS_SEARCHED_MAX: Final = 1000


@dataclass(frozen=True, slots=True)
class Lineage:
    """`planned_branch` is the default branch according to a run. It is only a fallback, because a rerun's is old."""

    register: Register
    address: Address
    planned_branch: str = ""

    @property
    def default(self) -> Address:
        repository = self.register.node.coterie.repositories.get(self.address.repository_id)
        branch = repository.default_branch if repository else ""
        return replace(self.address, ref=f"refs/heads/{branch or self.planned_branch}")

    def find_origin(self) -> Address | None:
        relatives = [item for item in self.register.list_addresses() if replace(self.address, ref=item.ref) == item]
        return max(filter(self._read_default_ms, relatives), key=self._read_default_ms, default=None)

    def list_seeds(self) -> tuple[Address, ...]:
        """Return the states from which this one starts if it is new. The first that exists counts."""
        if not self.address.repository_id:
            return ()
        seeds = dict.fromkeys((self.default, self.find_origin()))
        return tuple(seed for seed in seeds if seed is not None and seed != self.address)

    def find_predecessor(self) -> Address | None:
        """If this is the state of a new default branch, return the former one's, unless that was removed."""
        if self.address != self.default:
            return None
        return next((seed for seed in self.list_seeds() if self.register.read(seed).record.current), None)

    def compute_default_ms(self) -> int:
        """Return `default_ms` for a change of this state. The default branch becomes the origin, whatever the time."""
        if self.address != self.default:
            return self._read_default_ms(self.address)
        origin = self.find_origin() or self.address
        return max(self.register.node.now().wall_ms, self._read_default_ms(origin) + 1)

    def _read_default_ms(self, address: Address) -> int:
        """A record of release 0.6.0 describes only its own turn, so the ones before it count too."""
        transitions = self.register.node.transitions
        for transition in islice(transitions.iterate_history(address.topic, address.subject), RECORDS_SEARCHED_MAX):
            if transitions.get_state(transition) != "confirmed":
                continue
            try:
                record = parse_record_untrusted(transition.cursors)
            except ValueError:
                continue  # the jobs and commands that read this state report it
            if record.default_ms is not None:
                return record.default_ms
            if record.was_default and record.current is not None:
                return transition.position
        return 0
