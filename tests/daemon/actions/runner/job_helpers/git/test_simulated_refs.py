"""Tests that the ref of a simulated event exists in the workspace and on `origin`, and further checkout options."""

import base64
import subprocess
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from coterie.source.git.changes import simulate_ref_event
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.checkout_harness import CheckoutHarness, run_git

pytestmark = pytest.mark.slow

CHECKOUT = "- uses: actions/checkout@v5\n"
WITH_TOKEN = CHECKOUT + "  with: {token: t0ken, %s}\n"


@pytest.fixture
def harness(tmp_path: Path) -> CheckoutHarness:
    return CheckoutHarness(tmp_path)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[str]:
    """The URL of a Git server for the repositories in `tmp_path`. It requires exactly one header with the token."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.headers.get_all("Authorization") != [f"basic {base64.b64encode(b'x-access-token:t0ken').decode()}"]:
                return self.send_error(403)
            path, _, query = self.path.partition("?")
            env = {"GIT_PROJECT_ROOT": str(tmp_path), "GIT_HTTP_EXPORT_ALL": "1", "REMOTE_USER": "me"}
            env |= {"PATH_INFO": path, "QUERY_STRING": query, "REQUEST_METHOD": self.command}
            env |= {
                "CONTENT_TYPE": self.headers["Content-Type"] or "",
                "GIT_PROTOCOL": self.headers["Git-Protocol"] or "",
            }
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            result = subprocess.run(["git", "http-backend"], input=body, env=env, capture_output=True, check=True)
            self.wfile.write(b"HTTP/1.0 200 OK\r\n" + result.stdout)
            return None

        do_POST = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as http:
        Thread(target=http.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{http.server_port}"
        http.shutdown()


def script(text: str) -> str:
    return "- run: |\n    set -x\n" + "".join(f"    {line}\n" for line in text.strip().splitlines())


def test_release_and_create_events_are_on_their_ref(harness: CheckoutHarness) -> None:
    def simulate(event: str, **payload) -> str:
        return simulate_ref_event(harness.root, event, payload, RunMetadata(sha="a", ref="refs/heads/main"))[1].ref

    assert simulate("release", release={"tag_name": "v9"}) == "refs/tags/v9"
    assert simulate("create", ref="v9", ref_type="tag") == "refs/tags/v9"
    assert simulate("release") == simulate("delete", ref="v9") == "refs/heads/main"
    run_git(harness.root, "tag", "v3")
    assert simulate("release") == "refs/tags/v3"


@pytest.mark.parametrize(("tag", "kind"), [("v3", "tag"), ("new", "commit")])
async def test_a_simulated_tag_is_checked_out_and_can_be_fetched(harness: CheckoutHarness, tag: str, kind: str) -> None:
    run_git(harness.root, "tag", "-a", "v3", "-m", "three")
    harness.ref = f"refs/tags/{tag}"
    check = f"""
test "$(git describe --tags) $(git cat-file -t {tag}) $(git branch --show-current)" = "{tag} {kind} "
git fetch --force origin refs/tags/{tag}:refs/tags/{tag}
git fetch --tags --unshallow
test "$(git tag | grep -cx -e v2 -e {tag}) $(git rev-list --count HEAD)" = "2 3"
"""
    await harness.assert_succeeds(CHECKOUT + script(check))


@pytest.mark.parametrize("protocol", ["file", "http"])
async def test_an_unpushed_branch_can_be_fetched_and_pushed(
    harness: CheckoutHarness, server: str, protocol: str
) -> None:
    url = f"{server}/remote.git" if protocol == "http" else str(harness.remote)
    run_git(harness.root, "remote", "set-url", "origin", url)
    run_git(harness.root, "checkout", "-qb", "feature")
    run_git(harness.root, "commit", "-q", "--allow-empty", "-m", "unpushed")
    check = f"""
test "$(git remote get-url origin)" = {url}
mkdir below && cd below
git fetch --no-tags --depth=2 origin main feature
git fetch --deepen=1 origin main feature
test "$(git merge-base origin/main origin/feature) $(git rev-list --count HEAD)" = "$(git rev-parse HEAD^) 4"
git fetch --prune
git fetch origin missing && exit 1
git ls-remote --symref origin HEAD | grep refs/heads/main
git -c user.name=bot -c user.email=bot@example.org commit --allow-empty -m pushed
git push --dry-run origin HEAD:dry && git push
git fetch && test "$(git rev-parse origin/feature)" = "$(git rev-parse HEAD)" && git fsck
"""
    await harness.assert_succeeds(WITH_TOKEN % "" + script(check))
    assert run_git(harness.remote, "log", "-2", "--format=%s", "feature") == "pushed\nunpushed"
    assert not run_git(harness.remote, "branch", "--list", "dry")


async def test_a_private_submodule_gets_the_token(harness: CheckoutHarness, server: str) -> None:
    run_git(harness.root, "remote", "set-url", "origin", f"{server}/remote.git")
    (harness.root / ".gitmodules").write_text('[submodule "m"]\npath = m\nurl = git@127.0.0.1:remote.git\n')
    (harness.root / "m").mkdir()
    run_git(harness.root, "update-index", "--add", "--cacheinfo", f"160000,{run_git(harness.root, 'rev-parse', '@')},m")
    run_git(harness.root, "add", ".gitmodules")
    run_git(harness.root, "commit", "-qm", "module")
    await harness.assert_succeeds(
        "- run: echo GIT_SSH_COMMAND=false >>$GITHUB_ENV\n"
        + (WITH_TOKEN % "submodules: true" + script("test -e m/file && git -C m fetch"))
        + (WITH_TOKEN % "submodules: true, clean: false" + script("test -e m/file && git -C m fetch"))
        + (WITH_TOKEN % "submodules: true, persist-credentials: false" + script("! grep -r AUTHORIZATION .git"))
    )


async def test_another_kind_of_ref_replaces_the_tracked_files_without_cleaning(harness: CheckoutHarness) -> None:
    tree = run_git(harness.remote, "rev-parse", "other^{tree}")
    run_git(harness.remote, "update-ref", "refs/changes/1", run_git(harness.remote, "commit-tree", "-m", "it", tree))
    await harness.assert_succeeds(
        (CHECKOUT + "- run: touch left\n")
        + (CHECKOUT + "  with: {ref: refs/changes/1, clean: false}\n")
        + script('test "$(git status --porcelain) $(git log -1 --format=%s)" = "?? left it"')
    )


async def test_credentials_that_must_not_persist_are_removed_after_a_failure(
    harness: CheckoutHarness, server: str
) -> None:
    run_git(harness.root, "remote", "set-url", "origin", f"{server}/remote.git")
    await harness.assert_succeeds(
        (WITH_TOKEN % "ref: missing, persist-credentials: false" + "  continue-on-error: true\n")
        + (CHECKOUT + "  with: {path: b, ssh-key: pr1vate, persist-credentials: false}\n")
        + script('test -e .git/config && ! grep -rlE "AUTHORIZATIO[N]|pr[1]vate" .git/config "$RUNNER_TEMP"')
    )


async def test_credentials_do_not_persist_if_the_input_is_empty(harness: CheckoutHarness, server: str) -> None:
    run_git(harness.root, "remote", "set-url", "origin", f"{server}/remote.git")
    await harness.assert_succeeds(WITH_TOKEN % "persist-credentials: ''" + script("! grep AUTHORIZATION .git/config"))


async def test_a_broken_repository_is_not_mistaken_for_the_enclosing_one(harness: CheckoutHarness) -> None:
    await harness.assert_succeeds(
        (CHECKOUT + "- run: mkdir -p inner/.git\n")
        + (CHECKOUT + "  with: {path: inner, clean: false}\n")
        + script("test -e file && test -e inner/file")
    )


@pytest.mark.parametrize("full_history", [False, True])
async def test_a_tag_can_contain_a_unicode_line_break(harness: CheckoutHarness, full_history: bool) -> None:
    run_git(harness.root, "tag", "a\u2028b")
    await harness.assert_succeeds(CHECKOUT, full_history)


async def test_a_push_that_the_server_denies_fails_instead_of_hanging(harness: CheckoutHarness, server: str) -> None:
    run_git(harness.root, "remote", "set-url", "origin", f"{server}/remote.git")
    run_git(harness.root, "checkout", "-qb", "feature")
    check = """
timeout 15 git push origin HEAD 2>../stderr && exit 1 || test $? != 124
grep 403 ../stderr
"""
    await harness.assert_succeeds(WITH_TOKEN % "persist-credentials: false" + script(check))
