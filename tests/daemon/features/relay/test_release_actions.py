"""The requests of action-gh-release and create-pull-request, through the relay to the fake GitHub.

Sources: `src/github.ts` of softprops/action-gh-release at 2bc819c, and `src/github-helper.ts` of
peter-evans/create-pull-request at 653ba8b2.
"""

from dataclasses import replace
from functools import partial

import pytest

from daemon.features.relay.test_release_tools import open_job
from support.fake_forge.forge import make_error_reply, make_json_reply
from support.fake_forge.rest import REPO

pytestmark = pytest.mark.slow

APP = "/repos/acme/app"


async def call(job, method: str, path: str, body: object = None, status: int = 200):
    response = await job.call_api(method, APP + path, body)
    assert response.status_code == status, response.text
    return response.json()


async def test_action_gh_release_drafts_uploads_and_publishes(tmp_path, monkeypatch):
    monkeypatch.setattr("coterie.forge.client.rate_limits.WRITE_INTERVAL_S", 0.0)
    async with open_job(tmp_path, {"a": "1"}) as (job, github):
        github.forge.routes |= {
            f"GET {REPO}/releases/tags/{{tag}}": lambda _: make_error_reply(404, "Not Found"),
            f"POST {REPO}/releases/generate-notes": lambda _: make_json_reply({"name": "v1", "body": "Notes"}),
            f"GET {REPO}/releases/1/assets": lambda _: make_json_reply([]),
            f"PATCH {REPO}/releases/assets/1": lambda _: make_json_reply({"id": 1}),
        }
        send = partial(call, job)
        await send("GET", "/releases/tags/v1", status=404)
        await send("POST", "/releases/generate-notes", {"tag_name": "v1"})
        draft = await send("POST", "/releases", {"tag_name": "v1", "draft": True, "make_latest": "true"}, 201)
        assert [release["id"] for release in await send("GET", "/releases?per_page=100")] == [1]
        upload = await job.call_url("POST", draft["upload_url"].partition("{")[0] + "?name=app.json", [1])
        assert upload.status_code == 201, upload.text
        await send("PATCH", "/releases/assets/1", {"name": "app.json", "label": "App"})
        await send("PATCH", "/releases/1", {"draft": False})
        await send("GET", "/releases/1/assets?per_page=100")
    assert (github.assets, github.git("rev-parse", "v1")) == ({"app.json": b"[1]"}, github.git("rev-parse", "main"))
    assert "refs/tags/v1" in {push.ref for push in job.pushes}


async def test_create_pull_request_signs_a_commit_and_opens_or_updates(tmp_path, monkeypatch):
    monkeypatch.setattr("coterie.forge.client.rate_limits.WRITE_INTERVAL_S", 0.0)
    async with open_job(tmp_path, {"a": "1"}) as (job, github):
        send, main, branch = partial(call, job), github.git("rev-parse", "main"), "create-pull-request%2Fpatch"
        for route in ("PATCH pulls/1", "PATCH issues/1", "POST issues/1/assignees", "POST pulls/1/requested_reviewers"):
            github.forge.routes[route.replace(" ", f" {REPO}/")] = lambda _: make_json_reply({"number": 1})
        routes = github.forge.routes  # GitHub also accepts a branch whose slashes are not escaped
        routes[f"GET {REPO}/branches/{{ref}}"] = lambda request: routes[f"GET {REPO}/branches/{{branch}}"](
            replace(request, parameters={**request.parameters, "branch": request.parameters["ref"]})
        )
        base = (await send("GET", f"/git/commits/{main}"))["tree"]["sha"]
        entries = [{"path": "a", "mode": "100644", "content": "2"}]
        tree = (await send("POST", "/git/trees", {"base_tree": base, "tree": entries}, 201))["sha"]
        commit = (await send("POST", "/git/commits", {"parents": [main], "tree": tree, "message": "a"}, 201))["sha"]
        await send("GET", f"/branches/{branch}", status=404)
        await send("POST", "/git/refs", {"ref": "refs/heads/create-pull-request/patch", "sha": commit}, 201)
        pull = {"title": "a", "body": "", "head": "acme:create-pull-request/patch", "head_repo": "acme/app"}
        pull |= {"base": "main", "draft": False, "maintainer_can_modify": True}
        await send("POST", "/pulls", pull, 201)
        await send("PATCH", "/issues/1", {"milestone": 1})
        await send("POST", "/issues/1/labels", {"labels": ["bot"]})
        await send("POST", "/issues/1/assignees", {"assignees": ["ada"]})
        await send("POST", "/pulls/1/requested_reviewers", {"reviewers": ["ada"]})

        await send("PATCH", f"/git/refs/heads%2F{branch}", {"sha": commit, "force": True})
        github.forge.routes[f"POST {REPO}/pulls"] = lambda _: make_error_reply(422, "A pull request already exists for")
        assert "already exists" in (await send("POST", "/pulls", pull, 422))["message"]
        assert [item["number"] for item in await send("GET", f"/pulls?state=open&head={pull['head']}&base=main")] == [1]
        await send("PATCH", "/pulls/1", {"title": "b", "body": ""})
    assert [update.ref for update in job.withdrawn] == ["refs/opened-pull/create-pull-request/patch"]
