"""Tests that the fake forge matches GitHub behavior that the API description does not cover."""

import subprocess

import httpx
import pytest

from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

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
