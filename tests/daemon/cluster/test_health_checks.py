"""Tests for the health checks of a daemon and its coterie, and for their suggested fixes."""

from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from coterie.cluster.health_checks import (
    HealthChecks,
    check_draining,
    check_members,
    check_reachability,
    check_repositories,
    check_time_sync,
)
from coterie.cluster.members.views import MemberView
from coterie.cluster.secrets.value_store import ValueStore
from coterie.cluster.triggers.polling_views import RunnerQueueView
from coterie.cluster.triggers.views import RepositoryView, TriggerServices
from coterie.features.monitoring.routes import check_notifications
from coterie.features.people.install import check_sign_in
from coterie.features.people.settings import SignInConfig, WebServerConfig
from coterie.node.network.verdict import Trouble, Verdict
from support.fake_daemon import FakeDaemon
from support.fake_notifier import FakeNotifier
from support.fake_triggers import DISCOVERY, FakeTriggers

ALPHA, BETA = FakeDaemon().list_members()


def make_members(number: int, **changes: object) -> list[MemberView]:
    return [ALPHA, *(replace(BETA, name=f"m{index}", **changes) for index in range(number))]


def test_a_healthy_daemon_passes_all_checks() -> None:
    checks = HealthChecks(FakeDaemon()).run_checks().checks
    assert {check.level for check in checks} == {"ok"}
    assert [check.name for check in checks] == ["members", "time", "clock"]


@pytest.mark.parametrize(("may_vouch", "path"), [(True, ""), (False, ""), (True, "/ci")])
def test_sign_in_needs_a_member_that_may_vouch_and_a_url_without_a_path(may_vouch: bool, path: str) -> None:
    shared = {"sign_in": SignInConfig(forge="https://git.example.org", client_id="0f1e")}
    config = WebServerConfig(url=f"https://ci.example.org{path}").model_copy(update=shared)
    replica = Mock(members=Mock(may_vouch=lambda _: may_vouch))
    checks = HealthChecks(FakeDaemon(), feature_checks=[partial(check_sign_in, replica, config)]).run_checks().checks
    assert [check.name for check in checks if check.level != "ok"] == ([] if may_vouch and not path else ["sign-in"])


def test_a_duplicate_identity_fails_the_check() -> None:
    daemon = FakeDaemon()
    status = replace(daemon.get_status(), twin="copy at /ip4/192.0.2.7/tcp/7411", found_bytes=2 * 10**9)
    daemon.get_status = lambda: status
    checks = {check.name: check for check in HealthChecks(daemon).run_checks().checks}
    assert checks["same key"].level == "fail"
    assert "coterie peer renew" in checks["same key"].fix
    assert "from earlier runs are retained until you choose" in checks["old files"].value


def test_long_member_lists_are_truncated() -> None:
    check = check_members(make_members(1000, state="gone", connected=False))
    assert check.value == "0 of 1000 other machines connected; offline: m0, m1, m2, m3, m4 and 995 more"
    [draining] = check_draining(make_members(7, draining=True))
    assert draining.value == "other machines are draining: m0, m1, m2, m3, m4 and 2 more"
    assert check_members([ALPHA]).value == "no other machines; add one with `coterie invite`"


@pytest.mark.parametrize(
    ("ahead_s", "expected"),
    [
        ([], None),
        ([None], None),
        ([0.4, None, -2.0], "in sync"),
        ([7200.0], "this machine's clock is 2 h behind the other machines"),
        ([-300.0, -301.0, 0.0], "this machine's clock is 5 min ahead of the other machines"),
        ([7200.0, 0.1], "the clocks of these machines disagree with the others: beta"),
    ],
)
def test_clock_skew_is_measured_against_the_majority(ahead_s: list[float | None], expected: str | None) -> None:
    members = [replace(BETA, ahead_s=skew_s) for skew_s in ahead_s]
    checks = list(check_time_sync([*members, replace(BETA, connected=False, ahead_s=1e9)]))
    assert [check.value for check in checks] == ([] if expected is None else [expected])
    assert all((check.level == "warn") == bool(check.fix) for check in checks)


def test_failing_owners_and_queues_are_named() -> None:
    queue = RunnerQueueView("github.com/acme", "coterie", "", silent_s=240.0)
    healthy = replace(DISCOVERY, owners=(), repositories=(), webhook=None, runner_queues=(queue,))
    assert not list(check_repositories(healthy))
    [stalled] = check_repositories(replace(healthy, runner_queues=(replace(queue, is_unread=True),)))
    assert stalled.value == "github.com/acme (coterie): not responding for 240 s: no response"
    owner = replace(DISCOVERY.owners[0], owner="github.com/acme", problem="bad credentials")
    [check] = check_repositories(replace(healthy, owners=(owner,)))
    assert (check.level, check.value) == ("warn", "github.com/acme: bad credentials")


def test_failing_notification_targets_are_named_with_a_fix() -> None:
    notifier = FakeNotifier()
    check, ping = check_notifications(notifier.status())
    assert (check.level, check.value, check.fix) == ("warn", "slack://…: not installed", "pip install it")
    assert (ping.level, ping.value) == ("warn", "https://hc-ping.com/…: answers 404")
    notifier.targets, notifier.pings = notifier.targets[:1], ()
    [check] = check_notifications(notifier.status())
    assert (check.level, check.value) == ("ok", "sent to https://alerts.example.com/…")


def test_unreachability_is_ok_while_all_members_are_connected() -> None:
    closed = Verdict("nearby", "reachable only from the local network", (Trouble("closed", "open it"),))
    [passed] = check_reachability(closed, all_connected=True)
    assert (passed.level, '"Run a relay"' in passed.value) == ("ok", True)
    [failed] = check_reachability(closed, all_connected=False)
    assert (failed.level, failed.value, failed.fix) == ("warn", "closed", "open it")


def test_local_secrets_of_a_repository_that_others_may_poll_are_reported(tmp_path: Path) -> None:
    class HostedTriggers(FakeTriggers):
        def list_repositories(self) -> tuple[RepositoryView, ...]:
            return (RepositoryView("", "app", (), "main", 1, None, "", ("github.com/acme/app",), host_type="github"),)

    daemon, triggers = FakeDaemon(), HostedTriggers()
    daemon.secrets = store = ValueStore(tmp_path / "secrets.json", "secret", lambda: 0)  # type: ignore[assignment]
    store.set("DEPLOY", "", "x", "github.com/acme/app")
    store.set("UNRELATED", "", "x", "github.com/acme/other")
    checks = HealthChecks(daemon, triggers=TriggerServices(triggers, triggers, triggers, None)).run_checks().checks
    (check,) = (check for check in checks if check.name == "local secrets")
    assert (check.level, check.value.partition(":")[0]) == ("warn", "DEPLOY")
