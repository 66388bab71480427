"""`coterie environment` and `coterie workflow approve`, and what other commands tell of them."""

from dataclasses import replace
from pathlib import Path

from coterie.cluster.views import EnvironmentView
from support.cli_runner import Cli
from support.fake_daemon import OTHER, PEER, RUN, FakeDaemon, make_job_view, make_run_view
from support.git_repository import WorkTree

ASKS = make_job_view("deploy (...)", "waiting", approvers=(PEER,), reason="needs approval by alpha: coterie approve x")


def test_rules_are_set_shown_and_removed(cli: Cli, double: FakeDaemon) -> None:
    assert "no environment has rules" in cli("environment", "list").err
    said = cli("environment", "set", "prod", "--branch", "main", "--branch", "v*", "--approver", OTHER)
    assert (said.code, double.environments.entries["", "prod"].branches) == (0, ("main", "v*"))
    assert "open to the branches main, v*" in said.err
    assert "wait for an approval by beta" in said.err
    assert cli("environment", "list").lines[1].split() == ["prod", "main,", "v*", "(none)", "beta", "(all)"]
    assert cli("environment", "list", "--json").json()["environments"][0]["approvers"] == [OTHER]
    assert cli("environment", "remove", "prod").code == 0
    assert cli("environment", "remove", "prod").code == 5
    assert cli("environment", "set", "prod", "main").code == 2


def test_a_submission_names_its_repository_where_rules_are_bound_to_one(
    cli: Cli, double: FakeDaemon, tmp_path: Path
) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.write({"ci.yml": "on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n"})
    for repository in ("", "github.com/acme/app"):
        double.environments.set(EnvironmentView("prod", repository, ("main",), (), ()))
        assert cli("workflow", "submit", str(work.directory / "ci.yml")).code == 0
    assert [request.repositories for request in double.submitted] == [(), (str(work.directory),)]


def test_an_approval_reaches_the_daemon(cli: Cli, double: FakeDaemon) -> None:
    assert cli("workflow", "approve", RUN[:4], "--comment", "fine").out == f"{RUN}\n"
    assert "rejected" in cli("approve", RUN[:4], "--job", "deploy", "--reject").err
    assert double.decisions == [(RUN, None, False, "fine"), (RUN, "deploy", True, "")]


def test_without_a_run_the_one_that_waits_for_this_machine_is_approved(cli: Cli, double: FakeDaemon) -> None:
    none = cli("approve")
    assert (none.code, "no run waits" in none.err) == (5, True)
    double.pending_approvals = (RUN,)
    assert cli("approve").out == f"{RUN}\n"
    assert double.decisions == [(RUN, None, False, "")]
    double.pending_approvals = (RUN, "b" * len(RUN))
    several = cli("approve", "--reject")
    assert (several.code, f"{RUN[:12]} or {'b' * 12}" in several.err) == (2, True)
    assert "coterie approve" not in several.err
    assert len(double.decisions) == 1


def test_a_run_that_waits_for_people_says_so(cli: Cli, double: FakeDaemon) -> None:
    double.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("test"), ASKS))
    assert "? asks" in cli("list").out
    assert "needs approval by alpha" in cli("status", RUN).out
    assert "needs approval by alpha" in cli("explain", RUN).out
    double.run_views[RUN] = make_run_view(status="running", jobs=(make_job_view("test", "running"), ASKS))
    assert "● running" in cli("list").out
    double.run_views[RUN] = make_run_view(jobs=(replace(make_job_view("deploy"), approval="beta approved: fine"),))
    assert "beta approved: fine" in cli("status", RUN).out


def test_watching_a_repository_tells_secrets_behind_rules_apart(cli: Cli, double: FakeDaemon) -> None:
    double.secrets.set("KEY", "prod", "x")
    double.secrets.set("OPEN", "", "x")
    double.environments.set(EnvironmentView("prod", "", ("main",), (), ()))
    told = cli("repository", "watch", "/srv/app").err
    assert "open to all repositories: OPEN;" in told
    assert "by the rules of their environments: KEY;" in told


def test_a_secret_of_an_environment_says_how_to_keep_it_for_some_branches(cli: Cli, double: FakeDaemon) -> None:
    value = Path(__file__)
    assert (
        "coterie environment set prod --branch main"
        in cli("secret", "set", "A", "-e", "prod", "--file", str(value)).err
    )
    double.environments.set(EnvironmentView("prod", "", ("main",), (), ()))
    assert "any branch" not in cli("secret", "set", "A", "-e", "prod", "--file", str(value)).err
