"""Tests of which statuses get the account's writes, mostly with real reporters on the fake GitHub."""

from dataclasses import replace

import pytest
import trio

from bench.bench_budget import DELAY_S_MAX, RUN_INTERVAL_S, list_required_delays, play_day
from bench.busy_account import JOBS, REQUIRED, TOKEN, BusyAccount
from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.client import write_budget
from coterie.forge.client.write_budget import (
    ASSURED_JOB_WRITES,
    HOUR_WRITES_MAX,
    REQUIRED_WRITES,
    RESERVED_WRITES,
    Priority,
    WriteBudget,
)
from coterie.forge.reporting.rationing import plan_writes
from coterie.forge.reporting.reconciler import HELD_RETRY_S
from coterie.forge.reporting.reports import MOVED_SUMMARY, add_stand_in, build_reports
from coterie.forge.reporting.senders import OVER_BUDGET
from daemon.forge.reporting.test_reports import COMMIT, JOB, RUN

RUNNING = {"status": "running", "ended_at": None}
SMALL_MATRIX = {f"matrix ({number})": 15.0 for number in range(40)}


def spend(budget, count, repository="acme/other", priority=Priority.OWED):
    for number in range(count):
        budget.record(trio.current_time())
        budget.record_status(trio.current_time(), repository, number, priority, is_pending=False)


def get_budget(account):
    budgets = account.accounts.budgets
    if account.app:
        return budgets.get_for_app("github.com", "acme/app")
    return budgets.get_for_token("github.com", TOKEN.digest)


@pytest.fixture
def fifth_of_the_limits(monkeypatch):
    """Scale the hour's writes down, for a fifth of the benchmark's runs."""
    monkeypatch.setattr("support.fake_forge.forge.WRITE_LIMITS", ((60, 80), (3600, 100)))
    for name in ("HOUR_WRITES_MAX", "REQUIRED_WRITES", "MARGIN_WRITES", "RESERVED_WRITES", "QUIET_WRITES_MAX"):
        monkeypatch.setattr(write_budget, name, getattr(write_budget, name) // 5)
    monkeypatch.setattr("bench.bench_budget.RUN_INTERVAL_S", 5 * RUN_INTERVAL_S)
    monkeypatch.setattr("bench.bench_budget.MATRIX", SMALL_MATRIX)


@pytest.mark.slow
async def test_required_checks_arrive_within_a_minute_on_a_busy_day(fifth_of_the_limits, autojump_clock):
    account = BusyAccount()
    async with account.start():
        await play_day(account, repositories=8, runs=32)
    assert max(list_required_delays(account)) <= DELAY_S_MAX
    states = [account.get_states(push) for push in account.pushes.values()]
    assert (account.refusals, any("pending" in item.values() for item in states)) == (0, False)
    assert states[-1] == dict.fromkeys((*REQUIRED, ""), "success")


@pytest.mark.slow
async def test_a_small_team_gets_two_statuses_per_job_and_no_summary(autojump_clock):
    account = BusyAccount()
    async with account.start():
        await account.add("acme/app")
        for number in range(12):
            await account.push("acme/app")
            await trio.sleep(200)
            if number == 4:
                assert not any("/branches" in request.target for request in account.forge.requests)
    assert [account.get_states(push) for push in account.pushes.values()] == [dict.fromkeys(JOBS, "success")] * 12
    assert len(account.forge.writes["token"]) == 12 * 2 * len(JOBS)


@pytest.mark.slow
@pytest.mark.parametrize("as_app", [False, True])
async def test_the_summary_shows_an_omitted_failure_and_waits_for_its_write(autojump_clock, as_app):
    account = BusyAccount(as_app=as_app)
    async with account.start():
        await account.add("acme/app")
        spend(get_budget(account), HOUR_WRITES_MAX - REQUIRED_WRITES)
        push = await account.push("acme/app", {**JOBS, "failing": 20})
        await trio.sleep(3000)
        assert account.get_states(push) == dict.fromkeys(REQUIRED, "success")
        assert account.reporters["acme/app"].problems == {}
        spend(get_budget(account), HOUR_WRITES_MAX - REQUIRED_WRITES - 15)  # leaves no surplus in the next hour
        await trio.sleep(600 + 2 * HELD_RETRY_S)
    assert account.get_states(push) == {**dict.fromkeys(REQUIRED, "success"), "": "failure"}


async def test_a_pending_status_gets_its_result_without_a_surplus(autojump_clock):
    account = BusyAccount()
    async with account.start():
        await account.add("acme/app", required=())
        push = await account.push("acme/app")
        await trio.sleep(20)
        assert account.get_states(push) == dict.fromkeys(JOBS, "pending")
        spend(get_budget(account), HOUR_WRITES_MAX - RESERVED_WRITES)
        await trio.sleep(200)
    assert account.get_states(push) == dict.fromkeys(JOBS, "success")


async def test_a_matrix_does_not_delay_the_required_checks_of_its_own_repository(autojump_clock):
    account = BusyAccount()
    async with account.start():
        await account.add("acme/app")
        matrix = await account.push("acme/app", SMALL_MATRIX)
        push = await account.push("acme/app", {"lint": 5.0})
        await trio.sleep(200)
    assert account.get_delay_s(push, "lint") < 20
    assert account.get_states(matrix) == dict.fromkeys((*SMALL_MATRIX, ""), "success")


@pytest.mark.slow
async def test_a_repository_with_unreadable_rules_gets_its_share_and_no_more(autojump_clock):
    account = BusyAccount()
    async with account.start():
        for name in ("acme/big", "acme/small", "acme/ruled"):
            await account.add(name)
        account.unreadable = {"acme/big", "acme/small"}
        get_budget(account).has_required_checks = True
        spend(get_budget(account), HOUR_WRITES_MAX - REQUIRED_WRITES, "acme/big", Priority.POSSIBLY_REQUIRED)
        big, small, ruled = [await account.push(name) for name in ("acme/big", "acme/small", "acme/ruled")]
        await trio.sleep(240)
        assert (account.get_states(big), account.reporters["acme/big"].problems) == ({}, {big.run: OVER_BUDGET})
        assert account.get_states(small) == dict.fromkeys(JOBS, "success")
        assert account.get_states(ruled) == dict.fromkeys(REQUIRED, "success")
        await trio.sleep(3600)
        assert account.reporters["acme/big"].problems == {}
    assert account.get_states(big) == dict.fromkeys(JOBS, "success")


async def test_a_repository_that_requires_too_much_leaves_writes_and_hands_over(autojump_clock):
    account = BusyAccount()
    async with account.start():
        for name in ("acme/big", "acme/small"):
            await account.add(name)
        spend(get_budget(account), 400, "acme/big", Priority.REQUIRED)
        big, small = [await account.push(name) for name in ("acme/big", "acme/small")]
        await trio.sleep(240)
        assert account.get_states(small) == dict.fromkeys((*REQUIRED, ""), "success")
        reporter = account.reporters["acme/big"]
        assert (account.get_states(big), reporter.problems) == ({}, {big.run: OVER_BUDGET})
        assert reporter.duty.read_note(account.node.me) == "failing"


def test_jobs_leave_the_reserve_for_required_checks():
    budget, count = WriteBudget(has_required_checks=True), 0
    while budget.find_job_time(2.0 * count) == 2.0 * count:
        budget.record(2.0 * count, is_job=True)
        count += 1
    assert count > ASSURED_JOB_WRITES
    assert budget.count_left(2.0 * count) > REQUIRED_WRITES


def test_optional_statuses_do_not_reduce_a_repositorys_share_of_required_ones():
    budget = WriteBudget()
    for number in range(100):
        budget.record_status(0, "acme/app", number, Priority.OPTIONAL, is_pending=False)
    assert budget.count_allowed(0, "acme/app", Priority.REQUIRED) == budget.count_allowed(0, "a/b", Priority.REQUIRED)


def test_the_result_of_a_pending_status_is_counted_in_advance():
    budget = WriteBudget()
    budget.record_status(0, "acme/app", "lint", Priority.OPTIONAL, is_pending=True)
    budget.record_status(0, "acme/app", "test", Priority.OPTIONAL, is_pending=True)
    promised = budget.count_allowed(0, "acme/other", Priority.OPTIONAL)
    assert promised < budget.count_allowed(3600, "acme/other", Priority.OPTIONAL)


def plan(jobs, surplus, shown=(), commit=COMMIT):
    run = replace(RUN, jobs=tuple(replace(JOB, id=name, **changes) for name, changes in jobs.items()))
    reports = add_stand_in(build_reports(run, COMMIT, {}), commit)
    rules, prefix = [RequiredCheck("coterie: ci.yml / Required", ("main",))], "coterie: ci.yml / "
    planned = plan_writes(reports, [prefix + name for name in shown], rules, surplus)
    return [(priority.name, report.context.removeprefix(prefix)) for priority, report in planned]


@pytest.mark.parametrize(
    ("surplus", "optional"),
    [(3, ["running", "ended"]), (2, ["coterie: ci.yml"]), (1, ["ended"]), (-5, [])],
)
def test_only_the_surplus_is_spent_on_optional_statuses(surplus, optional):
    jobs = {"running": RUNNING, "ended": {}, "shown": {}, "required": {}}
    expected = [("REQUIRED", "required"), ("OWED", "shown"), *(("OPTIONAL", name) for name in optional)]
    assert plan(jobs, surplus, ["shown"]) == expected


def test_a_required_result_is_withdrawn_when_its_job_runs_again():
    assert (plan({"required": RUNNING}, 0, ["required"]), plan({"required": RUNNING}, 0)) == (
        [("REQUIRED", "required")],
        [],
    )


def test_the_required_status_of_a_whole_matrix_is_created_before_its_expansion():
    assert plan({"required (...)": RUNNING}, 0) == [("REQUIRED", "required")]


def test_moved_workflows_share_one_summary():
    assert plan({"a": {}, "b": {}}, 0, commit=replace(COMMIT, workflow="")) == [("OWED", MOVED_SUMMARY)]
