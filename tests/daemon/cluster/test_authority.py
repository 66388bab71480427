"""What a coterie shows and enforces about a run's requester and about older members."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.actions.runner.built_in.fork_checkout import selects_dependabot, selects_fork
from coterie.cluster.health_checks import check_isolation
from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import RerunRequest
from coterie.cluster.status_views import IsolationView
from coterie.cluster.triggers.workflow_runs import build_workflow_run_event
from coterie.forge.reporting.commit_runs import find_commit, list_commit_runs
from coterie_protocols.clock.ops import Rerun, RunId, TriggerKey
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.policy import Policy, find_policy_violation
from coterie_protocols.replica.finality.promises import LOST_HISTORY_PROMISES, Promises
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from coterie_protocols.scheduling.claims.task_facts import collect_task_facts
from coterie_protocols.sync.messages import VERSION
from daemon.cluster.test_debug_runs import PLAIN, SHA, poll
from daemon.cluster.test_shared_values import ADMIN, APP, FETCHED, PUSH, SUBMITTER, WORKER, Team
from protocols.builders import key


async def test_a_dispatch_and_its_rerun_count_as_their_requesters(tmp_path: Path, autojump_clock: MockClock) -> None:
    poller, request = key(ADMIN).peer_id, replace(PUSH, git=PUSH.git.with_requester(key(SUBMITTER).peer_id))
    async with Team(tmp_path).start(ADMIN) as admin:
        service, runs = admin.harness.service, admin.harness.peer_harness.replica.runs
        dispatched, claimed_by_a_client = await admin.submit(request, FETCHED), await admin.submit(request)
        await service.peer.node.cancel(dispatched, "")
        rerun = (await service.rerun(dispatched, RerunRequest())).run
        for run, is_requested in ((dispatched, True), (rerun, True), (claimed_by_a_client, False)):
            op = runs.get(run).submission.op
            facts = collect_task_facts(op, (poller,), op.tasks[0])
            assert bool(find_policy_violation(Policy(submitters=(poller,)), facts)) == is_requested
            assert (f"requested by peer {SUBMITTER}" in service.run(run).authority) == is_requested


@pytest.mark.parametrize("change", ["", "secret", "source", "tasks", "environment"])
async def test_a_submitters_rerun_is_reported_only_if_it_changes_nothing(
    tmp_path: Path, change: str, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        await admin.shared.set_value("secret", APP.name, "", "token", "shared")
        first = await poll(admin, replace(PLAIN, text=PUSH.text) if change == "environment" else PLAIN)
        op = admin.harness.peer_harness.replica.runs.get(first).submission.op
        plan = admin.harness.blobs.read_bytes(op.plan)
    async with team.start(SUBMITTER) as submitter:
        service = submitter.harness.service
        submitter.harness.blobs.put(plan)
        if change in ("", "secret", "environment"):
            secrets = {"TOKEN": "mine"} if change == "secret" else {}
            rerun = (await service.rerun(first, RerunRequest(secrets=secrets))).run
        else:  # as a modified release could
            excused = tuple(replace(task, continue_on_error=True) for task in op.tasks)
            forged = replace(op, source=op.plan) if change == "source" else replace(op, tasks=excused)
            rerun = await service.peer.node.submit(replace(forged, trigger_key=None, rerun=Rerun(first, 2)))
        await service.cancel(rerun, "")
        replica = submitter.harness.peer_harness.replica
        plan = submitter.harness.blobs.read_bytes(replica.runs.get(RunId(rerun)).submission.op.plan)
        assert any("not reported" in warning for warning in service.run(rerun).warnings) == bool(change)
    async with team.start(ADMIN) as admin:
        admin.harness.blobs.put(plan)
        replica = admin.harness.peer_harness.replica
        queries = replica.runs, replica.coterie.repositories
        commit = find_commit(replica.runs.get(first), *queries)
        assert [run.id for run in list_commit_runs(commit, *queries)] == [first if change else rerun]
        again = (await admin.harness.service.rerun(rerun, RerunRequest(failed=True))).run
        assert [run.id for run in list_commit_runs(commit, *queries)] == [first if change else again]


@pytest.mark.parametrize("is_merged", [False, True])
async def test_dependabots_commit_is_recognized_in_a_clone_without_its_branch(
    tmp_path: Path, is_merged: bool, autojump_clock: MockClock
) -> None:
    cursors = {"refs/heads/dependabot/pip/trio": SHA, "refs/heads/main": SHA if is_merged else "f" * 40}
    async with Team(tmp_path).start(ADMIN) as admin:
        service = admin.harness.service
        await save_repository(service.peer.node, replace(APP, default_branch="main"))
        await service.peer.node.write_notes(APP.cursor_topic, cursors)
        assert ("Dependabot" in service.run(await admin.submit(PLAIN)).authority) != is_merged
        assert "Dependabot" not in service.run(await admin.submit(replace(PLAIN, git=PUSH.git))).authority


@pytest.mark.parametrize("number", [ADMIN, WORKER])
async def test_a_member_that_lost_the_shared_rules_submits_no_job_with_an_environment(
    tmp_path: Path, number: int, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    restore = Promises.restore
    monkeypatch.setattr(Promises, "restore", lambda self, _: restore(self, LOST_HISTORY_PROMISES))
    team = Team(tmp_path)
    team.version, team.policies = VERSION, {}
    async with team.start(number) as member:
        with pytest.raises(TryLater, match="lost its database"):
            await member.submit(PUSH)
        run = await member.submit(PLAIN)
        assert member.harness.service.run(run).status == "queued"


async def test_a_rejected_fork_cannot_turn_green_through_a_rerun(tmp_path: Path, autojump_clock: MockClock) -> None:
    trigger = TriggerKey(f"{APP.id}/{APPROVAL_FILE}", f"pull_request/1/{SHA}")
    async with Team(tmp_path).start(ADMIN) as admin:
        service, replica = admin.harness.service, admin.harness.peer_harness.replica
        await save_repository(service.peer.node, APP)
        request = replace(PLAIN, file=APPROVAL_FILE, event="pull_request")
        op = await admin.harness.submitter.build_op(request, None, trigger, FETCHED)
        first = await service.peer.node.submit(op)
        await service.cancel(first, "")
        with pytest.raises(UserError, match="cannot be rerun"):
            await service.rerun(first, RerunRequest())
        await service.peer.node.submit(
            replace(op, trigger_key=None, rerun=Rerun(first, 2))
        )  # as an older release would
        queries = replica.runs, replica.coterie.repositories
        assert [run.id for run in list_commit_runs(find_commit(replica.runs.get(first), *queries), *queries)] == [first]


@pytest.mark.parametrize(("refused", "problem"), [({}, ""), ({"bwrap": "no namespaces"}, ""), ({}, "not isolated")])
def test_doctor_says_at_every_level_that_untrusted_jobs_are_declined(refused: dict[str, str], problem: str) -> None:
    declined = "; jobs from forks and Dependabot are declined, because of this (fix: that)"
    check = check_isolation(IsolationView("landlock", f"confined{declined}", refused, problem, ""))
    assert check.value.count(declined) == 1


@pytest.mark.parametrize("author", ["ada", "dependabot[bot]"])
async def test_a_workflow_run_knows_the_author_of_dependabots_pull_request(
    tmp_path: Path, author: str, autojump_clock: MockClock
) -> None:
    payload = {"pull_request": {"number": 1, "user": {"login": author}, "head": {"ref": "deps", "sha": SHA}}}
    async with Team(tmp_path).start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        run = await admin.submit(replace(PUSH, event="pull_request", payload=payload), FETCHED)
        runs = admin.harness.peer_harness.replica.runs
        event = build_workflow_run_event("requested", runs.get(run), admin.read_plan(run), runs)
    assert selects_dependabot("workflow_run", event, SHA) == (author != "ada")


@pytest.mark.parametrize("source", ["fork", "dependabot", "own"])
async def test_a_chain_of_workflow_runs_recognizes_the_code_that_caused_it(
    tmp_path: Path, source: str, autojump_clock: MockClock
) -> None:
    head = {"ref": "deps", "sha": "cd" * 20} | ({"repo": {"full_name": "eve/it"}} if source == "fork" else {})
    name, event = "pull_request", {"pull_request": {"number": 1, "user": {"login": f"{source}[bot]"}, "head": head}}
    async with Team(tmp_path).start(ADMIN) as admin:
        run, runs = await admin.submit(PUSH), admin.harness.peer_harness.replica.runs
        for _ in range(3):
            plan = replace(admin.read_plan(run), event=name, payload=event)
            name, event = "workflow_run", build_workflow_run_event("requested", runs.get(run), plan, runs)
            for ref in (head["sha"], "refs/pull/1/head"):
                assert selects_fork(name, event, "me/it", ref) == (source == "fork")
                assert selects_dependabot(name, event, ref) == (source == "dependabot")
    event["workflow_run"]["head_sha"] = head["sha"]  # the default branch has this commit
    assert not selects_fork(name, event, "me/it", head["sha"])
