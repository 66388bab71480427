"""Tests that an environment's shared rules do not disappear while its secrets remain, whatever happens to an admin."""

from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.repository_records import save_repository
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.clock.ops import Note
from coterie_protocols.scheduling.notes import SHARED_TOPIC_PREFIX
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.shared_values import SharedRecord
from daemon.cluster.test_shared_values import ADMIN, APP, DEPLOY, FETCHED, NEWCOMER, PUSH, WORKER, Member, Team
from protocols.builders import key

SIDE = replace(PUSH, git=RunMetadata(ref="refs/heads/side"))
SHORT, LONG = ("main",), ("main", "release/" + "x" * 190, "hotfix/" + "y" * 190)


@pytest.fixture
async def team(tmp_path: Path) -> Team:
    team = Team(tmp_path)
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        await admin.shared.set_value("secret", APP.name, "prod", "KEY", "protected")
    return team


async def set_branches(member: Member, branches: tuple[str, ...], repository: str = APP.name) -> None:
    await member.shared.set_environment(EnvironmentView("prod", repository, branches, (), ()))


@pytest.mark.parametrize(("lost", "restored"), list(product(([SHORT], [LONG], [LONG, SHORT]), ([SHORT], [LONG]))))
async def test_rules_survive_the_merge_of_a_restored_admins_histories(
    team: Team, lost: list[tuple[str, ...]], restored: list[tuple[str, ...]], autojump_clock: MockClock
) -> None:
    history = team.history
    async with team.start(ADMIN) as admin:
        await set_branches(admin, ("first",))
    backup, tips, written = list(history.events), dict(history.last), []
    for name, changes in (("lost", lost), ("restored", restored)):
        history.events, history.last = list(backup), dict(tips)
        async with team.start(ADMIN) as admin:
            for branches in changes:
                await set_branches(admin, (*branches, name))
        written += history.events[len(backup) :]
    history.events = list({event.cid: event for event in (*backup, *written)}.values())
    async with team.start(WORKER) as worker:
        listed = [view.branches for view in worker.shared.list_environments()]
        assert listed in ([(*lost[-1], "lost")], [(*restored[-1], "restored")])
        denial, secrets = worker.start_job(await worker.submit(SIDE, FETCHED), submitter=WORKER)
        assert ("restricted to the branches" in denial, secrets) == (True, {})


@pytest.mark.parametrize("voided", [["set"], ["remove"], ["set", "set", "remove"]])
async def test_removing_an_admin_keeps_the_rules_that_it_set_before(
    team: Team, voided: list[str], autojump_clock: MockClock
) -> None:
    team.history.join(NEWCOMER, "admin", "submit")
    async with team.start(NEWCOMER) as stolen:
        await set_branches(stolen, SHORT)
    last_valid = team.history.last[key(NEWCOMER).peer_id]
    async with team.start(NEWCOMER) as stolen:
        for number, command in enumerate(voided):
            if command == "set":
                await set_branches(stolen, ("**", str(number)))
            else:
                await stolen.shared.remove("environment", APP.name, "prod")
    team.history.remove(ADMIN, NEWCOMER, last_valid)
    async with team.start(ADMIN) as admin:
        denial, secrets = admin.start_job(await admin.submit(SIDE, FETCHED))
        assert ("restricted to the branch main" in denial, secrets) == (True, {})


@pytest.mark.parametrize("repository", ["", APP.name])
@pytest.mark.parametrize("environment", ["prod", "${{ 'prod' }}"])
async def test_unreadable_rules_close_their_environment(
    team: Team, repository: str, environment: str, autojump_clock: MockClock
) -> None:
    request = replace(PUSH, text=DEPLOY.replace("environment: prod", f"environment: {environment}"))
    async with team.start(ADMIN) as admin:
        waiting = await admin.submit(request, FETCHED)
        plan = admin.read_plan(waiting)
    rules = SharedRecord("environment", APP.id if repository else "", "prod", "")
    team.history.write(ADMIN, Note(f"{SHARED_TOPIC_PREFIX}index", {rules.id: "slot checksum"}))
    async with team.start(ADMIN) as admin:
        for denial, secrets in (admin.start_job(waiting, plan), admin.start_job(await admin.submit(request, FETCHED))):
            assert ("its shared rules are unreadable" in denial, secrets) == (True, {})
        ((_, fix),) = admin.shared.explain_closed_environments()
        assert "coterie environment set prod --shared" in fix
        assert (APP.name in fix) == bool(repository)
        await set_branches(admin, SHORT, repository)
        assert admin.start_job(waiting, plan) == ("", {"KEY": "protected"})
        assert not list(admin.shared.explain_closed_environments())
