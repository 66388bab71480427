"""Tests for the secrets, variables and environment rules of a pattern of repositories."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import asdict, replace
from pathlib import Path

import pytest
import trio

from coterie.client.stored_values import filter_by_repository
from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.repository_records import delete_repository, save_repository
from coterie.cluster.secrets.repository_owners import confirm_owner, record_owner
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.secrets.views import EnvironmentView
from coterie.forge.sync.renames import list_rename_problems
from coterie_protocols.errors import UserError
from coterie_protocols.names import IMAGE_PLANNING_LABEL
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.scheduling.notes import SHARED_TOPIC_PREFIX
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.planning.task_specs import build_matrix_tasks
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_shared_values import ADMIN, PUSH, SUBMITTER, WORKER, Member, Team
from protocols.builders import key

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("autojump_clock")]

OWNER = "git.example.org/acme"
ALL, WEB = f"{OWNER}/*", f"{OWNER}/web-*"
APP = Repository("app-id", f"{OWNER}/web-app", "added", "gitea", visibility="private")
MAIN = EnvironmentView("prod", ALL, ("main",), (), ())


@asynccontextmanager
async def start_admin(directory: Path) -> AsyncGenerator[Member]:
    team = Team(directory)
    team.version, team.policies = VERSION, {}
    async with team.start(ADMIN) as admin:
        for number in (WORKER, SUBMITTER):
            admin.receive_announcement(number, ALLOW_ALL, VERSION)
        await record(admin, APP)
        yield admin


async def record(admin: Member, repository: Repository) -> None:
    await save_repository(admin.shared.node, repository)


async def push(
    admin: Member, repository: Repository = APP, branch: str = "main", **facts
) -> tuple[str, dict[str, str]]:
    """Return why a fetched push may not deploy, and its secrets."""
    request = replace(PUSH, git=RunMetadata(ref=f"refs/heads/{branch}"), repositories=(repository.name,))
    provenance = replace(repository.build_provenance(), is_fetched=True, **facts)
    return admin.start_job(await admin.submit(request, provenance))


async def set_secret(admin: Member, is_shared: bool, scope: str, value: str, environment="", public=False) -> None:
    if is_shared:
        await admin.shared.set_value("secret", scope, environment, "KEY", value, public)
    else:
        admin.shared.local.secrets.set("KEY", environment, value, scope, public)


def run_checks(admin: Member, name: str) -> list[str]:
    checks = HealthChecks(admin.harness.service, sharing=admin.shared).run_checks().checks
    return [check.value for check in checks if check.name == name]


async def test_the_most_specific_scope_wins_and_then_the_shared_value(tmp_path: Path) -> None:
    scopes = [(False, ""), (True, ""), (False, ALL), (False, WEB), (True, ALL), (True, WEB), (False, APP.name)]
    async with start_admin(tmp_path) as admin:
        for number, (is_shared, scope) in enumerate(scopes):
            await set_secret(admin, is_shared, scope, f"value {number}")
            assert await push(admin) == ("", {"KEY": f"value {number}"})
        await set_secret(admin, True, ALL, "the environment's", "prod")
        assert await push(admin) == ("", {"KEY": "the environment's"})


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_patterns_secret_needs_a_matching_private_record(tmp_path: Path, is_shared: bool) -> None:
    async with start_admin(tmp_path) as admin:
        await set_secret(admin, is_shared, ALL, "private")
        await admin.shared.set_value("variable", ALL, "", "REGION", "eu")
        assert (await push(admin))[1] == {"KEY": "private"}
        assert (await push(admin, is_fork=True))[1] == {}
        for claimed in (replace(APP, id="unrecorded"), replace(APP, id=ALL, name=ALL)):
            assert (await push(admin, claimed))[1] == {}
        for changes in ({"name": "git.example.org/other/web-app"}, {"host_type": "directory"}, {"visibility": ""}):
            await record(admin, changed := replace(APP, **changes))
            assert (await push(admin, changed))[1] == {}, changes
        await record(admin, replace(APP, visibility="public"))
        assert (await push(admin))[1] == {}
        assert admin.read_plan(await admin.submit(replace(PUSH, repositories=(APP.name,)))).variables[""] == {
            "REGION": "eu"
        }
        await set_secret(admin, is_shared, ALL, "public", public=True)
        assert (await push(admin))[1] == {"KEY": "public"}
        await delete_repository(admin.shared.node, APP.id)
        assert (await push(admin))[1] == {}


async def test_a_claim_unlocks_no_secret_of_a_patterns_environment(tmp_path: Path) -> None:
    async with start_admin(tmp_path) as admin:
        await admin.shared.set_environment(replace(MAIN, protected=False))
        await set_secret(admin, True, ALL, "deploy", "prod")
        assert await push(admin) == ("", {"KEY": "deploy"})
        denial, secrets = await push(admin, branch="side")
        assert ("restricted to the branch main" in denial, secrets) == (True, {})
        denial, secrets = admin.start_job(await admin.submit(replace(PUSH, repositories=(APP.name,))))
        assert ("only to commits that Coterie fetched" in denial, secrets) == (True, {})
        await admin.shared.set_environment(replace(MAIN, repository=APP.name, branches=("side",)))
        assert await push(admin, branch="side") == ("", {"KEY": "deploy"})


async def test_leaving_a_pattern_closes_its_environments(tmp_path: Path) -> None:
    moved = replace(APP, name="git.example.org/other/web-app", former_names=APP.name)
    async with start_admin(tmp_path) as admin:
        await admin.shared.set_environment(MAIN)
        await set_secret(admin, True, APP.name, "own", "prod")
        await record(admin, renamed := replace(APP, name=f"{OWNER}/site", former_names=APP.name))
        assert await push(admin, renamed) == ("", {"KEY": "own"})
        await record(admin, moved)
        denial, secrets = await push(admin, moved, "side")
        assert (f"is closed, because its rules were set for {ALL}" in denial, secrets) == (True, {})
        assert len(run_checks(admin, "environment rules")) == 1
        assert len(list(list_rename_problems(admin.shared.node, moved, {ALL}, ()))) == 1
        await admin.shared.set_environment(replace(MAIN, repository=moved.name))
        assert await push(admin, moved) == ("", {"KEY": "own"})


async def test_unreadable_rules_of_a_pattern_close_their_environment(tmp_path: Path) -> None:
    async with start_admin(tmp_path) as admin:
        await admin.shared.set_environment(replace(MAIN, repository=WEB))
        (id_,) = admin.store.records.read_all()
        await set_secret(admin, True, APP.name, "own", "prod")
        node, topic = admin.shared.node, f"{SHARED_TOPIC_PREFIX}index"
        await node.write_notes(topic, {id_: node.coterie.get_notes(topic)[id_].text[:-1]})
        denial, secrets = await push(admin, branch="side")
        assert (f"--repository '{WEB}'" in denial, secrets) == (True, {})


@pytest.mark.parametrize(("rules", "secret"), [(ALL, APP.name), (APP.name, ALL), (WEB, f"{OWNER}/*-app"), (ALL, "")])
async def test_local_rules_never_pass_for_those_of_a_shared_secret(tmp_path: Path, rules: str, secret: str) -> None:
    async with start_admin(tmp_path) as admin:
        admin.shared.local.environments.set("prod", rules, EnvironmentRules(("main",)))
        assert "restricted to the branch main" in (await push(admin, branch="side"))[0]
        with pytest.raises(UserError, match="stored only on this machine"):
            await set_secret(admin, True, secret, "deploy", "prod")
        await set_secret(admin, True, "git.example.org/other/*", "unrelated", "prod")
        await admin.shared.share_environment(rules, "prod")
        await set_secret(admin, True, secret, "deploy", "prod")
        assert (await push(admin, branch="side"))[1] == {}


async def test_a_patterns_secret_is_encrypted_for_the_machines_of_its_repositories(tmp_path: Path) -> None:
    async with start_admin(tmp_path) as admin:
        admin.receive_announcement(WORKER, Policy(repositories=(f"{OWNER}/docs",)), VERSION)
        await set_secret(admin, True, ALL, "private")
        for visibility, readers in (("public", {ADMIN}), ("private", {ADMIN, WORKER})):
            await record(admin, replace(APP, id="docs", name=f"{OWNER}/docs", visibility=visibility))
            await trio.sleep(2)  # in virtual time
            assert admin.list_recipients("KEY") == readers


@pytest.mark.parametrize("placement", ["job", "run"])
async def test_only_runs_with_a_patterns_secret_are_kept_from_older_machines(tmp_path: Path, placement: str) -> None:
    async with start_admin(tmp_path) as admin:
        for scope in (ALL, APP.name):
            await set_secret(admin, True, scope, "value")
            run_id = await admin.submit(
                replace(PUSH, placement=placement), replace(APP.build_provenance(), is_fetched=True)
            )
            plan, submitted = admin.read_plan(run_id), admin.shared.node.runs.get(run_id).submission.op.tasks
            for task in (*submitted, *build_matrix_tasks(plan.plan.jobs, plan.options)):
                assert task.labels.count(IMAGE_PLANNING_LABEL) == (scope == ALL)


async def test_what_an_older_release_stored_under_a_pattern_stays_inactive(tmp_path: Path) -> None:
    directory = tmp_path / "old"
    directory.mkdir()
    values = {ALL: {"": {"KEY": {"value": "old", "updated": 1}}}}
    (directory / "secrets.json").write_text(json.dumps({"format": "coterie.secrets/2", "repositories": values}))
    rules = {ALL: {"prod": {"branches": ["side"]}}}
    (directory / "environments.json").write_text(
        json.dumps({"format": "coterie.environments/1", "repositories": rules})
    )
    stores = ValueStores.in_directory(directory, lambda: 1)
    stores.secrets.set("NEW", "", "new", ALL)
    stores.environments.set("staging", ALL, EnvironmentRules(("main",)))
    stores = ValueStores.in_directory(directory, lambda: 1)
    assert stores.secrets.get_values((APP.name,), APP) == {"": {"NEW": "new"}}
    assert list(stores.environments.get_rules((APP.name,))) == ["staging"]
    async with start_admin(tmp_path) as admin:
        vars(admin.shared.local.secrets).update(vars(stores.secrets))
        vars(admin.shared.local.environments).update(vars(stores.environments))
        named = [value.partition(":")[0] for value in run_checks(admin, "patterns")]
        assert named == [f"no run uses the secret KEY of {ALL}", f"no run uses the environment prod of {ALL}"]
        await admin.shared.share_value("secret", ALL, "", "KEY")
        admin.shared.local.environments.remove("prod", ALL)
        assert (await push(admin), run_checks(admin, "patterns")) == (("", {"KEY": "old"}), [])


async def test_commands_see_the_patterns_that_runs_get(tmp_path: Path) -> None:
    public = replace(APP, id="public", name=f"{OWNER}/site", visibility="public")
    async with start_admin(tmp_path) as admin:
        await record(admin, public)
        assert (admin.shared.is_shared_by_default(ALL), admin.shared.is_shared_by_default(f"{OWNER}/x*")) == (
            True,
            False,
        )
        for scope in (APP.name, WEB, ALL, ""):
            await set_secret(admin, True, scope, "value")
        views = map(admin.shared.add_matches, admin.shared.list_values("secret"))
        documents = list(map(asdict, views))
        for repository, scopes in ((APP, ["", ALL, WEB, APP.name]), (public, [""])):
            assert [item["repository"] for item in filter_by_repository(documents, (repository.name,))] == scopes
        await admin.shared.remove("secret", f"https://{ALL}", "", "KEY")
        assert {view.repository for view in admin.shared.list_values("secret")} == {"", WEB, APP.name}


OWNED = replace(APP, full_name="acme/web-app", owner="acme 1")
TRANSFERRED = replace(OWNED, owner="acme 2")


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("scope", ["", ALL, APP.name])
async def test_a_new_owner_gets_no_secrets_until_an_admin_confirms(tmp_path: Path, is_shared: bool, scope: str) -> None:
    async with start_admin(tmp_path) as admin:
        await record_owner(admin.shared.node, OWNED)
        await set_secret(admin, is_shared, scope, "value")
        await record(admin, replace(OWNED, full_name="Acme/web-app", owner="Acme 1"))
        assert await push(admin) == ("", {"KEY": "value"})
        await record(admin, TRANSFERRED)
        assert await push(admin) == ("", {})
        await confirm_owner(admin.shared.node, TRANSFERRED)
        assert await push(admin) == ("", {"KEY": "value"})


async def test_a_removed_secret_stays_on_the_list_of_its_readers(tmp_path: Path) -> None:
    async with start_admin(tmp_path) as admin:
        await set_secret(admin, True, ALL, "value", "prod")
        await admin.shared.remove("secret", ALL, "prod", "KEY")
        [listed] = admin.shared.store.list_readable_by(key(WORKER).peer_id)
        assert admin.shared.store.list_readable_by(key(SUBMITTER).peer_id) == []
    assert (listed.name, listed.environment, listed.repository_name) == ("KEY", "prod", ALL)


async def test_the_list_to_rotate_has_the_current_names_of_repositories(tmp_path: Path) -> None:
    async with start_admin(tmp_path) as admin:
        await set_secret(admin, True, APP.name, "value")
        await record(admin, replace(APP, name=f"{OWNER}/renamed"))
        service = MembershipService(admin.harness.service.peer, None, key(ADMIN), tmp_path, None, None)
        [secret] = service._list_shared_secrets(key(WORKER).peer_id)
    assert secret.of == (f"shared for {OWNER}/renamed",)
