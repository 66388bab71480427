"""Tests that the fake forge matches GitHub behavior that the API description does not cover."""

import subprocess
from dataclasses import replace

import httpx
import pytest

from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree

HEADERS = {"Authorization": "Bearer token", "User-Agent": "test"}


@pytest.fixture
def github(tmp_path):
    forge = FakeForge()
    forge.state.git_root = tmp_path
    with serve_forge(forge):
        yield forge


def test_an_etag_is_specific_to_the_token_and_media_type(github):
    github.state.push("acme/app", {"a": "b"})
    github.tokens.add("other")
    with httpx.Client(base_url=github.url, headers=HEADERS) as http:
        conditional = {"If-None-Match": http.get("/repos/acme/app").headers["ETag"]}
        assert http.get("/repos/acme/app", headers=conditional).status_code == 304
        assert http.get("/repos/acme/app", headers={**conditional, "Accept": "text/plain"}).status_code == 200
        assert http.get("/repos/acme/app", headers={**conditional, "Authorization": "Bearer other"}).status_code == 200


def test_a_request_that_violates_the_description_is_recorded():
    forge = FakeForge()
    forge.state.push("acme/app", {"a": "b"})
    with httpx.Client(transport=forge.make_transport(), base_url=forge.url, headers=HEADERS) as http:
        http.get("/orgs/acme/repos?nonsense=1")
    assert forge.validation_errors == ["GET /orgs/{org}/repos knows no ?nonsense="]


def test_pushed_commits_can_be_cloned_and_fetched(github, tmp_path):
    first = github.state.push("acme/app", {"a.txt": "one"}).commit
    clone = tmp_path / "clone"
    subprocess.run(["git", "clone", "-q", f"{github.url}/acme/app.git", clone], check=True)
    second = github.state.push("acme/app", {"a.txt": "two", "b/c.txt": "new"}).commit
    subprocess.run(["git", "-C", clone, "pull", "-q"], check=True)
    log = subprocess.run(["git", "-C", clone, "log", "--format=%H"], capture_output=True, text=True, check=True).stdout
    assert log.split() == [second, first]
    assert (clone / "a.txt").read_text() == "two"


def test_git_applies_tokens_and_rulesets_and_starts_workflows(github, tmp_path):
    files = {".github/workflows/ci.yml": "on: push", ".github/workflows/pr.yml": "on: pull_request"}
    repo = github.state.push("acme/app", files, private=True, rules=[{"type": "non_fast_forward"}])
    github.tokens.add("reader")
    github.permissions["reader"] = {"contents": "read"}

    def git(token, command, *arguments):
        url = f"{github.url.replace('://', f'://x:{token}@')}/acme/app.git"
        directory = tmp_path if command == "clone" else tmp_path / "app"
        command = ["git", "-C", directory, "-c", "credential.helper=", command, url, *arguments]
        return subprocess.run(command, capture_output=True, text=True)

    assert git("wrong", "clone").returncode != 0
    assert git("reader", "clone").returncode == 0
    commit = WorkTree(tmp_path / "app").commit({"a": "1"})
    assert "403" in git("reader", "push", "main").stderr
    assert git("token", "push", "main").returncode == 0
    assert [(run["path"], run["head_sha"]) for run in repo.runs] == [(".github/workflows/ci.yml", commit)]
    assert "GH013" in git("token", "push", "+main~:main").stderr


def test_only_a_current_jwt_with_the_apps_signature_is_accepted(github):
    app, other = create_app(github), create_app(github)
    signers = [app, replace(app, key=other.key), replace(app, id="1")]
    signers += [replace(app, now_ms=lambda s=s: app.now_ms() + s * 1000) for s in (-600, 120)]
    headers = [{**HEADERS, "Authorization": f"Bearer {signer._sign_jwt()}"} for signer in signers]
    with httpx.Client(transport=github.make_transport(), base_url=github.url) as http:
        statuses = [
            http.post("/app/installations/77/access_tokens", json={}, headers=item).status_code for item in headers
        ]
        assert statuses == [201, 401, 401, 401, 401]
        assert http.get("/user", headers=headers[0]).status_code == 401


def test_an_installation_token_is_limited_and_expires(github):
    jwt = create_app(github)._sign_jwt()
    for name in ("app", "other"):
        github.state.push(f"acme/{name}", {"a": "b"}, private=True)
    with httpx.Client(base_url=github.url, headers={**HEADERS, "Authorization": f"Bearer {jwt}"}) as http:
        path = "/app/installations/77/access_tokens"
        assert http.post(path, json={"permissions": {"administration": "write"}}).status_code == 422
        token = http.post(path, json={"repositories": ["app"], "permissions": {"contents": "read"}}).json()["token"]
        http.headers["Authorization"] = f"Bearer {token}"
        paths = ("app/releases", "app/pulls", "other/releases")
        assert [http.get(f"/repos/acme/{path}").status_code for path in paths] == [200, 403, 404]
        later = github.clock() + 3601
        github.clock = lambda: later
        assert http.get("/repos/acme/app/releases").status_code == 401


def test_a_burst_of_writes_meets_the_secondary_rate_limit(github, monkeypatch):
    monkeypatch.setattr("support.fake_forge.forge.WRITE_LIMITS", ((60, 2),))
    path = f"/repos/acme/app/statuses/{github.state.push('acme/app', {'a': 'b'}).commit}"
    with httpx.Client(base_url=github.url, headers=HEADERS) as http:
        responses = [http.post(path, json={"state": "success", "context": "a"}) for _ in range(3)]
    assert [response.status_code for response in responses] == [201, 201, 403]
    assert "Retry-After" in responses[-1].headers


def test_a_query_that_violates_the_published_schema_is_refused():
    forge = FakeForge()
    with httpx.Client(transport=forge.make_transport(), base_url=forge.url, headers=HEADERS) as http:
        answer = http.post("/graphql", json={"query": "{ viewer { nonsense } }", "variables": {}}).json()
    assert "Cannot query field 'nonsense' on type 'User'" in answer["errors"][0]["message"]
