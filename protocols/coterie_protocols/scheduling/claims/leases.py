"""Tracks the leases of other members' claims, as observed by this peer."""

from collections.abc import ItemsView, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.scheduling.tasks.task import ClaimRecord

OBSERVER_LEASE_FACTOR: Final = 1.25
"""How many lease periods an observer waits. If clocks drift by less than 10%, the holder's own lease expires first."""


@dataclass(slots=True)
class Lease:
    """Another peer's claim and the local expiry time of its lease. At-most-once tasks are never taken over."""

    claim: ClaimRecord
    expires_at: float
    expired: bool = False
    has_begun: bool = False


class Leases(Mapping[TaskKey, Lease]):
    """The lease of each task that another peer holds. Times are monotonic seconds."""

    def __init__(self, lease_s: float) -> None:
        self._timeout_s = OBSERVER_LEASE_FACTOR * lease_s
        self._leases: dict[TaskKey, Lease] = {}
        self._by_claim: dict[Cid, TaskKey] = {}

    def __getitem__(self, key: TaskKey) -> Lease:
        return self._leases[key]

    def __iter__(self) -> Iterator[TaskKey]:
        return iter(self._leases)

    def __len__(self) -> int:
        return len(self._leases)

    def items(self) -> ItemsView[TaskKey, Lease]:
        return self._leases.items()

    def has_claim(self, claim: Cid) -> bool:
        """Return whether a claim has a lease that has not expired."""
        return claim in self._by_claim and not self._leases[self._by_claim[claim]].expired

    def start(self, key: TaskKey, claim: ClaimRecord, now: float) -> None:
        """Start the lease of a new claim."""
        self.drop(key)
        self._leases[key] = Lease(claim, now + self._timeout_s)
        self._by_claim[claim.cid] = key

    def drop(self, key: TaskKey) -> None:
        """Drop the lease of a task whose claim has ended or was superseded."""
        lease = self._leases.pop(key, None)
        if lease is not None:
            self._by_claim.pop(lease.claim.cid, None)

    def renew(self, claims: Iterable[Cid], holder: PeerId, now: float) -> list[TaskKey]:
        """Renew the leases of the claims that a holder announced. Return the tasks whose leases had already expired."""
        revived: list[TaskKey] = []
        for cid in claims:
            key = self._by_claim.get(cid)
            if key is None or self._leases[key].claim.author != holder:
                continue
            lease = self._leases[key]
            lease.expires_at = now + self._timeout_s
            if lease.expired:
                lease.expired = False
                revived.append(key)
        return revived

    def mark_begun(self, claims: Iterable[Cid], holder: PeerId) -> list[TaskKey]:
        """Record that the `if` of a holder's jobs holds. Return the tasks for which that is news."""
        keys = (self._by_claim[cid] for cid in claims if cid in self._by_claim)
        new = [key for key in keys if self._leases[key].claim.author == holder and not self._leases[key].has_begun]
        for key in new:
            self._leases[key].has_begun = True
        return new

    def expire(self, now: float) -> list[tuple[TaskKey, ClaimRecord]]:
        """Mark and return the claims whose leases have expired since the last call."""
        expired = [(key, lease) for key, lease in self._leases.items() if not lease.expired and lease.expires_at <= now]
        for _, lease in expired:
            lease.expired = True
        return [(key, lease.claim) for key, lease in expired]

    def get_active(self) -> list[Lease]:
        """Return the leases that have not expired."""
        return [lease for lease in self._leases.values() if not lease.expired]
