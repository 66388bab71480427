"""What a rerun keeps of a fetched run's authority and secrets, depending on who requests it."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.reruns import SecretsMissing
from coterie.cluster.secrets import value_store
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.clock.ops import RunId, TriggerKey
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed
from coterie_protocols.workflow.authority.job_authority import JobAuthority, get_planned_authority
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import seal
from coterie_protocols.workflow.secrets.secret_usage import find_secret_usage
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE
from daemon.cluster.test_debug_runs import PLAIN, poll
from daemon.cluster.test_shared_values import ADMIN, APP, FETCHED, SUBMITTER, WORKER, Member, Team
from protocols.builders import key


async def poll_in_new_team(directory: Path, secrets: dict[str, str], text: str = PLAIN.text) -> tuple[Team, RunId]:
    """Return a team with the shared secret TOKEN, and a fetched run that has ended."""
    team = Team(directory)
    for number in (WORKER, SUBMITTER):
        async with team.start(number):
            await wait_all_tasks_blocked()
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        await admin.shared.set_value("secret", APP.name, "", "TOKEN", "shared")
        run = await poll(admin, replace(PLAIN, text=text, secrets=secrets))
    copy_blobs(directory, ADMIN, SUBMITTER)
    return team, run


def copy_blobs(directory: Path, source: int, target: int) -> None:
    shutil.copytree(directory / str(source) / "blobs", directory / str(target) / "blobs", dirs_exist_ok=True)


async def rerun(member: Member, run: str, **secrets: str) -> str:
    """Rerun a run, and cancel the rerun."""
    started = await member.harness.service.rerun(run, RerunRequest(secrets=secrets))
    await member.harness.service.cancel(started.run, "")
    return started.run


def resolve_authority(member: Member, run: str) -> JobAuthority:
    """Return the authority that the run's job would have on `member`."""
    peer, author = member.harness.peer_harness.peer, key(ADMIN).peer_id
    task = StartTask(RunId(run), "deploy", "deploy", 1, Cid(""), "job", "", "push", author, Cid(""), None, {}, {})
    return get_planned_authority(JobValueResolver(member.store, peer.node).resolve(task, member.read_plan(run), {})[0])


@pytest.mark.parametrize("secrets", [{}, {"KEY": "injected"}, {"KEY": "injected", "TOKEN": "injected"}])
async def test_only_a_pollers_rerun_saves_the_caches_of_a_fetched_run(
    tmp_path: Path, secrets: dict[str, str], autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        by_submitter = await rerun(submitter, first, **secrets)
    copy_blobs(tmp_path, SUBMITTER, ADMIN)
    async with team.start(ADMIN) as admin:
        fetched, reduced = resolve_authority(admin, first), resolve_authority(admin, by_submitter)
        assert (fetched.is_fetched, reduced.is_fetched) == (True, False)
        if secrets:
            assert set(reduced.cache_scopes).isdisjoint(fetched.cache_scopes)
        else:
            assert "save" not in reduced.limit_cache_access(fetched.cache_access)
        assert resolve_authority(admin, await rerun(admin, first, **secrets)) == fetched
        assert resolve_authority(admin, await rerun(admin, by_submitter)) == (reduced if secrets else fetched)


async def test_an_admins_rerun_does_not_confirm_a_false_claim(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        op = await submitter.harness.submitter.build_op(
            PLAIN, None, provenance=replace(APP.build_provenance(), is_fetched=True)
        )
        forged = await submitter.harness.service.peer.node.submit(op)
        await submitter.harness.service.cancel(forged, "")
    copy_blobs(tmp_path, SUBMITTER, ADMIN)
    async with team.start(ADMIN) as admin:
        assert not resolve_authority(admin, await rerun(admin, forged)).is_fetched


async def test_a_rerun_overrides_a_shared_secret_and_never_asks_for_one(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {"KEY": "own"})
    async with team.start(ADMIN) as admin:
        assert admin.start_job(await rerun(admin, first, token="new"))[1] == {"KEY": "own", "TOKEN": "new"}
        assert admin.start_job(await rerun(admin, first, KEY="new"))[1] == {"KEY": "new", "TOKEN": "shared"}
    async with team.start(SUBMITTER) as submitter:
        with pytest.raises(SecretsMissing, match=r"\(KEY\)"):
            await rerun(submitter, first)


@pytest.mark.parametrize("scope", [DEPENDABOT_SCOPE, "unused"])
async def test_a_rerun_that_reads_all_secrets_asks_for_no_shared_one(
    tmp_path: Path, scope: str, autojump_clock: MockClock
) -> None:
    text = PLAIN.text + "env: {ALL: '${{ toJSON(secrets) }}', BOT: '${{ secrets.BOT }}'}\n"
    team, first = await poll_in_new_team(tmp_path, {"KEY": "own"}, text)
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", APP.name, scope, "BOT", "released")
    async with team.start(SUBMITTER) as submitter:
        with pytest.raises(SecretsMissing, match=r"\(KEY\)"):
            await rerun(submitter, first)
        await rerun(submitter, first, KEY="mine")


async def test_a_submitters_rerun_warns_that_an_approval_may_not_suffice(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (key(ADMIN).peer_id,)))
        first = await admin.submit(provenance=FETCHED)
        await admin.harness.service.cancel(first, "")
        assert admin.harness.service.run(await rerun(admin, first)).warnings == ()
    copy_blobs(tmp_path, ADMIN, SUBMITTER)
    async with team.start(SUBMITTER) as submitter:
        (warning,) = (await submitter.harness.service.rerun(first, RerunRequest())).warnings
        assert f"even if it is approved; rerun {first}" in warning


@pytest.mark.parametrize("lists_names", [True, False], ids=["current", "sealed by an older release"])
async def test_a_rerun_asks_only_for_secrets_that_the_run_had(
    tmp_path: Path, lists_names: bool, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(value_store, "seal", lambda *arguments, **_: seal(*arguments, lists_names=lists_names))
    text = PLAIN.text + "env: {A: '${{ secrets.NEVER_SET }}', B: '${{ secrets.GITEA_TOKEN }}'}\n"
    team, first = await poll_in_new_team(tmp_path, {"KEY": "own"}, text)
    async with team.start(SUBMITTER) as submitter:
        with pytest.raises(SecretsMissing, match=r"\(KEY\)" if lists_names else r"\(KEY, NEVER_SET\)"):
            await rerun(submitter, first)


@pytest.mark.parametrize("is_fork", [True, False], ids=["fork", "dependabot"])
async def test_only_an_admin_can_pass_a_secret_to_untrusted_code(
    tmp_path: Path, is_fork: bool, autojump_clock: MockClock
) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    request = replace(PLAIN, event="pull_request", git=RunMetadata(ref="refs/heads/dependabot/pip/trio"))
    passed = RerunRequest(secrets={"KEY": "mine"})
    async with team.start(ADMIN) as admin:
        service, provenance = admin.harness.service, replace(FETCHED, is_fork=is_fork)
        first = await service.peer.node.submit(
            await admin.harness.submitter.build_op(request, None, TriggerKey("ci.yml", "pull"), provenance)
        )
        await service.cancel(first, "")
        for refused in (passed, replace(passed, pause_s=60)):
            with pytest.raises(NotAllowed, match="could read the secrets"):
                await service.rerun(first, refused)
        allowed = (await service.rerun(first, replace(passed, allow_untrusted=True))).run
        await service.cancel(allowed, "")
        assert admin.start_job(allowed)[1] == {"KEY": "mine"}
        assert resolve_authority(admin, first).cache_access == {"restore", "save"}
        assert not resolve_authority(admin, allowed).cache_access, "other commits share the scope"
        assert not resolve_authority(admin, allowed).cache_access_max
        assert admin.start_job(await rerun(admin, allowed))[1] == {}, "the consent covers one rerun"
    copy_blobs(tmp_path, ADMIN, WORKER)
    async with team.start(WORKER) as worker:
        with pytest.raises(NotAllowed, match="could read the secrets"):
            await worker.harness.service.rerun(first, replace(passed, allow_untrusted=True))


async def test_no_rerun_gives_secrets_to_a_shadow_run(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        service, passed = admin.harness.service, RerunRequest(secrets={"KEY": "mine"}, allow_untrusted=True)
        first = await admin.submit(PLAIN, replace(FETCHED, is_shadow=True))
        await service.cancel(first, "")
        for refused in (passed, replace(passed, pause_s=60)):
            with pytest.raises(NotAllowed, match="shadow run"):
                await service.rerun(first, refused)
        for pause_s in (0, 60):
            repeated = (await service.rerun(first, RerunRequest(pause_s=pause_s))).run
            await service.cancel(repeated, "")
            assert not resolve_authority(admin, repeated).gets_credentials
            sealed = service.values.seal_secrets(  # as an older member's rerun does
                find_secret_usage([PLAIN.text]), passed.secrets, key(ADMIN).peer_id, [key(ADMIN).peer_id], {}
            )
            assert sealed
            assert admin.start_job(repeated, replace(admin.read_plan(repeated), secrets=sealed))[1] == {}
