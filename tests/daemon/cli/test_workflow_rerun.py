"""Tests for the requests and output of `workflow rerun` and `workflow cancel` with cluster runs."""

from dataclasses import replace

import pytest

from coterie.client.calls.client import Client
from coterie.cluster.requests import RerunRequest
from support.cli_runner import Cli
from support.fake_daemon import RUN, RUN_2, FakeDaemon, make_job_view, make_run_view


@pytest.mark.parametrize(
    ("options", "request_"),
    [
        ([], RerunRequest()),
        (["--failed"], RerunRequest(failed=True)),
        (["--job", "test (3.12)"], RerunRequest(job="test (3.12)")),
        (["--job", "a", "-j", "b", "-j", "a"], RerunRequest(jobs=("a", "b"))),
        (["--allow-untrusted"], RerunRequest(allow_untrusted=True)),
        (["build"], RerunRequest(job="build")),
        (["--secret", "token=new"], RerunRequest(secrets={"TOKEN": "new"})),
    ],
)
def test_rerun_sends_the_request(cli: Cli, fake_daemon: FakeDaemon, options: list[str], request_: RerunRequest) -> None:
    result = cli("workflow", "rerun", "abc", *options)
    assert (result.code, result.out) == (0, f"{RUN_2}\n")
    assert f"attempt 2; to watch it: coterie watch {RUN_2[:12]}" in result.err
    assert fake_daemon.reruns == [(RUN, request_)]


def test_rerun_supports_watch_and_json(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert cli("workflow", "rerun", RUN, "--json").json()["rerun_of"] == RUN
    result = cli("workflow", "rerun", RUN, "--watch")
    assert (result.code, f"{RUN_2}: success" in result.out) == (0, True)


def test_rerun_prints_the_warnings_of_the_new_run(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    rerun = FakeDaemon.rerun

    async def warn(self, prefix, request):
        return replace(await rerun(self, prefix, request), warnings=("it has less authority",))

    monkeypatch.setattr(FakeDaemon, "rerun", warn)
    result = cli("workflow", "rerun", RUN)
    assert (result.out, "warning: it has less authority" in result.err) == (f"{RUN_2}\n", True)


def test_status_shows_jobs_kept_by_a_rerun(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN_2] = replace(
        make_run_view(RUN_2, jobs=(make_job_view("build", kept_from=RUN),)), rerun_of=RUN, run_attempt=3
    )
    output = cli("workflow", "status", RUN_2).out
    assert f"attempt 3: rerun of {RUN[:12]}" in output
    assert f"kept from {RUN[:12]}" in output
    assert "ci.yml (attempt 3)" in cli("workflow", "list").out


@pytest.mark.parametrize("status", ["success", "failure", "cancelled"])
def test_cancel_reports_a_run_that_already_finished(cli: Cli, fake_daemon: FakeDaemon, status: str) -> None:
    fake_daemon.run_views[RUN] = make_run_view(status=status)
    result = cli("workflow", "cancel", "abc")
    assert (result.code, result.out, fake_daemon.cancelled) == (0, f"{RUN}\n", [])
    assert "nothing to cancel: it finished" in result.err
    assert f"({status}); to rerun: coterie rerun {RUN[:12]}" in result.err
    fake_daemon.run_views[RUN] = make_run_view(status="running")
    assert "cancelled ci.yml; to watch it stop" in cli("workflow", "cancel", "abc").err
    assert fake_daemon.cancelled == [(RUN, "")]


def test_approve_decides_each_job(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert cli("approve", RUN, "--job", "eu", "--job", "us").code == 0
    assert fake_daemon.decisions == [(RUN, "eu", False, ""), (RUN, "us", False, "")]


def test_a_daemon_that_lacks_a_field_is_called_too_old(
    cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    rerun = Client.rerun
    monkeypatch.setattr(Client, "rerun", lambda self, run, request: rerun(self, run, {"newer": request["jobs"]}))
    result = cli("rerun", RUN, "-j", "a", "-j", "b")
    assert (result.code, "too old" in result.err, fake_daemon.reruns) == (2, True, [])
