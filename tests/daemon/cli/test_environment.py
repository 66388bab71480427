"""Tests for `coterie environment`, `coterie workflow approve`, and how other commands show approvals."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cli.render.formatting import format_state_line
from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.members.views import FormerMemberView
from coterie.cluster.overview.views import RunRow
from coterie.cluster.secrets.views import EnvironmentView, ValueView
from coterie.features.monitoring.notifications.notification import FailedJob
from support.cli_runner import Cli
from support.fake_daemon import OTHER, PEER, RUN, T0, FakeDaemon, make_job_view, make_run_view
from support.fake_overview import FakeOverview
from support.git_repository import WorkTree

AWAITING_APPROVAL = make_job_view(
    "deploy (...)", "waiting", approvers=(PEER,), reason="needs approval by alpha: coterie approve x"
)


def test_rules_are_set_shown_and_removed(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert "no environment has rules" in cli("environment", "list").err
    result = cli("environment", "set", "prod", "--branch", "main", "--branch", "v*", "--approver", OTHER)
    assert (result.code, fake_daemon.environments.entries["", "prod"].branches) == (0, ("main", "v*"))
    assert "allows the branches main, v*" in result.err
    assert "require approval from beta" in result.err
    assert cli("environment", "list").lines[1].split() == [
        "prod",
        "main,",
        "v*",
        "(none)",
        "beta",
        "(all)",
        "local",
        "(default)",
    ]
    assert cli("environment", "list", "--json").json()["environments"][0]["approvers"] == [OTHER]
    assert cli("environment", "remove", "prod").code == 0
    assert cli("environment", "remove", "prod").code == 5
    assert cli("environment", "set", "prod", "main").code == 2


def test_setting_rules_shows_the_daemons_warnings(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    warning = "beta would ignore --branch"
    monkeypatch.setattr(type(fake_daemon.environments), "set", lambda _, view: replace(view, warnings=(warning,)))
    assert f"warning: {warning}" in cli("environment", "set", "prod", "--branch", "main").err


def test_removing_rules_names_the_secrets_that_remain(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = "github.com/acme/app"
    secrets = (
        ValueView("KEY", "prod", T0, None, app, is_shared=True),
        ValueView("DOCS", "prod", T0, None, "github.com/acme/docs", is_shared=True),
        ValueView("OWN", "prod", T0, None),
        ValueView("OTHER", "test", T0, None),
    )
    monkeypatch.setattr(fake_daemon.secrets, "list", lambda: secrets)
    for repository in ("", app):
        fake_daemon.environments.set(EnvironmentView("prod", repository, ("main",), (), ()))
    assert cli("environment", "remove", "PROD", "--repository", app).err.splitlines()[1:] == [
        f"  the shared secret KEY for environment prod of {app} remains",
        f"    in {app}, trusted jobs of any branch can read it without approval",
        f"    to remove it: coterie secret remove KEY --environment prod --repository {app} --shared",
        "  the local secret OWN for environment prod remains",
        "    the local rules for all repositories apply; see: coterie environment list",
        "    to remove it: coterie secret remove OWN --environment prod --local",
    ]


def test_rules_for_all_repositories_name_the_repositories_with_their_own(cli: Cli, fake_daemon: FakeDaemon) -> None:
    for name, repository in (("prod", "github.com/acme/app"), ("test", "github.com/acme/docs")):
        fake_daemon.environments.set(EnvironmentView(name, repository, (), (), ()))
    stderr = cli("environment", "set", "prod", "--branch", "main").err
    assert "these repositories keep their own rules for prod: github.com/acme/app\n" in stderr
    assert "own rules" not in cli("environment", "set", "prod", "--repository", "github.com/acme/docs").err


def test_submit_sends_the_repository_if_rules_are_scoped_to_one(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path
) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.write({"ci.yml": "on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n"})
    fake_daemon.environments.set(EnvironmentView("prod", "github.com/acme/app", ("main",), (), ()))
    assert cli("workflow", "submit", str(work.directory / "ci.yml")).code == 0
    assert [request.repositories for request in fake_daemon.submitted] == [(str(work.directory),)]


def test_an_approver_sees_the_inputs(cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    async def get_row(self: FakeOverview, run: str) -> RunRow:
        return replace(await get_plain_row(self, run), inputs={"version": "v7"}, requested_by="beta")

    get_plain_row = FakeOverview.get_row
    monkeypatch.setattr(FakeOverview, "get_row", get_row)
    monkeypatch.setattr("coterie.cli.runs.watch.is_interactive", lambda: True)
    fake_daemon.run_views = {RUN: make_run_view(RUN, "running", (AWAITING_APPROVAL,))}
    for command in ("status", "explain"):
        assert "input version: v7" in cli(command, RUN).out
        assert cli(command, RUN, "--json").json()["inputs"] == {"version": "v7"}
    result = cli("approve", RUN)  # scripts run in terminals too, so it must not ask
    assert "requested by beta\ninput version: v7\n" in result.err
    assert (len(fake_daemon.decisions), result.code) == (1, 0)


def test_an_approval_reaches_the_daemon(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert cli("workflow", "approve", RUN[:4], "--comment", "fine").out == f"{RUN}\n"
    assert "rejected" in cli("approve", RUN[:4], "--job", "deploy", "--reject").err
    assert fake_daemon.decisions == [(RUN, None, False, "fine"), (RUN, "deploy", True, "")]


def test_an_approval_shows_the_warnings_of_the_run(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = replace(make_run_view(), warnings=("desk has no strict sandbox",))
    assert "warning: desk has no strict sandbox" in cli("approve", RUN).err
    assert "warning" not in cli("approve", RUN, "--reject").err


def test_a_forks_commit_is_decided_only_by_its_id(cli: Cli, fake_daemon: FakeDaemon) -> None:
    gate = replace(make_job_view("approve"), environments=("fork",))
    fake_daemon.run_views[RUN] = replace(make_run_view(jobs=(gate,)), workflow="Approve pull request #1 at abc1234")
    fake_daemon.pending_approvals = (RUN,)
    for arguments in ((), ("--reject",)):
        result = cli("approve", *arguments)
        assert (result.code, "abc1234" in result.err, RUN[:12] in result.err) == (2, True, True)
    assert fake_daemon.decisions == []
    assert cli("approve", RUN[:12]).code == 0


def test_approve_defaults_to_the_only_pending_run(cli: Cli, fake_daemon: FakeDaemon) -> None:
    none = cli("approve")
    assert (none.code, "no run is waiting" in none.err) == (5, True)
    fake_daemon.pending_approvals = (RUN,)
    assert cli("approve").out == f"{RUN}\n"
    assert fake_daemon.decisions == [(RUN, None, False, "")]
    fake_daemon.pending_approvals = (RUN, "b" * len(RUN))
    several = cli("approve", "--reject")
    assert (several.code, f"{RUN[:12]} or {'b' * 12}" in several.err) == (2, True)
    assert "coterie approve" not in several.err
    assert len(fake_daemon.decisions) == 1


def test_shows_that_a_run_is_waiting_for_approval(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("test"), AWAITING_APPROVAL))
    assert "? waiting for approval" in cli("list").out
    assert "needs approval by alpha" in cli("status", RUN).out
    assert "needs approval by alpha" in cli("explain", RUN).out
    fake_daemon.run_views[RUN] = make_run_view(
        status="running", jobs=(make_job_view("test", "running"), AWAITING_APPROVAL)
    )
    assert "● running" in cli("list").out
    fake_daemon.run_views[RUN] = make_run_view(jobs=(replace(make_job_view("deploy"), approval="beta approved: fine"),))
    assert "beta approved: fine" in cli("status", RUN).out


def test_only_json_has_the_suffix_of_a_placeholder(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status="running", jobs=(AWAITING_APPROVAL,))
    for command in ("status", "explain"):
        text = cli(command, RUN).out
        assert "deploy" in text
        assert "(...)" not in text
    assert cli("status", RUN, "--json").json()["jobs"][0]["id"] == "deploy (...)"
    assert cli("explain", RUN, "--json").json()["steps"][0]["name"] == "deploy (...)"
    assert FailedJob("deploy (...)", "", "", "rejected", "", None, (), "").title == "deploy"


def test_watch_does_not_repeat_a_state_that_starts_the_reason() -> None:
    assert format_state_line("waiting", 0, "", "waiting for approval by desk") == "waiting for approval by desk"
    assert format_state_line("waiting", 0, "", "needs build") == "waiting: needs build"
    assert format_state_line("failed", 2, "", "failed to start") == "failed (attempt 2): failed to start"


def test_repository_watch_lists_protected_secrets_separately(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.secrets.set("KEY", "prod", "x")
    fake_daemon.secrets.set("OPEN", "", "x")
    fake_daemon.environments.set(EnvironmentView("prod", "", ("main",), (), ()))
    stderr = cli("repository", "watch", "/srv/app").err
    assert "all repositories: OPEN;" in stderr
    assert "subject to environment rules: KEY;" in stderr


def test_secret_set_suggests_a_branch_rule(cli: Cli, fake_daemon: FakeDaemon) -> None:
    value = Path(__file__)
    assert (
        "coterie environment set prod --branch main"
        in cli("secret", "set", "A", "-e", "prod", "--file", str(value)).err
    )
    fake_daemon.environments.set(EnvironmentView("prod", "", ("main",), (), ()))
    assert "any branch" not in cli("secret", "set", "A", "-e", "prod", "--file", str(value)).err


def test_rules_for_another_name_of_the_repository_warn_about_its_secrets(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fake_daemon.secrets, "list", lambda: (ValueView("A", "prod", T0, None, "github.com/acme/app"),))
    command = ("environment", "set", "prod", "--branch", "main", "--repository")
    assert (
        "no branch or approval rules apply to the secret A of github.com/acme/app"
        in cli(*command, "github.com/acme/old").err
    )
    assert "rules apply to the secret" not in cli(*command, "github.com/acme/app").err


def test_protection_is_suggested_until_the_user_has_chosen(cli: Cli) -> None:
    assert "--protected" in cli("environment", "set", "prod", "--branch", "main").err
    assert "--protected" not in cli("environment", "set", "prod", "--no-protected").err
    assert "at most once" in cli("environment", "set", "prod", "--protected").err
    assert cli("environment", "list", "--json").json()["environments"][0]["protected"] is True


@pytest.mark.parametrize("option", ["--branch", "--tag", "--approver"])
def test_an_empty_rule_is_named(cli: Cli, fake_daemon: FakeDaemon, option: str) -> None:
    result = cli("environment", "set", "prod", option, "")
    assert (result.code, f"{option} is empty" in result.err) == (2, True)


def test_the_rules_of_a_removed_repository_are_not_shown_as_its_successors(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = "github.com/acme/app"
    orphan = EnvironmentView("prod", app, ("main",), (), (), is_shared=True, is_orphaned=True, closes=(app,))
    monkeypatch.setattr(type(fake_daemon.environments), "list", lambda _: (orphan,))
    monkeypatch.setattr(fake_daemon.secrets, "list", lambda: (ValueView("KEY", "prod", T0, None, app),))
    listed, changed = cli("environment", "list"), cli("environment", "set", "prod", "--branch", "main")
    assert f"{app} (removed)" in listed.out
    assert all(f"prod is closed in {app}" in result.err for result in (listed, changed))
    assert not any(text in changed.err for text in ("keep their own rules", "rules apply to the secret"))


@pytest.mark.parametrize("branches", [(), ("main",)])
def test_protection_alone_is_not_taken_for_a_branch_rule(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, branches: tuple[str, ...]
) -> None:
    fake_daemon.environments.set(EnvironmentView("prod", "", branches, (), (), protected=True))
    (file := tmp_path / "key").write_text("value")
    result = cli("secret", "set", "KEY", "--environment", "prod", "--file", str(file))
    assert (result.code, "jobs of any branch can read it" in result.err) == (0, not branches)


def test_an_approver_that_was_removed_is_marked(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.former_member_views = (FormerMemberView("gone", "attic", OTHER, "2026-12-30T00:00:00Z", ""),)
    fake_daemon.environments.set(EnvironmentView("prod", "", (), (), (OTHER, "gone")))
    assert "beta or attic (removed)" in cli("environment", "list").out
    [check] = (check for check in HealthChecks(fake_daemon).run_checks().checks if check.name == "approvers")
    assert check.value == "a removed machine is still listed as an approver of prod"
