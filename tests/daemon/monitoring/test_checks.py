"""Tests the checks of a daemon and its coterie: what is in order, what is not, and the remedy."""

from dataclasses import replace

import pytest

from coterie.cluster.triggers.polling_views import RunnerQueueView
from coterie.cluster.views import MemberView
from coterie.monitoring.health_checks import (
    HealthChecks,
    check_draining,
    check_members,
    check_notifications,
    check_reachability,
    check_repositories,
    check_time_sync,
)
from coterie.network.verdict import Trouble, Verdict
from support.fake_daemon import FakeDaemon
from support.fake_notifier import FakeNotifier
from support.fake_triggers import DISCOVERY

ALPHA, BETA = FakeDaemon().list_members()


def crowd(number: int, **changes: object) -> list[MemberView]:
    return [ALPHA, *(replace(BETA, name=f"m{index}", **changes) for index in range(number))]


def test_a_daemon_in_order_has_nothing_to_look_at() -> None:
    checks = HealthChecks(FakeDaemon()).run_checks().checks
    assert {check.level for check in checks} == {"ok"}
    assert [check.name for check in checks] == ["members", "time", "clock"]


def test_a_machine_whose_key_is_used_twice_fails() -> None:
    double = FakeDaemon()
    status = replace(double.get_status(), twin="copy at /ip4/192.0.2.7/tcp/7411", found_bytes=2 * 10**9)
    double.get_status = lambda: status
    told = {check.name: check for check in HealthChecks(double).run_checks().checks}
    assert told["same key"].level == "fail"
    assert "coterie peer renew" in told["same key"].fix
    assert "of earlier runs stay until you decide" in told["old files"].value


def test_of_many_machines_a_few_are_named() -> None:
    told = check_members(crowd(1000, state="gone", connected=False))
    assert told.value == "0 of 1000 others connected; away: m0, m1, m2, m3, m4 and 995 more"
    [draining] = check_draining(crowd(7, draining=True))
    assert draining.value == "others that take nothing new: m0, m1, m2, m3, m4 and 2 more"
    assert check_members([ALPHA]).value == "alone; bring others in with `coterie invite`"


@pytest.mark.parametrize(
    ("ahead_s", "told"),
    [
        ([], None),
        ([None], None),
        ([0.4, None, -2.0], "as the others have it"),
        ([7200.0], "this machine's clock is 2 h behind the others'"),
        ([-300.0, -301.0, 0.0], "this machine's clock is 5 min ahead of the others'"),
        ([7200.0, 0.1], "as the others have it"),  # it is the first whose clock is wrong
    ],
)
def test_most_of_them_are_right(ahead_s: list[float | None], told: str | None) -> None:
    members = [replace(BETA, ahead_s=each) for each in ahead_s]
    checks = list(check_time_sync([*members, replace(BETA, connected=False, ahead_s=1e9)]))
    assert [check.value for check in checks] == ([] if told is None else [told])
    assert all((check.level == "warn") == bool(check.fix) for check in checks)


def test_places_and_queues_in_trouble_are_named() -> None:
    queue = RunnerQueueView("github.com/acme", "coterie", "", silent_s=240.0)
    quiet = replace(DISCOVERY, owners=(), repositories=(), webhook=None, runner_queues=(queue,))
    assert not list(check_repositories(quiet))
    [unread] = check_repositories(replace(quiet, runner_queues=(replace(queue, is_unread=True),)))
    assert unread.value == "github.com/acme (coterie): not read for 240 s: no answer"
    owner = replace(DISCOVERY.owners[0], owner="github.com/acme", problem="bad credentials")
    [told] = check_repositories(replace(quiet, owners=(owner,)))
    assert (told.level, told.value) == ("warn", "github.com/acme: bad credentials")


def test_targets_that_fail_are_named_with_what_helps() -> None:
    notifying = FakeNotifier()
    check, ping = check_notifications(notifying.status())
    assert (check.level, check.value, check.fix) == ("warn", "slack://…: not installed", "pip install it")
    assert (ping.level, ping.value) == ("warn", "https://hc-ping.com/…: answers 404")
    notifying.targets, notifying.pings = notifying.targets[:1], ()
    [check] = check_notifications(notifying.status())
    assert (check.level, check.value) == ("ok", "go to https://alerts.example.com/…")


def test_a_closed_door_does_not_matter_while_everybody_is_connected() -> None:
    closed = Verdict("nearby", "reachable from its own network alone", (Trouble("closed", "open it"),))
    assert [check.level for check in check_reachability(closed, all_connected=True)] == ["ok"]
    [told] = check_reachability(closed, all_connected=False)
    assert (told.level, told.value, told.fix) == ("warn", "closed", "open it")
