"""Permissions, teams and comment commands on a real Gitea."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.features.people.web.viewers import PermissionCache
from coterie.forge.permissions import is_gitea_bot, is_team_member, parse_person
from coterie.system.wall_clock import unix_ms
from support.gitea import ADMIN, serve_gitea
from support.real_daemon import until
from support.repository_harness import JOBS, RepositoryHarness
from testnet.test_gitea import WAIT_S_MAX, WORKFLOWS, push

pytestmark = [pytest.mark.needs_tool("gitea"), pytest.mark.nightly]


async def test_gitea_says_who_may_use_commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with serve_gitea() as gitea:
        repo, harness = "/repos/acme/app", RepositoryHarness(tmp_path, gitea.get_environment())
        work = gitea.create_repository("app", tmp_path / "app")
        push(work, {f"{WORKFLOWS}/ci.yml": f"on: pull_request\n{JOBS}"})
        for login in ("bob", "reader", "stranger"):
            gitea.create_user(login)
        units = {"repo.code": "write", "repo.pulls": "write", "repo.issues": "read"}
        team = {"name": "Ops", "permission": "read", "units_map": units, "includes_all_repositories": True}
        team_id = gitea.request("POST", "/orgs/acme/teams", team)["id"]
        gitea.request("PUT", f"/teams/{team_id}/members/bob")
        gitea.request("PUT", f"{repo}/collaborators/reader", {"permission": "read"})
        until(lambda: gitea.request("GET", repo)["empty"], lambda is_empty: not is_empty, WAIT_S_MAX)

        async def comment(body: str, user: str = "bob") -> str:
            """Return the reaction, or the reply."""
            id_ = gitea.request("POST", f"{repo}/issues/1/comments", {"body": body}, user=user)["id"]
            for _ in range(2):
                await harness.poll()
            reactions = gitea.request("GET", f"{repo}/issues/comments/{id_}/reactions") or ()
            replies = (item for item in gitea.request("GET", f"{repo}/issues/1/comments") if item["id"] > id_)
            return " ".join((*(item["content"] for item in reactions), *(item["body"] for item in replies)))

        monkeypatch.setattr(harness.peer, "_wall_ms", unix_ms)
        async with harness.start():
            view = await harness.service.add(f"{gitea.url}/acme/app", "", "", None, comment_commands=True)
            assert "administrator" not in str(view.warnings)
            api = (await harness.service.subscribe(view.id)).api
            people = {name: parse_person(api.host, gitea.request("GET", "/user", user=name)) for name in gitea.tokens}
            people["impostor"] = replace(people["bob"], id="77")
            permissions = [await harness.people.fetch_permission(person, view.id) for person in people.values()]
            assert permissions == ["write", "write", "read", "none", "none"]
            assert [await is_team_member(api, "acme/ops", people[name]) for name in ("bob", "reader")] == [True, False]
            approvers = await harness.people.resolve_approvers(["@Bob", "@acme/Ops"], view.repository)
            assert approvers == (people["bob"].to_approver(), f"team:{gitea.host}/acme/ops")

            push(work, {"a": "1"}, "topic")
            gitea.open_pull_request("acme/app", "topic")
            with trio.fail_after(WAIT_S_MAX):
                while not harness.list_submits():
                    await harness.poll()
            assert "had not finished" in await comment("/coterie rerun")
            assert await comment("/coterie cancel", "reader") == "-1"
            gitea.create_bot("robot")
            gitea.request("PUT", f"{repo}/collaborators/robot", {"permission": "write"})
            assert await comment("/coterie cancel", "robot") == ""
            assert await comment("/coterie cancel") == "+1"
            assert await comment("/coterie rerun") == "+1"
            assert [op.person for op in harness.list_submits()] == [None, people["bob"]]

            gitea.request("PATCH", "/admin/users/reader", {"login_name": "reader", "prohibit_login": True})
            assert await harness.people.fetch_permission(people["reader"], view.id) == "none"

            for is_active, permission in ((False, "none"), (True, "write")):
                gitea.request("PATCH", "/admin/users/bob", {"login_name": "bob", "active": is_active})
                assert await harness.people.fetch_permission(people["bob"], view.id) == permission

            counts = []
            for is_enabled in (True, False):
                await harness.service.add(f"{gitea.url}/acme/app", "", "", None, comment_commands=is_enabled)
                await harness.poll()
                api = (await harness.service.subscribe(view.id)).api
                before = api.requests
                await harness.poll()
                counts.append(api.requests - before)
            assert counts[0] == counts[1] > 0

            for is_enabled in (False, True):
                view = await harness.service.add(
                    f"{gitea.url}/acme/app", "", gitea.tokens["bob"], None, comment_commands=is_enabled
                )
                assert ("administrator of the repository" in str(view.warnings)) == is_enabled
            assert "administrator of the repository" in await comment("/coterie cancel", ADMIN)

            # A search also omits people: a private teammate, and everyone if the token's account is restricted.
            api = (await harness.service.subscribe(view.id)).api
            gitea.request("PUT", f"/teams/{team_id}/members/stranger")
            gitea.request("PATCH", "/admin/users/stranger", {"login_name": "stranger", "visibility": "private"})
            robot = parse_person(api.host, gitea.request("GET", "/user", user="robot"))
            assert [await is_gitea_bot(api, person) for person in (robot, people["stranger"])] == [True, False]
            gitea.request("PUT", f"{repo}/collaborators/bob", {"permission": "admin"})
            assert await harness.people.fetch_permission(people[ADMIN], view.id) == "write", "it only looks inactive"
            gitea.request("PATCH", "/admin/users/bob", {"login_name": "bob", "restricted": True})
            assert not await is_gitea_bot(api, people[ADMIN])


async def test_permissions_for_many_repositories_agree_with_those_for_each(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.features.people.web.viewers.LOOKUP_S_MAX", WAIT_S_MAX)
    with serve_gitea(logs_requests=True) as gitea:
        names, harness = [f"r{number}" for number in range(6)], RepositoryHarness(tmp_path, gitea.get_environment())
        for name in names:
            gitea.request("POST", "/orgs/acme/repos", {"name": name, "private": name != "r5"})
        for login in ("bob", "reader", "stranger", "root", "banned"):
            gitea.create_user(login)
        for role, logins, repositories in (("write", ("bob", "banned"), names[:3]), ("read", ("reader",), names[:4])):
            team = {"name": role, "permission": "read", "units_map": {"repo.code": role, "repo.issues": "read"}}
            path = f"/teams/{gitea.request('POST', '/orgs/acme/teams', team)['id']}"
            for item in (*(f"members/{login}" for login in logins), *(f"repos/acme/{name}" for name in repositories)):
                gitea.request("PUT", f"{path}/{item}")
        gitea.request("PUT", "/repos/acme/r3/collaborators/reader", {"permission": "write"})
        gitea.request("PUT", "/repos/acme/r4/collaborators/stranger", {"permission": "read"})
        gitea.request("PATCH", "/admin/users/root", {"login_name": "root", "admin": True})
        gitea.request("PATCH", "/admin/users/banned", {"login_name": "banned", "prohibit_login": True})
        async with harness.start():
            ids = [(await harness.service.add(f"{gitea.url}/acme/{name}", "", "", None)).id for name in names]
            host = (await harness.service.find_access(ids[0])).host
            for is_site_admin, login, expected, lookups in (
                (True, "bob", "write write write none none read", 3),
                (True, "reader", "read read read write none read", 3),
                (True, "stranger", "none none none none read read", 2),
                (True, "root", "write write write write write write", 1),
                (True, "banned", "none none none none none none", 5),
                (False, "bob", "write write write none none read", 3),
                (False, "reader", "read read read write none read", 6),
                (False, "stranger", "none none none none read read", 3),
            ):
                gitea.request(
                    "PATCH", f"/admin/users/{ADMIN}", {"login_name": ADMIN, "admin": is_site_admin}, user="root"
                )
                person = parse_person(host, gitea.request("GET", f"/users/{login}", user="root"))
                before = gitea.log.read_text().count(f"/{login}/permission")
                viewer = await PermissionCache(harness.peer.node, harness.people).fetch_viewer(person)
                assert gitea.log.read_text().count(f"/{login}/permission") - before <= lookups, login
                found = [
                    "write" if id_ in viewer.writable else "read" if id_ in viewer.readable else "none" for id_ in ids
                ]
                assert found == expected.split() == [await harness.people.fetch_permission(person, id_) for id_ in ids]
