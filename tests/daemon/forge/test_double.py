"""The double behaves as GitHub does where no description tells, so that tests against it mean something."""

import subprocess

import httpx
import pytest

from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

HEADERS = {"Authorization": "Bearer token", "User-Agent": "test"}


@pytest.fixture
def github(tmp_path):
    double = FakeForge()
    double.state.git_root = tmp_path
    with serve_forge(double):
        yield double


def test_an_etag_holds_for_one_token_and_one_format(github):
    github.state.push("acme/app", {"a": "b"})
    github.tokens.add("other")
    with httpx.Client(base_url=github.url, headers=HEADERS) as http:
        known = {"If-None-Match": http.get("/repos/acme/app").headers["ETag"]}
        assert http.get("/repos/acme/app", headers=known).status_code == 304
        assert http.get("/repos/acme/app", headers={**known, "Accept": "text/plain"}).status_code == 200
        assert http.get("/repos/acme/app", headers={**known, "Authorization": "Bearer other"}).status_code == 200


def test_a_request_that_is_not_as_described_is_noticed():
    double = FakeForge()
    double.state.push("acme/app", {"a": "b"})
    with httpx.Client(transport=double.make_transport(), base_url=double.url, headers=HEADERS) as http:
        http.get("/orgs/acme/repos?nonsense=1")
    assert double.validation_errors == ["GET /orgs/{org}/repos knows no ?nonsense="]


def test_what_was_pushed_can_be_cloned_and_fetched(github, tmp_path):
    first = github.state.push("acme/app", {"a.txt": "one"}).commit
    clone = tmp_path / "clone"
    subprocess.run(["git", "clone", "-q", f"{github.url}/acme/app.git", clone], check=True)
    second = github.state.push("acme/app", {"a.txt": "two", "b/c.txt": "new"}).commit
    subprocess.run(["git", "-C", clone, "pull", "-q"], check=True)
    told = subprocess.run(["git", "-C", clone, "log", "--format=%H"], capture_output=True, text=True, check=True).stdout
    assert told.split() == [second, first]
    assert (clone / "a.txt").read_text() == "two"
