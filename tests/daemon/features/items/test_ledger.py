"""Examples of the ledger's decisions. A pilot's claim is the name of its machine here."""

from itertools import count
from math import inf

import pytest

from coterie.features.items.ledger.leases import Accepted, Retry, Step, Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.features.items.ledger.machines import ASIDE_S_MIN, OWN_FAILURES_MAX
from coterie.formats.retry_delays import RETRY_S_MIN
from coterie.lists.plan import Plan


class Desk:
    """Drives a ledger, and checks its invariants after each step. Tries take 1 s, so a lease has one."""

    def __init__(self, plan, *machines):
        self.ledger = Ledger(plan, bytes(plan.total))
        self.now = 0.0
        self._requests = count()
        for machine in machines:
            self.join(machine)

    def join(self, machine, *leases):
        self.ledger.join(machine, machine, leases, self.now)
        self.ledger.offer(machine, 4, is_ready=True)

    def assign(self):
        leases = [lease for _, lease in self.ledger.assign(self.now)]
        self.ledger.check_invariants()
        return leases

    def ask(self, machine, lane=0):
        """Return the lease that the lane gets at once, or None."""
        self.ledger.request(machine, lane, next(self._requests))
        leases = self.assign()
        assert len(leases) <= 1
        return leases[0] if leases else None

    def end(self, machine, lease, verdict=Verdict.SUCCEEDED):
        self.now += 1
        results = self.ledger.report(machine, lease.request, {get_position(lease): verdict}, None, self.now)
        self.ledger.check_invariants()
        return results


def get_position(lease):
    [attempt] = lease.tries
    return attempt.position


def test_a_try_can_choose_the_delay_of_its_retry_and_learns_the_time_and_errors_so_far():
    desk = Desk(Plan(total=1, retries=1), "a")
    desk.ledger.report("a", desk.ask("a").request, {0: Verdict.FAILED}, None, 1.0, retries={0: Retry(90.0, "busy")})
    assert desk.ledger.find_deadline(1.0) == 91
    desk.now = 91.0
    [attempt] = desk.ask("a").tries
    assert attempt.spent_s == 91
    assert attempt.errors == ("busy",)


def test_an_item_that_may_have_started_is_not_leased_again_at_most_once():
    desk = Desk(Plan(total=4, is_at_most_once=True), "a", "b")
    lost, cut, killed, unused = (desk.ask(machine, lane) for lane, machine in enumerate("abbb"))
    desk.ledger.leave("a")
    desk.ledger.report("b", cut.request, {}, None, desk.now, is_cut_short=True)
    desk.end("b", killed, Verdict.KILLED_WITH_OTHERS)
    desk.ledger.report("b", unused.request, {}, None, desk.now)
    again = desk.ask("b")
    assert get_position(again) == get_position(unused)
    desk.end("b", again)
    assert desk.ask("b") is None
    assert desk.ledger.is_complete

    desk.join("a", lost)
    assert desk.end("a", lost) == [Accepted(get_position(lost), 1, is_repeated=False)]


def test_a_retry_waits_for_its_delay_and_for_another_machine():
    desk = Desk(Plan(total=1, retries=1), "a", "b")
    assert desk.end("a", desk.ask("a"), Verdict.FAILED) == []
    assert desk.ledger.find_deadline(desk.now) == desk.now + RETRY_S_MIN

    desk.now += RETRY_S_MIN
    assert desk.ask("a") is None
    retry = desk.ask("b")

    assert retry.tries[0].is_last
    assert desk.end("b", retry) == [Accepted(0, tries=2, is_repeated=False)]


def test_a_retry_returns_to_its_machine_once_no_other_is_left():
    desk = Desk(Plan(total=1, retries=1), "a", "b")
    desk.end("a", desk.ask("a"), Verdict.FAILED)
    desk.now += RETRY_S_MIN
    assert desk.ask("a") is None

    desk.ledger.leave("b")
    [retry] = desk.assign()

    assert desk.end("a", retry, Verdict.FAILED) == [Accepted(0, tries=2, is_repeated=True)]
    assert desk.ledger.failed_count == 1


def fail_on_one_and_retry_on_another(desk, times, verdict):
    for _ in range(times):
        desk.end("a", desk.ask("a"), Verdict.FAILED)
        desk.now += RETRY_S_MIN
        desk.end("b", desk.ask("b"), verdict)


def test_a_machine_is_set_aside_after_five_failures_of_its_own_and_returns():
    desk = Desk(Plan(total=20, retries=1), "a", "b")
    fail_on_one_and_retry_on_another(desk, OWN_FAILURES_MAX - 1, Verdict.SUCCEEDED)
    assert desk.ledger.machines.ever_aside == []

    fail_on_one_and_retry_on_another(desk, 1, Verdict.SUCCEEDED)
    assert desk.ledger.machines.ever_aside == ["a"]
    assert desk.ask("a") is None
    assert desk.ledger.find_deadline(desk.now) == desk.now + ASIDE_S_MIN

    desk.now += ASIDE_S_MIN
    assert len(desk.assign()) == 1


def test_items_that_fail_everywhere_set_no_machine_aside():
    desk = Desk(Plan(total=20, retries=1), "a", "b")
    fail_on_one_and_retry_on_another(desk, 2 * OWN_FAILURES_MAX, Verdict.FAILED)
    assert desk.ledger.machines.ever_aside == []


def test_the_last_machine_works_although_it_was_set_aside():
    desk = Desk(Plan(total=20, retries=1), "a", "b")
    fail_on_one_and_retry_on_another(desk, OWN_FAILURES_MAX, Verdict.SUCCEEDED)
    desk.ledger.leave("b")
    assert desk.ask("a") is not None


@pytest.mark.parametrize("failures_max", [0, 2])
def test_nothing_starts_after_too_many_failures(failures_max):
    desk = Desk(Plan(total=10, failures_max=failures_max), "a")
    for _ in range(failures_max + 1):
        assert not desk.ledger.has_too_many_failures
        desk.end("a", desk.ask("a"), Verdict.FAILED)

    assert desk.ledger.has_too_many_failures
    assert desk.ask("a") is None


def test_jobs_is_a_total_over_all_machines():
    desk = Desk(Plan(total=10, jobs=2), "a", "b")
    first = desk.ask("a")
    assert desk.ask("b") is not None
    assert desk.ask("b", lane=1) is None

    desk.end("a", first)

    assert len(desk.assign()) == 1


def test_jobs_above_the_slots_counts_the_machines_that_are_coming():
    desk = Desk(Plan(total=100, jobs=24), "a")
    assert desk.ledger.lanes_per_slot == 6
    desk.ledger.expect({"a": 4, "b": 8})
    assert desk.ledger.lanes_per_slot == 2


@pytest.mark.parametrize("is_grouped", [False, True])
def test_a_try_from_an_earlier_dispatcher_counts_toward_jobs_until_it_ends(is_grouped):
    plan = Plan(total=10, jobs=1, batch_size=2, is_grouped=is_grouped)
    lease = Desk(plan, "a").ask("a")
    successor = Desk(plan, "b")
    successor.join("a", lease)
    assert successor.ask("b") is None

    successor.ledger.report("a", lease.request, {}, get_position(lease), successor.now)
    assert successor.assign() == []

    successor.end("a", lease)
    assert len(successor.assign()) == 1


def test_rate_spaces_starts_and_saves_up_no_burst():
    desk = Desk(Plan(total=10, rate=0.5), "a", "b")
    desk.now = 100
    assert desk.ask("a") is not None
    assert desk.ask("b") is None
    assert desk.ask("b", lane=1) is None
    assert desk.ledger.find_deadline(desk.now) == pytest.approx(102, abs=0.02)

    desk.now = 200

    assert len(desk.assign()) == 1


def test_a_start_that_was_given_back_does_not_count_toward_the_rate():
    desk = Desk(Plan(total=10, rate=0.5), "a", "b")
    unused = desk.ask("a")
    desk.ledger.report("a", unused.request, {}, None, desk.now)
    assert get_position(desk.ask("b")) == get_position(unused)


def test_a_late_report_on_a_replaced_try_is_ignored():
    desk = Desk(Plan(total=1), "a", "b")
    replaced = desk.ask("a")
    desk.ledger.leave("a")
    current = desk.ask("b")
    desk.join("a", replaced)

    assert desk.end("a", replaced) == []
    assert desk.end("b", current) == [Accepted(0, tries=1, is_repeated=False)]


def test_a_group_starts_again_when_its_pilot_leaves():
    desk = Desk(Plan(total=2, batch_size=2, is_grouped=True), "a", "b")
    assert desk.end("a", desk.ask("a")) == []
    desk.ledger.leave("a")

    steps = []
    while (lease := desk.ask("b")).tries:
        steps.append((lease.step, get_position(lease)))
        desk.end("b", lease)

    assert steps == [(Step.OPEN_GROUP, 0), (Step.CONTINUE_GROUP, 1)]
    assert desk.ledger.close_group("b", lease.request, 0) == [Accepted(0, 1, False), Accepted(1, 1, False)]
    assert desk.ledger.is_complete


def test_a_group_retries_in_place_and_a_failure_marks_all_its_items():
    desk = Desk(Plan(total=2, retries=1, batch_size=2, is_grouped=True), "a", "b")
    desk.end("a", desk.ask("a"), Verdict.FAILED)
    assert desk.ask("b") is None
    desk.now += RETRY_S_MIN

    retry = desk.ask("a")
    assert get_position(retry) == 0
    desk.end("a", retry, Verdict.FAILED)
    desk.end("a", desk.ask("a"))

    assert desk.ledger.close_group("a", desk.ask("a").request, 1) == [Accepted(0, 2, True), Accepted(1, 1, True)]


def test_suspects_run_alone_and_only_the_culprit_fails():
    desk = Desk(Plan(total=3), "a")
    for lease in [desk.ask("a", lane) for lane in range(2)]:
        assert desk.end("a", lease, Verdict.KILLED_WITH_OTHERS) == []
    desk.join("a")

    innocent = desk.ask("a")
    assert desk.ask("a", lane=1) is None
    assert desk.end("a", innocent) == [Accepted(0, tries=1, is_repeated=False)]
    [culprit] = desk.assign()
    assert desk.ask("a") is None
    assert desk.end("a", culprit, Verdict.KILLED) == [Accepted(1, tries=1, is_repeated=True)]

    [other] = desk.assign()
    assert get_position(other) == 2
    assert desk.ledger.find_deadline(desk.now) == inf


def test_the_item_that_has_killed_a_group_is_skipped_when_it_starts_again():
    desk = Desk(Plan(total=2, batch_size=2, is_grouped=True), "a")
    desk.end("a", desk.ask("a"), Verdict.KILLED)
    desk.join("a")
    assert desk.ask("a").tries[0].is_skipped
