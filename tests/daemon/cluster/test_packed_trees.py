"""Tests that a source tree whose files are only in its Git pack never results in an empty checkout."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.actions.runner.job_helpers.git import checkout
from coterie.source.tree import pack_for_run
from coterie_protocols.clock.ops import RULES_V2, TaskSpec
from coterie_protocols.errors import UserError
from coterie_protocols.names import RELEASE_LABEL
from coterie_protocols.scheduling.claims.reserved_tasks import reserve_tasks
from daemon.cluster.test_debug_runs import get_op
from daemon.cluster.test_rerun_authority import poll_in_new_team, rerun
from daemon.cluster.test_shared_values import ADMIN, PUSH, Team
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


async def test_a_rerun_reserves_the_tasks_that_replace_its_placeholders(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    matrix = "  m: {needs: deploy, runs-on: x, strategy: {matrix: '${{ needs.deploy.outputs.m }}'}, steps: [{run: x}]}"
    async with team.start(ADMIN) as admin:
        service = admin.harness.service
        run = (await service.submit(replace(PUSH, text=PUSH.text + matrix), pack(tmp_path, for_others=False))).run
        await service.cancel(run, "")
        _, placeholder = get_op(admin.harness, run).tasks
        assert placeholder.requested_labels == ()
        op = replace(get_op(admin.harness, await rerun(admin, run)), rules=RULES_V2)
    assert RELEASE_LABEL in reserve_tasks(op, [TaskSpec("deploy", "deploy", (), ())])[0].labels


def test_checkout_without_git_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive = pack(tmp_path, for_others=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(UserError, match="git is not installed"):
        checkout._read_history(archive)
