"""A rerun adopts nothing that another member could have forged, and lends no stored secret to that member's files."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.actions.runner.built_in.fork_checkout import selects_dependabot
from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.reruns import SecretsMissing
from coterie.cluster.triggers.workflow_runs import build_workflow_run_event
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.op_limits import OP_BYTES_MAX, find_op_error
from coterie_protocols.clock.ops import Rerun, RunFacts, RunId, Submit, TriggerKey
from coterie_protocols.encoding import encode
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from coterie_protocols.scheduling.claims.task_facts import ON_BEHALF_OF_INPUT, list_requesters
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_debug_runs import PLAIN, get_op
from daemon.cluster.test_rerun_authority import copy_blobs, poll_in_new_team, rerun
from daemon.cluster.test_shared_values import ADMIN, FETCHED, PUSH, SUBMITTER, WORKER, Member
from protocols.builders import key


async def write_ended(member: Member, op: Submit) -> RunId:
    """Submit an op as it is, as a modified release could, and cancel its run."""
    run = await member.harness.service.peer.node.submit(op)
    await member.harness.service.cancel(run, "")
    return run


async def test_a_poller_repeats_the_first_run_and_not_a_submitters_copy(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, other = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        first = await admin.submit(replace(PLAIN, git=PLAIN.git.with_requester(key(SUBMITTER).peer_id)), FETCHED)
        await admin.harness.service.cancel(first, "")
        op = get_op(admin.harness, first)
    async with team.start(SUBMITTER) as submitter:
        tasks = tuple(replace(task, labels=("chosen",)) for task in op.tasks)
        forged = await write_ended(submitter, replace(op, inputs={}, tasks=tasks, rerun=Rerun(first, 2, first=other)))
    async with team.start(ADMIN) as admin:
        again = get_op(admin.harness, await rerun(admin, forged))
    assert (again.facts, again.tasks, again.rerun.first) == (op.facts, op.tasks, first)
    assert list_requesters(again) == (key(SUBMITTER).peer_id,)


async def test_a_rerun_keeps_no_false_facts_if_its_own_do_not_fit(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        request = replace(PLAIN, file="f" * 250, git=PLAIN.git | RunMetadata(ref="r" * 250))
        op = replace(await submitter.harness.submitter.build_op(request, None), facts=RunFacts(provenance=FETCHED))
        while len(encode(op_to_value(op))) < OP_BYTES_MAX - 550:
            room = min(OP_BYTES_MAX - 500 - len(encode(op_to_value(op))), 4000)
            op = replace(op, inputs={**op.inputs, str(len(op.inputs)): "x" * room})
        assert not find_op_error(op)
        forged = await write_ended(submitter, op)
    copy_blobs(tmp_path, SUBMITTER, ADMIN)
    async with team.start(ADMIN) as admin:
        with pytest.raises(UserError, match="the limit is"):
            await rerun(admin, forged)


@pytest.mark.parametrize(
    "provenance",
    [None, replace(FETCHED, repository_id="another"), replace(FETCHED, is_fork=True), replace(FETCHED, is_shadow=True)],
)
async def test_a_rerun_that_selects_other_shared_secrets_is_not_reported(
    tmp_path: Path, provenance: object, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        op, runs = get_op(submitter.harness, first), submitter.harness.peer_harness.replica.runs
        op = replace(op, trigger_key=None, rerun=Rerun(first, 2))
        assert runs.is_faithful_rerun(runs.get(await write_ended(submitter, op)))
        forged = await write_ended(submitter, replace(op, facts=replace(op.facts, provenance=provenance)))
        assert not runs.is_faithful_rerun(runs.get(forged))


async def test_a_debug_rerun_gives_no_local_secret_to_another_members_files(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, fetched = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        foreign, unchanged = await submitter.submit(PLAIN), await rerun(submitter, fetched)
        await submitter.harness.service.cancel(foreign, "")
    copy_blobs(tmp_path, SUBMITTER, ADMIN)
    async with team.start(ADMIN) as admin:
        admin.harness.service.values.secrets.set("KEY", "", "local")
        for run, names in (
            (foreign, {"TOKEN"}),
            (await rerun(admin, foreign), {"TOKEN"}),
            (fetched, {"TOKEN", "KEY"}),
            (unchanged, {"TOKEN", "KEY"}),
        ):
            debugged = await admin.harness.service.rerun(run, RerunRequest(pause_s=60))
            assert admin.start_job(debugged.run)[1].keys() == names


async def test_a_rerun_takes_only_the_stored_secrets_that_its_own_run_had(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    request = replace(PLAIN, text=PLAIN.text + "env: {A: '${{ secrets.LATER }}'}\n")
    async with team.start(WORKER) as worker:
        foreign = await worker.submit(request)
        await worker.harness.service.cancel(foreign, "")
    copy_blobs(tmp_path, WORKER, SUBMITTER)
    async with team.start(SUBMITTER) as submitter:
        submitter.harness.service.values.secrets.set("KEY", "", "stored")
        own = await submitter.submit(request)
        await submitter.harness.service.cancel(own, "")
        submitter.harness.service.values.secrets.set("LATER", "", "stored")
        again = await rerun(submitter, own, TOKEN="passed")
        with pytest.raises(SecretsMissing, match=r"\(KEY\)"):
            await rerun(submitter, await rerun(submitter, foreign, KEY="a placeholder"), TOKEN="passed")
    copy_blobs(tmp_path, SUBMITTER, WORKER)
    async with team.start(WORKER) as worker:
        assert worker.start_job(again, submitter=SUBMITTER)[1].keys() == {"KEY", "TOKEN"}


async def test_a_submitter_cannot_hide_behind_another_requester(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        op, service = await submitter.harness.submitter.build_op(PLAIN, None), submitter.harness.service
        named = await write_ended(submitter, replace(op, inputs={ON_BEHALF_OF_INPUT: key(WORKER).peer_id}))
        assert f"peer {WORKER} and " in service.run(named).authority
        op = await submitter.harness.submitter.build_op(
            replace(PLAIN, file=APPROVAL_FILE), None, TriggerKey("app-id/fork-approval", "pull_request/1"), FETCHED
        )
        assert service.run(await write_ended(submitter, op)).authority.startswith("files that a machine submitted")


async def test_the_authority_names_the_cache_scopes_and_everyone_who_asked(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    git = RunMetadata(ref="refs/pull/3/merge", default_branch="main", actor="eve")
    async with team.start(ADMIN) as admin:
        provenance = replace(FETCHED, is_fork=True, pull_request=3)
        request, trigger = replace(PLAIN, event="pull_request", git=git), TriggerKey("ci.yml", "pull")
        fork = await write_ended(admin, await admin.harness.submitter.build_op(request, None, trigger, provenance))
        authority = admin.harness.service.run(fork).authority
    restores = "restores caches of refs/pull/3/merge:fork and main"
    assert f"; {restores}, and saves them for refs/pull/3/merge:fork" in authority
    assert authority.endswith("; requested by eve")
    copy_blobs(tmp_path, ADMIN, SUBMITTER)
    async with team.start(SUBMITTER) as submitter:
        service, replica = submitter.harness.service, submitter.harness.peer_harness.replica
        authority = service.run(await rerun(submitter, fork)).authority
        assert f"; {restores}, and saves none" in authority
        assert authority.endswith(f"; requested by eve, rerun by {replica.members.get_name(replica.me)}")
        submitted = service.run(await submitter.submit(PLAIN)).authority
        assert "submitted runs' caches of main, and saves them for main, only for this submitter" in submitted


async def test_the_plan_reveals_dependabots_code_that_an_older_poller_did_not_declare(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    request = replace(PLAIN, git=RunMetadata(ref="refs/heads/update", default_branch="main", actor="dependabot[bot]"))
    async with team.start(ADMIN) as admin:
        op = await admin.harness.submitter.build_op(request, None, provenance=FETCHED)
        view = admin.harness.service.run(await write_ended(admin, replace(op, facts=replace(op.facts, untrusted=""))))
        assert {item.run: item.authority for item in admin.harness.service.list_runs(2)}[view.run] == view.authority
    assert view.authority.startswith("untrusted code from Dependabot")


async def test_a_workflow_run_names_the_member_that_reran(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        first = await admin.submit(replace(PLAIN, git=PLAIN.git | RunMetadata(actor="eve")), FETCHED)
        await admin.harness.service.cancel(first, "")
        runs = admin.harness.peer_harness.replica.runs
        for run, name in ((first, "eve"), (await rerun(admin, first), key(ADMIN).peer_id)):
            event = build_workflow_run_event("completed", runs.get(run), admin.read_plan(run), runs)["workflow_run"]
            assert (event["actor"]["login"], event["triggering_actor"]["login"]) == ("eve", name)


@pytest.mark.parametrize("ref_name", ["", "main"])
async def test_a_workflow_run_recognizes_dependabots_commit_under_another_name(
    tmp_path: Path, autojump_clock: MockClock, ref_name: str
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    git = RunMetadata(sha="ab" * 20, ref_name=ref_name, dependabot_ref="refs/heads/dependabot/pip/trio-1")
    async with team.start(ADMIN) as admin:
        run = await admin.submit(replace(PLAIN, git=git))
        runs = admin.harness.peer_harness.replica.runs
        event = build_workflow_run_event("requested", runs.get(run), admin.read_plan(run), runs)
    assert selects_dependabot("workflow_run", event, git.sha)


async def test_a_debug_rerun_is_denied_an_environment_with_rules_for_a_directory(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        service = admin.harness.service
        service.values.environments.set("prod", str(tmp_path), EnvironmentRules(("main",)))
        service.values.secrets.set("KEY", "prod", "local")
        first = await admin.submit(replace(PUSH, repositories=(str(tmp_path),)))
        await service.cancel(first, "")
        assert admin.start_job(first) == ("", {"KEY": "local"})
        debugged = await service.rerun(first, RerunRequest(pause_s=60))
        assert "a debug run cannot use the environment prod" in admin.start_job(debugged.run)[0]
