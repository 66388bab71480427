"""Decides which lane runs which item, and which try is an item's result.

A *lane* is a place for one running try on a pilot. It requests a lease, reports on it, and requests the next.

Invariants, which `check_invariants` verifies:

- Each item is in exactly one place: the backlog, a lease, the group of a lane, or it is finished or abandoned.
- A try counts only if the ledger has its lease. Once a pilot has left, its items are leased again, and any late report
  is ignored. Each item is therefore accepted at most once.
- With `plan.is_at_most_once`, an item whose try may have started, but has no verdict, is *abandoned* instead.
- A lease is granted only while fewer than `plan.jobs` exist, and with a rate, it has a single try.
- With `hosts`, no try is granted while its host is cooling.
- Once it `is_halting`, only the groups that have begun get further leases.
"""

import heapq
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from math import ceil, inf
from types import MappingProxyType
from typing import Final

from coterie.features.items.ledger.backlog import Backlog, Work
from coterie.features.items.ledger.group import Group
from coterie.features.items.ledger.hosts import LATENESS_S_MAX, Hosts
from coterie.features.items.ledger.leases import Accepted, Lease, Retry, Step, Try, Verdict
from coterie.features.items.ledger.machines import Failure, Machines
from coterie.features.items.ledger.pilot_state import LEASE_ITEMS_MAX, HeldLease, PilotState
from coterie.formats.retry_delays import compute_retry_delay
from coterie.lists.host_names import find_host
from coterie.lists.plan import InputKey, Plan

LANES_PER_SLOT_MAX: Final = 128
WAITING_LANES_PER_SLOT: Final = 8
"""The default with a host rate, whose items mostly wait for servers."""
PAUSE_S_MAX: Final = 3600.0
ERRORS_KEPT_MAX: Final = 10
_NO_RETRIES: Final = MappingProxyType[int, Retry]({})
_NO_INPUTS: Final = MappingProxyType[int, InputKey]({})
_FORGOTTEN: Final = Failure("", -1)
"""A failure that only an earlier dispatcher has seen."""


class Ledger:
    """Pilots are identified by their claims. `is_finished` has a 1 for each item that already has its result.

    With a host rate, `hosts` must have all items. `budget` is how many of the others may still start. `inputs` has
    the input of the items from each position on. One item at a time runs in the order of the list, wherever those are.
    """

    def __init__(
        self,
        plan: Plan,
        is_finished: bytes,
        failed_count: int = 0,
        starts_at: float = -inf,
        hosts: Hosts | None = None,
        budget: float = inf,
        inputs: Mapping[int, InputKey] = _NO_INPUTS,
    ) -> None:
        self._plan = plan
        self._hosts = hosts
        self._pauses: dict[str, float] = {}
        """When each ends, by host. Without a host rate, the only one is that of the list."""
        self._group_size = plan.batch_size if plan.is_grouped else 1
        self._is_finished = bytearray(is_finished)
        self._unfinished_count = is_finished.count(0)
        is_fresh = bytearray(len(is_finished))
        is_fresh[:: self._group_size] = is_finished[:: self._group_size].translate(b"\1\0" + bytes(254))
        self._backlog = Backlog(is_fresh, _NO_INPUTS if plan.jobs == 1 or hosts is not None else inputs, hosts, budget)
        self._pilots: dict[str, PilotState] = {}
        self._expected: Mapping[str, int] = {}
        self._lease_count = 0
        self._next_start_at = starts_at
        self._last_start: HeldLease | None = None
        self._isolating: str | None = None
        """The pilot that gets no other items, so that it becomes idle for the suspects."""
        self._killers: set[int] = set()
        """The items of unfinished groups that have used up their tries by killing a pilot."""
        self._abandoned: dict[int, Work] = {}
        self.machines = Machines()
        self.failed_count = failed_count
        self.is_halting = False

    @property
    def total(self) -> int:
        return len(self._is_finished)

    @property
    def has_spent_budget(self) -> bool:
        """Whether all items that could start have their results, and others remain."""
        return self._backlog.budget <= 0 < self._unfinished_count == self._backlog.fresh_count

    @property
    def has_halted(self) -> bool:
        """Whether the items that were running when it began to halt have ended."""
        return self.is_halting and not any(pilot.held or pilot.groups for pilot in self._pilots.values())

    @property
    def is_complete(self) -> bool:
        """Whether no item is left to run."""
        return self._unfinished_count == len(self._abandoned)

    @property
    def has_too_many_failures(self) -> bool:
        """Once items add others, a percentage is certain to be exceeded only if it is so for the most that may run."""
        is_growing = self._plan.pending or self.total > self._plan.total
        allowed = self._plan.count_allowed_failures(self._plan.items_max if is_growing else self.total)
        return allowed is not None and self.failed_count > allowed

    @property
    def lanes_per_slot(self) -> int:
        """How many tries must share each slot to reach `plan.jobs`. The first pilot must not take all of them."""
        if self._hosts is not None and not self._plan.jobs and not self._plan.reservations:
            return WAITING_LANES_PER_SLOT
        ready = [pilot for pilot in self._pilots.values() if pilot.is_ready and pilot.has_had_slots]
        machines = {pilot.machine for pilot in ready}
        coming = sum(slots for machine, slots in self._expected.items() if machine not in machines)
        slots = max(1, self._plan.reservations, coming + sum(pilot.slots for pilot in ready))
        return min(LANES_PER_SLOT_MAX, max(1, ceil(self._plan.jobs / slots)))

    def extend(self, items: Sequence[str]) -> None:
        """Add new items at the end of the list."""
        if self._hosts is not None:
            for item in items:
                self._hosts.append(find_host(item), is_fresh=True)
        self._is_finished += bytes(len(items))
        self._unfinished_count += len(items)
        self._backlog.extend(len(items))

    def is_short_of(self, items: Iterable[str]) -> bool:
        """Return whether a lane or a host may be idle until these items are added."""
        if self._hosts is not None:
            return not all(self._hosts.has_fresh(find_host(item)) for item in items)
        return any(items) and len(self._backlog) <= self._lease_count

    def pause(self, host: str, seconds: float, now: float) -> None:
        until = self._pauses[host] = max(self._pauses.get(host, now), now + min(seconds, PAUSE_S_MAX))
        if self._hosts is not None:
            self._hosts.pause(host, until)
        else:
            self._next_start_at = max(self._next_start_at, until)
            self._last_start = None

    def list_pauses(self, now: float) -> dict[str, float]:
        """Return the seconds that remain of each, because a successor has another clock."""
        self._pauses = {host: until for host, until in self._pauses.items() if until > now}
        return {host: until - now for host, until in self._pauses.items()}

    # -- pilots -------------------------------------------------------------------------------------------------------

    def expect(self, slots: Mapping[str, int]) -> None:
        """Record the machines that have a pilot or are about to, with the slots that they will offer."""
        self._expected = slots

    def join(self, claim: str, machine: str, leases: Iterable[Lease], now: float) -> None:
        """Add a pilot with the leases that it still has, from this dispatcher or an earlier one.

        Groups start again. A lease whose items are no longer its own still counts toward `plan.jobs` until it ends.
        """
        self.leave(claim)
        pilot = self._pilots[claim] = PilotState(machine)
        for lease in leases:
            if lease.step is Step.CLOSE_GROUP or lease.request in pilot.held:
                continue
            kept = () if self._plan.is_grouped else filter(None, map(self._withdraw, lease.tries))
            self._hold(pilot, replace(lease, step=Step.SEPARATE), kept, now)

    def hold(self, machine: str, inputs: Iterable[InputKey]) -> None:
        """Record the inputs that a machine has."""
        self._backlog.placement.hold(machine, inputs)

    def reserve_input(self, claim: str) -> InputKey | None:
        """Return an input that a pilot should fetch while its items run, so that each lane has its next one.

        The last ones are not reserved, because another lane could become free first, and would fetch them again.
        """
        pilot = self._pilots[claim]
        return self._backlog.placement.reserve(pilot.machine, len(pilot.held), self._lease_count)

    def _withdraw(self, attempt: Try) -> Work | None:
        if not 0 <= attempt.position < self.total or not 1 <= attempt.number <= self._plan.retries + 1:
            return None
        work = self._abandoned.pop(attempt.position, None) or self._backlog.withdraw(attempt.position, attempt.number)
        if work is not None:
            work.failures += (_FORGOTTEN,) * (attempt.number - 1 - len(work.failures))
        return work

    def leave(self, claim: str) -> None:
        pilot = self._pilots.pop(claim, None)
        if pilot is None:
            return
        self._lease_count -= len(pilot.held)
        for work in pilot.iter_work():
            self._lose(work)

    def _lose(self, work: Work) -> None:
        """Take back an item whose try may have started."""
        if self._plan.is_at_most_once:
            self._abandoned[work.position] = work
        else:
            self._backlog.put(work, -inf)

    def disconnect(self, claim: str) -> None:
        """Give a pilot nothing new. It keeps its leases until it joins again or leaves."""
        pilot = self._pilots[claim]
        pilot.requests.clear()
        pilot.slots = 0
        pilot.is_ready = True

    def offer(self, claim: str, slots: int, *, is_ready: bool) -> None:
        pilot = self._pilots[claim]
        pilot.slots = slots
        pilot.is_ready = is_ready
        pilot.has_had_slots |= slots > 0

    def request(self, claim: str, lane: int, request: int) -> None:
        pilot = self._pilots[claim]
        if request not in pilot.held:
            pilot.requests[lane] = request

    def find_pilot(self, claim: str) -> PilotState | None:
        return self._pilots.get(claim)

    def is_waiting(self, claim: str, lane: int) -> bool:
        return lane in self._pilots[claim].requests

    # -- leases -------------------------------------------------------------------------------------------------------

    def assign(self, now: float) -> list[tuple[str, Lease]]:
        """Grant all leases that are possible now, each to the least busy pilot that can take one."""
        self._backlog.advance(now)
        usable = self.machines.select_usable(self._list_willing(), now)
        self._choose_isolating(usable)
        pilots = enumerate(self._pilots.items())
        candidates = [(pilot.load, order, claim) for order, (claim, pilot) in pilots if pilot.requests]
        heapq.heapify(candidates)
        granted: list[tuple[str, Lease]] = []
        while candidates and self._may_grant(now):
            _, order, claim = heapq.heappop(candidates)
            pilot = self._pilots[claim]
            lease = self._continue_group(pilot, now) or self._start_work(claim, usable, now)
            if lease is None:
                continue
            granted.append((claim, lease))
            if pilot.requests:
                heapq.heappush(candidates, (pilot.load, order, claim))
        return granted

    def find_deadline(self, now: float) -> float:
        """Return when `assign` can next grant a lease although nothing else has happened."""
        groups = (group for pilot in self._pilots.values() for group in pilot.groups.values())
        times = [self._next_start_at, self._backlog.get_next_due(), *(group.due_at for group in groups)]
        return min([self.machines.find_next_return(now), *(time for time in times if time > now)])

    def _list_willing(self) -> set[str]:
        """Return the machines that have slots for the list, or will after their set-up."""
        pilots = self._pilots.values()
        coming = self._expected.keys() - {pilot.machine for pilot in pilots if pilot.is_ready}
        return coming | {pilot.machine for pilot in pilots if pilot.slots}

    def _may_grant(self, now: float) -> bool:
        is_full = 0 < self._plan.jobs <= self._lease_count
        return not is_full and now >= self._next_start_at and not self.has_too_many_failures

    def _choose_isolating(self, usable: set[str]) -> None:
        able = [claim for claim, pilot in self._pilots.items() if pilot.slots and pilot.machine in usable]
        if not self._backlog.suspects:
            self._isolating = None
        elif self._isolating not in able:
            self._isolating = min(able, key=lambda claim: self._pilots[claim].load, default=None)

    def _start_work(self, claim: str, usable: set[str], now: float) -> Lease | None:
        pilot = self._pilots[claim]
        lane = min(pilot.requests.keys() - pilot.groups.keys(), default=None)
        if lane is None or pilot.machine not in usable or self.is_halting:
            return None
        taken = self._take_work(claim, usable)
        if not taken:
            return None
        if not self._plan.is_grouped:
            return self._grant(pilot, lane, taken, Step.SEPARATE, now)
        [head] = taken
        positions = range(head.position, min(head.position + self._group_size, self._plan.total))
        pilot.groups[lane] = Group(head, deque(map(Work, positions)))
        return self._continue_group(pilot, now)

    def _take_work(self, claim: str, usable: set[str]) -> list[Work]:
        pilot = self._pilots[claim]
        suspects = self._backlog.suspects
        takes_suspect = claim == self._isolating and bool(suspects)
        if (pilot.held or pilot.groups) and (pilot.is_exclusive or takes_suspect):
            return []
        if takes_suspect and self._hosts is not None and self._hosts.is_cooling(next(iter(suspects))):
            return []
        pilot.is_exclusive = takes_suspect
        if takes_suspect:
            return [suspects.pop(next(iter(suspects)))]
        count = 1 if self._plan.is_grouped else self._size_lease(pilot)
        taken: list[Work] = []
        while len(taken) < count and (work := self._backlog.take(pilot.machine, usable)) is not None:
            taken.append(work)
            if self._backlog.placement.ends_span(work.position):  # whichever lane is free takes what is given back
                break
        return taken

    def _size_lease(self, pilot: PilotState) -> int:
        if self._plan.rate or self._hosts is not None:
            return 1
        size = min(pilot.lease_size, self._plan.batch_size or LEASE_ITEMS_MAX)
        if self._plan.is_grouped:
            return size
        return max(1, min(size, len(self._backlog) // (self._lease_count + 1)))  # so that all lanes end together

    def _continue_group(self, pilot: PilotState, now: float) -> Lease | None:
        busy = {held.lease.lane for held in pilot.held.values()} if pilot.groups else set[int]()
        for lane, group in pilot.groups.items():
            if lane in pilot.requests and lane not in busy and group.due_at <= now:
                count = min(len(group.pending), self._size_lease(pilot))
                taken = [group.pending.popleft() for _ in range(count)]
                step = Step.CONTINUE_GROUP if group.has_started else Step.OPEN_GROUP
                return self._grant(pilot, lane, taken, step if taken else Step.CLOSE_GROUP, now)
        return None

    def _grant(self, pilot: PilotState, lane: int, taken: list[Work], step: Step, now: float) -> Lease:
        tries = tuple(self._build_try(work, now) for work in taken)
        lease = Lease(pilot.requests.pop(lane), lane, tries, step)
        held = self._hold(pilot, lease, taken, now)
        if self._plan.rate and tries:
            self._next_start_at = max(self._next_start_at, now - LATENESS_S_MAX) + 1 / self._plan.rate
            self._last_start = held
        return lease

    def _build_try(self, work: Work, now: float = -inf) -> Try:
        is_skipped = work.position in self._killers
        number = self._plan.retries + 1 if is_skipped else len(work.failures) + 1
        spent_s = max(0.0, now - work.first_granted_at)
        return Try(work.position, number, number > self._plan.retries, is_skipped, spent_s, work.errors)

    def _hold(self, pilot: PilotState, lease: Lease, taken: Iterable[Work], now: float) -> HeldLease:
        held = pilot.held[lease.request] = HeldLease(lease, {work.position: work for work in taken}, now)
        self._lease_count += 1
        if self._hosts is not None:
            for position in held.work:
                self._hosts.record_start(position, now)
        return held

    # -- reports ------------------------------------------------------------------------------------------------------

    def list_possible_results(
        self, claim: str, request: int, verdicts: Mapping[int, Verdict], closes_group: bool
    ) -> set[int]:
        """Return the items that a report on a lease would finish, and whose records it must therefore have."""
        pilot = self._pilots[claim]
        held = pilot.held.get(request)
        if held is None or held.lease.step in (Step.OPEN_GROUP, Step.CONTINUE_GROUP):
            return set()
        if held.lease.step is Step.CLOSE_GROUP:
            return set(pilot.groups[held.lease.lane].tries if closes_group else ())
        return {
            position
            for position, work in held.work.items()
            if verdicts.get(position) in (Verdict.SUCCEEDED, Verdict.FINAL)
            or (verdicts.get(position) in (Verdict.FAILED, Verdict.KILLED) and self._build_try(work).is_last)
        }

    def apply_pauses(self, claim: str, request: int, pauses: Mapping[int, float], now: float) -> None:
        """Call it before `report`, with the seconds that the failed tries have asked for, by position."""
        held = self._pilots[claim].held.get(request)
        for position in pauses.keys() & held.work.keys() if held is not None else ():
            self.pause("" if self._hosts is None else self._hosts.get_name(position), pauses[position], now)

    def report(
        self,
        claim: str,
        request: int,
        verdicts: Mapping[int, Verdict],
        running: int | None,
        now: float,
        *,
        retries: Mapping[int, Retry] = _NO_RETRIES,
        is_cut_short: bool = False,
    ) -> list[Accepted]:
        """Apply the verdicts on tries of a lease, by position, and return the items that thereby have their results.

        The lease ends unless an item is still `running`. All its other items were not started, unless it
        `is_cut_short`. `retries` has those that failed tries have chosen themselves.
        """
        pilot = self._pilots[claim]
        held = pilot.held.get(request)
        if held is None:
            return []
        ended = [(held.work.pop(position), verdicts[position]) for position in list(held.work) if position in verdicts]
        unstarted = [held.work.pop(position) for position in list(held.work) if position != running]
        is_still_running = running is not None and held.lease.step is Step.SEPARATE
        if not held.work and not is_still_running:
            del pilot.held[request]
            self._lease_count -= 1
        if ended or held.work:
            pilot.resize_leases(len(ended), now - held.granted_at)
        elif held is self._last_start and unstarted:
            self._next_start_at = now  # its start is unused, and no later one has been granted
        if held.lease.step is not Step.SEPARATE:
            return self._report_on_group(pilot, held, ended, unstarted, now)
        for work in unstarted:
            if is_cut_short:
                self._lose(work)
            else:
                self._backlog.put(work, -inf)
        for work, _ in ended:
            work.first_granted_at = min(work.first_granted_at, held.granted_at)
        results = (self._judge(pilot, work, verdict, now, retries.get(work.position)) for work, verdict in ended)
        return [result for result in results if result is not None]

    def _judge(
        self, pilot: PilotState, work: Work, verdict: Verdict, now: float, retry: Retry | None
    ) -> Accepted | None:
        work.is_suspect = verdict is Verdict.KILLED_WITH_OTHERS
        if work.is_suspect:
            self._lose(work)
            return None
        tries = len(work.failures) + 1
        if verdict is Verdict.SUCCEEDED:
            self.machines.record_success(pilot.machine, work.failures, now)
        elif tries <= self._plan.retries and verdict is not Verdict.FINAL:
            work.failures += (self.machines.record_failure(pilot.machine),)
            delay_s = compute_retry_delay(tries)
            if retry is not None:
                delay_s = retry.delay_s
                work.errors = (*work.errors, retry.error)[-ERRORS_KEPT_MAX:]
            self._backlog.put(work, now + delay_s)
            return None
        else:
            self.failed_count += 1
        return self._finish(Accepted(work.position, tries, is_repeated=verdict is not Verdict.SUCCEEDED))

    def _report_on_group(
        self, pilot: PilotState, held: HeldLease, ended: list[tuple[Work, Verdict]], unstarted: list[Work], now: float
    ) -> list[Accepted]:
        group = pilot.groups[held.lease.lane]
        group.pending.extendleft(reversed(unstarted))
        for work, verdict in reversed(ended):
            group.has_started = True
            tries = self._build_try(work).number
            if verdict is Verdict.KILLED:  # its pilot is about to leave, and the next one must get further
                self._killers.add(work.position)
            group.head.is_suspect |= verdict is Verdict.KILLED_WITH_OTHERS
            is_last_failure = verdict is Verdict.FINAL or (verdict is Verdict.FAILED and tries > self._plan.retries)
            if verdict is Verdict.SUCCEEDED or is_last_failure:
                group.tries[work.position] = tries
                continue
            if verdict is Verdict.FAILED:
                work.failures += (self.machines.record_failure(pilot.machine),)
                group.due_at = now + compute_retry_delay(tries)
            group.pending.appendleft(work)
        if not group.has_started and not held.work:  # another lane may be able to start it
            self._backlog.put(pilot.groups.pop(held.lease.lane).head, -inf)
        return []

    def close_group(self, claim: str, request: int, failed_count: int) -> list[Accepted]:
        """End a lease whose lane has returned the records of its group. Items can fail only now, for their files."""
        pilot = self._pilots[claim]
        held = pilot.held.get(request)
        if held is None or held.lease.step is not Step.CLOSE_GROUP:
            return []
        del pilot.held[request]
        self._lease_count -= 1
        group = pilot.groups.pop(held.lease.lane)
        self.failed_count += failed_count
        # A rerun repeats all items if one has failed, because the others may have added to the same files.
        results = (Accepted(position, tries, failed_count > 0) for position, tries in sorted(group.tries.items()))
        return list(map(self._finish, results))

    def _finish(self, result: Accepted) -> Accepted:
        assert not self._is_finished[result.position], "an item has only one result"
        self._is_finished[result.position] = 1
        self._unfinished_count -= 1
        self._killers.discard(result.position)
        return result

    def check_invariants(self) -> None:
        """Raise AssertionError. This takes linear time, and is meant for tests."""
        taken = [work.position for pilot in self._pilots.values() for work in pilot.iter_work()]
        taken += self._abandoned
        for position in range(self.total):
            head = position - position % self._group_size
            places = self._is_finished[position] + (head in self._backlog) + taken.count(head)
            assert places == 1, f"item {position} is in {places} places"
        assert self._lease_count == sum(len(pilot.held) for pilot in self._pilots.values())
        assert self._unfinished_count == self._is_finished.count(0)
