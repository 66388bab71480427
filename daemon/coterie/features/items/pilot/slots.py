"""Divides slots among the lanes of the pilots on this machine."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from fractions import Fraction
from math import ceil

import trio

from coterie.node.interface import Node
from coterie.system.changes import Watcher
from coterie_protocols.names import Cid, PeerId, RunId


@dataclass(eq=False, slots=True)
class Tenant:
    """A pilot in a pool. The quota of `account` limits it."""

    account: PeerId | None
    share: Fraction = Fraction(1)
    """The part of a slot that each of its lanes needs."""
    used: Fraction = Fraction(0)
    spent_s: float = 0.0
    """The slot time of its permits that have ended."""
    waiting: list["Permit"] = field(default_factory=list["Permit"])


@dataclass(eq=False, slots=True)
class Permit:
    """Among the waiting permits of a tenant, the one with the least `order` is granted first."""

    tenant: Tenant
    order: int
    is_granted: trio.Event = field(default_factory=trio.Event)
    share: Fraction = Fraction(0)
    """What it holds, which is 0 before it is granted and after it has been returned."""
    granted_at: float = 0.0


class SlotPool:
    """A free slot goes to the tenant that uses the least, and among equals to the one that has had the least time.

    Lists thus share even a single slot, although the items of one may take much longer.
    """

    def __init__(
        self,
        count_slots: Callable[[], int],
        count_allowed: Callable[[PeerId], int | None] = lambda _: None,
        on_return: Callable[[], None] = lambda: None,
    ) -> None:
        self.count_slots = count_slots
        self._count_allowed = count_allowed
        self._on_return = on_return
        self._tenants: list[Tenant] = []
        self.used = Fraction(0)

    @contextmanager
    def admit(self, account: PeerId | None) -> Generator[Tenant]:
        tenant = Tenant(account)
        self._tenants.append(tenant)
        try:
            yield tenant
        finally:
            self._tenants.remove(tenant)

    def renew(self, previous: Permit | None, tenant: Tenant, order: int) -> Permit:
        """Return a permit, and queue the next one in the same step, so that it competes for the slot that is freed."""
        if not tenant.used and not tenant.waiting:  # the time in which it needed nothing gives it no credit
            active = (other.spent_s for other in self._tenants if other.used or other.waiting)
            tenant.spent_s = max(tenant.spent_s, min(active, default=0.0))
        permit = Permit(tenant, order)
        tenant.waiting.append(permit)
        self.release(previous)
        return permit

    def try_acquire(self, tenant: Tenant) -> Permit | None:
        if not self._fits(tenant):
            return None
        permit = Permit(tenant, 0)
        self._grant(permit)
        return permit

    def release(self, permit: Permit | None) -> None:
        """Return a permit, or stop waiting for it. Repeating that has no effect."""
        if permit is not None and not permit.is_granted.is_set() and permit in permit.tenant.waiting:
            permit.tenant.waiting.remove(permit)
        if permit is not None and permit.share:
            permit.tenant.used -= permit.share
            permit.tenant.spent_s += permit.share * (trio.current_time() - permit.granted_at)
            self.used -= permit.share
            permit.share = Fraction(0)
            self._on_return()
        self.grant_waiting()

    def grant_waiting(self) -> None:
        """If the tenant whose turn it is does not fit, nobody overtakes it, or smaller shares could starve it."""
        while waiting := [tenant for tenant in self._tenants if tenant.waiting and self._is_within_quota(tenant)]:
            tenant = min(waiting, key=lambda tenant: (tenant.used, tenant.spent_s))
            if not self._fits(tenant):
                return
            permit = min(tenant.waiting, key=lambda permit: permit.order)
            tenant.waiting.remove(permit)
            self._grant(permit)

    def _fits(self, tenant: Tenant) -> bool:
        return self.used + tenant.share <= self.count_slots() and self._is_within_quota(tenant)

    def _is_within_quota(self, tenant: Tenant) -> bool:
        allowed = None if tenant.account is None else self._count_allowed(tenant.account)
        if allowed is None:
            return True
        return tenant.share + sum(other.used for other in self._tenants if other.account == tenant.account) <= allowed

    def _grant(self, permit: Permit) -> None:
        permit.share = permit.tenant.share
        permit.granted_at = trio.current_time()
        permit.tenant.used += permit.share
        self.used += permit.share
        permit.is_granted.set()


class LentSlots:
    """The pool of the slots that the core lends. It returns those that are recalled, once their items have ended."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._borrowers: set[Cid] = set()
        self._watcher = Watcher[RunId | None]()
        self.pool = SlotPool(lambda: node.local.loan.offered, node.local.count_member_slots, self._wake_if_recalled)

    @contextmanager
    def borrow(self, claim: Cid) -> Generator[SlotPool]:
        """Exchange the slot of a pilot's set-up for a part in the loan."""
        self._borrowers.add(claim)
        self._watcher.notify(())
        try:
            yield self.pool
        finally:
            self._borrowers.remove(claim)
            self._watcher.notify(())

    def _wake_if_recalled(self) -> None:
        loan = self._node.local.loan
        if loan.lent > loan.offered:
            self._watcher.notify(())

    async def run(self) -> None:
        reported = frozenset[Cid]()
        returned: tuple[int, int] | None = None
        with self._node.changes.watch() as self._watcher:
            while True:
                self._watcher.pending.clear()
                self.pool.grant_waiting()
                loan = self._node.local.loan
                used = ceil(self.pool.used)
                can_return = loan.lent > max(loan.offered, used) and returned != (loan.serial, used)
                if can_return or reported != self._borrowers:
                    reported = frozenset(self._borrowers)
                    returned = loan.serial, used
                    await self._node.report_loan(loan.serial, used, reported)
                await self._watcher.wait()
