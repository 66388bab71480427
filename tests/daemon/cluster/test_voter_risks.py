"""What users see before and after the quorum is lost."""

from dataclasses import asdict, replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from coterie.cli.cluster.top_document import build_overview
from coterie.cli.render.run_list import describe_row
from coterie.cluster.diagnosis.voter_risks import VoterRisk, find_voter_risk
from coterie.cluster.health_checks import check_voters
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.views import RunView
from coterie.features.agents.reports import format_run_line
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.reports import build_reports
from coterie_protocols.clock.decisions import SetVoters
from coterie_protocols.resources import MachineStatus
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.stimuli import GossipReceived, MachineMeasured, PeerConnected
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import VERSION, Announcement
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from protocols.builders import EventBuilder, key
from protocols.replica_harness import ReplicaHarness
from support.differential_run import WorkflowCase, build_request, open_cluster
from support.fake_daemon import FakeDaemon

DESKTOP, LAPTOP, SLEEPER = MachineStatus(), MachineStatus(has_battery=True), MachineStatus(is_often_absent=True)
COMMIT = Commit("forge.test", "acme/app", "a" * 40, "ci.yml")
STEPS = "runs-on: ubuntu-latest, steps: [{run: 'true'}]"


def assess(*machines: MachineStatus, servers: tuple[int, ...] = (), voters: tuple[int, ...] = ()) -> VoterRisk:
    pen, numbers = EventBuilder(), range(2, len(machines) + 1)
    for number in numbers:
        pen.join(number)
    for number in servers:
        pen.set_roles(1, number, "server", "submit", "work")
    if voters:
        pen.write(1, SetVoters(tuple(key(number).peer_id for number in voters), named=True))
    stage = ReplicaHarness(pen, 1, version=VERSION)
    stage.handle(MachineMeasured(machines[0]))
    for number, machine in zip(numbers, machines[1:], strict=True):
        announcement = Announcement(1, 1, f"m{number}", (), 1, False, (), (), (), bytes(32), (), version=VERSION)
        stage.handle(PeerConnected(key(number).peer_id))
        stage.handle(GossipReceived(key(number).peer_id, encode_message(replace(announcement, machine=machine))))
    return find_voter_risk(stage.replica)


def test_doctor_warns_while_the_laptops_are_still_online() -> None:
    risk = assess(DESKTOP, LAPTOP, SLEEPER)
    assert "m2 (has a battery)" in risk.warning
    assert "m3 (often absent)" in risk.warning
    assert risk.fix.endswith("coterie voters set 'peer 1'")
    [check] = check_voters(replace(FakeDaemon().get_status(), voters_warning=risk.warning, voters_fix=risk.fix))
    assert (check.level, check.value, check.fix) == ("warn", *risk)


def test_the_fix_prefers_servers_and_needs_a_machine_that_stays_on() -> None:
    assert assess(LAPTOP, LAPTOP, DESKTOP, LAPTOP, servers=(4,)).fix.endswith("coterie voters set m4")
    assert assess(LAPTOP, LAPTOP).fix.endswith("coterie invite --server")


def test_no_warning_if_the_quorum_does_not_need_the_laptops() -> None:
    assert assess(LAPTOP) == assess(DESKTOP, LAPTOP) == assess(DESKTOP, DESKTOP, LAPTOP) == VoterRisk()
    assert assess(DESKTOP, LAPTOP, LAPTOP, voters=(1,)) == VoterRisk()


def test_protocol_versions_name_releases() -> None:
    assert [name_release(version) for version in (1, 2, 4, 5, 6, 7)] == ["0.1", "0.2", "0.2", "0.3", "0.4", "0.5"]
    assert [name_release(version) for version in (8, 9, 10)] == ["0.6", "0.7", "0.8"]
    assert name_release(VERSION + 1) == "newer"


def build_deployment(condition: str, is_called: bool) -> SubmitRequest:
    jobs = f'test: {{{STEPS}}}, deploy: {{needs: test, if: "{condition}", environment: prod, {STEPS}}}'
    files = {"called.yml": f"on: workflow_call\njobs: {{{jobs}}}"} if is_called else {}
    jobs = "call: {uses: ./.github/workflows/called.yml}" if is_called else jobs
    return build_request(WorkflowCase(f"on: push\njobs: {{{jobs}}}", files=files))


@pytest.mark.parametrize("is_called", [False, True])
async def test_only_a_deployment_whose_condition_holds_waits_for_a_quorum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_called: bool
) -> None:
    def is_blocked(view: RunView) -> bool:
        return any(job.reason.startswith("waiting for a quorum") for job in view.jobs)

    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(protected=True))
        monkeypatch.setattr("coterie_protocols.scheduling.finality.quorum.Quorum.is_reachable", lambda *_: False)
        run = (await cluster.service.submit(build_deployment("needs.test.result == 'failure'", is_called))).run
        view = await cluster.wait_until(run, lambda view: view.ended_at or is_blocked(view))
        assert (view.status, [job.status for job in view.jobs if job.job.endswith("deploy")]) == (
            "success",
            ["skipped"],
        )

        run = (await cluster.service.submit(build_deployment("needs.test.result == 'success'", is_called))).run
        view = await cluster.wait_until(run, is_blocked)
        [job] = [job for job in view.jobs if job.job.endswith("deploy")]
        assert job.is_protected
        assert "starts when the voters return; unreachable voters: home" in job.reason
        assert "deploy will start when the voters return; unreachable: home" in view.finality_note
        [report] = build_reports(view, COMMIT, {}, {job.id: "deploy"})
        assert report.description.startswith(job.reason)

        row = await OverviewService(cluster.service).get_row(run)
        assert describe_row(asdict(row)).failure == job.reason
        deployments = await OverviewService(cluster.service).list_deployments(row.repository)
        assert [(item.run, item.environments, item.reason) for item in deployments.waiting] == [
            (run, ("prod",), job.reason)
        ]
        assert format_run_line(asdict(view)).endswith(f"\n| {view.finality_note}")
        client = Mock(
            members=lambda: {"members": [], "former": []}, status=lambda: {"coterie_name": ""}, executions=lambda *_: []
        )
        top = build_overview(client, [asdict(view)])
        assert job.reason in [queued["reason"] for queued in top["queue"]]
