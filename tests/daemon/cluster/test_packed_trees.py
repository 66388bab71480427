"""Tests that a source tree whose files are only in its Git pack never results in an empty checkout."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.actions.runner.job_helpers.git import checkout
from coterie.cluster.secrets.views import EnvironmentView
from coterie.source.tree import pack_for_run
from coterie_protocols.clock.ops import RULES_V2, TaskSpec
from coterie_protocols.errors import UserError
from coterie_protocols.names import COMMAND_LABEL, RELEASE_LABEL, STATE_LABEL
from coterie_protocols.policy import ALLOW_ALL
from coterie_protocols.scheduling.claims.reserved_tasks import reserve_tasks
from coterie_protocols.sync.messages import COMMAND_VERSION, VERSION
from daemon.cluster.test_debug_runs import get_op
from daemon.cluster.test_rerun_authority import poll_in_new_team, rerun
from daemon.cluster.test_shared_values import ADMIN, PUSH, WORKER, Team
from protocols.builders import key
from support.checkout_harness import CheckoutHarness
from support.service_harness import REQUEST


def pack(directory: Path, *, for_others: bool) -> Path:
    (directory / "checkout").mkdir()
    pack_for_run(CheckoutHarness(directory / "checkout").root, directory / "source.tar", [], for_others)
    return directory / "source.tar"


@pytest.mark.slow
@pytest.mark.parametrize("has_plain_files", [False, True])
async def test_older_members_cannot_take_the_jobs(
    has_plain_files: bool, tmp_path: Path, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    async with team.start(ADMIN) as admin:
        run = await admin.harness.service.submit(REQUEST, pack(tmp_path, for_others=has_plain_files))
        op = get_op(admin.harness, run.run)
    combinations = reserve_tasks(replace(op, rules=RULES_V2), [TaskSpec("a (1)", "a", (), ())])  # as in a later rerun
    assert {RELEASE_LABEL in task.labels for task in (*op.tasks, *combinations)} == {not has_plain_files}


async def test_older_members_expand_no_placeholder(tmp_path: Path, autojump_clock: MockClock) -> None:
    """Release 0.3.0 can run the jobs, but would not reserve those that replace a matrix or a gate."""
    team, _ = await poll_in_new_team(tmp_path, {})
    matrix = "  m: {needs: deploy, runs-on: x, strategy: {matrix: '${{ needs.deploy.outputs.m }}'}, steps: [{run: x}]}"
    async with team.start(ADMIN) as admin:
        service, capacity = admin.harness.service, admin.harness.peer_harness.replica.capacity
        run = (await service.submit(replace(PUSH, text=PUSH.text + matrix), pack(tmp_path, for_others=False))).run
        await service.cancel(run, "")
        _, placeholder = get_op(admin.harness, run).tasks
        assert (capacity.offers(key(WORKER).peer_id, placeholder.labels), placeholder.requested_labels) == (False, ())

        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (key(WORKER).peer_id,)))
        with pytest.raises(UserError, match=f"older release: peer {WORKER}"):
            await rerun(admin, run)
        admin.receive_announcement(WORKER, ALLOW_ALL, VERSION)
        assert capacity.offers(key(WORKER).peer_id, placeholder.labels)
        op = replace(get_op(admin.harness, await rerun(admin, run)), rules=RULES_V2)
    assert RELEASE_LABEL in reserve_tasks(op, [TaskSpec("deploy", "deploy", (), ())])[0].labels


async def test_only_upgraded_members_offer_the_label_of_commands(tmp_path: Path, autojump_clock: MockClock) -> None:
    task = TaskSpec("job", "job", (), (COMMAND_LABEL, STATE_LABEL))
    assert task.requested_labels == ()
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        capacity, worker = admin.harness.peer_harness.replica.capacity, key(WORKER).peer_id
        admin.receive_announcement(WORKER, ALLOW_ALL, COMMAND_VERSION - 1)
        assert capacity.offers(worker, [STATE_LABEL])
        assert not capacity.offers(worker, task.labels)
        admin.receive_announcement(WORKER, ALLOW_ALL, COMMAND_VERSION)
        assert capacity.offers(worker, task.labels)


def test_checkout_without_git_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive = pack(tmp_path, for_others=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UserError, match="git is not installed"):
        checkout._read_history(archive)
