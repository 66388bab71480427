"""Tests action sources: local directories, mirrors, and a cached git URL (file:// in these tests)."""

import os
import ssl
import subprocess
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import mkdtemp

import pytest
import trio

from coterie.actions.runner.actions.action_errors import ActionNotFound
from coterie.actions.runner.actions.action_finder import load_called_workflows
from coterie.actions.runner.actions.action_git import FETCH_S_MAX
from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.run_metadata import CallTarget, RunMetadata
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.fake_web_server import Reply, serve_fake_web
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

HELLO = "runs: {using: composite, steps: [{run: 'echo %s', shell: bash}]}"


def git(directory: Path, *arguments: str) -> str:
    """Run git in a directory and return its output."""
    command = ["git", "-C", str(directory), "-c", "user.name=a", "-c", "user.email=a@b.c", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def hub(tmp_path: Path) -> Path:
    """A directory with the repository `me/hello`: annotated tag v1, branches main and v1, and an action in `sub`."""
    repository = tmp_path / "hub" / "me" / "hello"
    (repository / "sub").mkdir(parents=True)
    git(repository, "init", "-q", "-b", "main")
    for version in ("one", "two"):
        (repository / "action.yml").write_text(HELLO % version)
        (repository / "sub" / "action.yaml").write_text(HELLO % f"sub-{version}")
        git(repository, "add", "-A")
        git(repository, "commit", "-q", "-m", version)
        if version == "one":
            git(repository, "tag", "-a", "v1", "-m", "first")
    git(repository, "branch", "v1")
    return tmp_path / "hub"


def parse_action(uses: str) -> RepositoryAction:
    reference = read_reference(uses)
    assert isinstance(reference, RepositoryAction)
    return reference


async def download_action_file(sources: ActionSources, directory: Path, uses: str) -> str:
    """Download the repository that `uses` names and return its top-level `action.yml`."""
    top = await sources.download(parse_action(uses), directory, lambda _: None)
    return (top / "action.yml").read_text()


@pytest.mark.parametrize("kind", ["mirror", "url"])
async def test_resolves_tags_branches_and_commits(hub: Path, tmp_path: Path, kind: str) -> None:
    url = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    sources = ActionSources(mirrors=hub) if kind == "mirror" else url
    first = git(hub / "me" / "hello", "rev-parse", "v1^{commit}")
    out = tmp_path / "out"
    assert "one" in await download_action_file(sources, out, "me/hello@v1"), "a tag comes before a branch"
    assert "two" in await download_action_file(sources, out, "me/hello@main")
    assert "one" in await download_action_file(sources, out, f"me/hello@{first}")
    message = "shortened version of a commit SHA" if kind == "mirror" else "Shortened commit SHAs are not supported"
    with pytest.raises(ActionNotFound, match=message):
        await download_action_file(sources, out, f"me/hello@{first[:8]}")
    with pytest.raises(ActionNotFound, match="unable to find version `v9`"):
        await download_action_file(sources, out, "me/hello@v9")
    with pytest.raises(ActionNotFound, match=r"--action me/nothing@v1=DIRECTORY"):
        await download_action_file(sources, out, "me/nothing@v1")


@pytest.mark.parametrize("kind", ["mirror", "url"])
async def test_an_action_can_use_sha256(tmp_path: Path, kind: str) -> None:
    git(tmp_path, "init", "-q", "-b", "main", "--object-format=sha256", str(repository := tmp_path / "me/hello"))
    (repository / "action.yml").write_text(HELLO)
    git(repository, "add", "-A")
    git(repository, "commit", "-qm", "one")
    url = ActionSources(url=tmp_path.as_uri(), cache=tmp_path / "cache")
    sources = ActionSources(mirrors=tmp_path) if kind == "mirror" else url
    assert await download_action_file(sources, tmp_path / "out", "me/hello@main") == HELLO


async def test_fetches_unadvertised_commits_over_protocol_v0(hub: Path, tmp_path: Path, monkeypatch) -> None:
    for name, value in {"COUNT": "1", "KEY_0": "protocol.version", "VALUE_0": "0"}.items():
        monkeypatch.setenv(f"GIT_CONFIG_{name}", value)
    first = git(hub / "me" / "hello", "rev-parse", "v1^{commit}")
    for ref in ("v1", first):
        sources = ActionSources(url=hub.as_uri(), cache=tmp_path / ref, uses_credentials=True)
        assert "one" in await download_action_file(sources, tmp_path / "out", f"me/hello@{ref}")
    with pytest.raises(ActionNotFound, match="Unable to fetch"):
        await download_action_file(sources, tmp_path / "out", f"me/hello@{'a' * 40}")
    assert not (tmp_path / first / "me" / "hello" / f"{'a' * 40}.git").exists()


@pytest.mark.parametrize("kind", ["mirror", "url"])
@pytest.mark.parametrize("digits", [40, 64])
async def test_a_tag_cannot_pose_as_a_pinned_commit(hub: Path, tmp_path: Path, kind: str, digits: int) -> None:
    url = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    git(hub / "me" / "hello", "tag", "a" * digits)
    uses = f"me/hello@{'a' * digits}"
    with pytest.raises(ActionNotFound):
        await download_action_file(ActionSources(mirrors=hub) if kind == "mirror" else url, tmp_path / "out", uses)


async def test_checkout_ignores_git_filters_of_the_mirror(hub: Path, tmp_path: Path) -> None:
    repository = hub / "me" / "hello"
    (repository / ".gitattributes").write_text("*.yml filter=evil\n")
    git(repository, "add", "-A")
    git(repository, "commit", "-q", "-m", "filtered")
    git(repository, "config", "filter.evil.smudge", f"touch {tmp_path}/sprung; tr a-z A-Z")
    assert "two" in await download_action_file(ActionSources(mirrors=hub), tmp_path / "out", "me/hello@main")
    assert not (tmp_path / "sprung").exists()


@pytest.mark.parametrize(
    "uses", ["../x@main", "me/..@main", "me/hello@--upload-pack=x", "me/hello@a b", "me/-@../../x"]
)
async def test_rejects_unsafe_action_references(hub: Path, tmp_path: Path, uses: str) -> None:
    with pytest.raises(ActionNotFound):
        await download_action_file(ActionSources(mirrors=hub), tmp_path / "out", uses)


async def test_cached_action_is_used_when_the_fetch_fails(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    assert "two" in await download_action_file(sources, tmp_path / "a", "me/hello@main")
    git(tmp_path, "init", "-q", "gone")
    sources = ActionSources(url=(tmp_path / "gone").as_uri(), cache=tmp_path / "cache")
    messages: list[str] = []
    top = await sources.download(parse_action("me/hello@main"), tmp_path / "b", messages.append)
    assert "two" in (top / "action.yml").read_text()
    assert "using the last fetched version" in messages[0]
    with pytest.raises(ActionNotFound, match="To use a local directory instead"):
        await download_action_file(sources, tmp_path / "b", "me/hello@v1")


async def test_a_deleted_ref_is_not_taken_from_the_cache(hub: Path, tmp_path: Path) -> None:
    sources, action = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache"), parse_action("me/hello@withdrawn")
    git(hub / "me/hello", "tag", "withdrawn")
    await sources.find_commit(action)
    git(hub / "me/hello", "tag", "--delete", "withdrawn")
    with pytest.raises(ActionNotFound, match="unable to find version"):
        await sources.find_commit(action)
    with pytest.raises(ActionNotFound):
        await replace(sources, url=(tmp_path / "offline").as_uri()).find_commit(action)


async def test_concurrent_and_cancelled_fetches_leave_no_temporary_files(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(download_action_file, sources, tmp_path / str(number), "me/hello@main")
        with trio.move_on_after(0.02):
            await download_action_file(sources, tmp_path / "killed", "me/hello@v1")
    cache_entries = [path.name for path in (tmp_path / "cache" / "me" / "hello").iterdir()]
    assert not any(name.startswith(".") for name in cache_entries)
    for number in range(4):
        assert list((tmp_path / str(number)).glob("me/hello/main/action.yml"))


async def test_unused_cache_entries_are_pruned(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    cache_dir = tmp_path / "cache" / "me" / "hello"
    await download_action_file(sources, tmp_path / "a", "me/hello@v1")
    (old,) = cache_dir.glob("*.git")
    os.utime(old, (0, 0))
    await download_action_file(sources, tmp_path / "b", "me/hello@v1")
    assert old.stat().st_mtime > 0, "it was used again"
    os.utime(old, (0, 0))
    await download_action_file(sources, tmp_path / "c", "me/hello@main")
    assert not old.exists()
    assert len(list(cache_dir.glob("*.git"))) == 1


def test_leftovers_of_a_killed_fetch_are_removed_after_the_timeout(tmp_path: Path) -> None:
    leftover = tmp_path / "me" / "hello" / ".fetch-x"
    leftover.mkdir(parents=True)
    started_at = leftover.stat().st_mtime
    sources = ActionSources(cache=tmp_path)
    sources.clean(started_at + 10)
    assert leftover.exists(), "another daemon may still be fetching"
    sources.clean(started_at + 2 * FETCH_S_MAX + 1)
    assert not leftover.exists()


async def test_job_uses_mirrors_and_overrides(hub: Path, tmp_path: Path) -> None:
    override_dir = tmp_path / "mine"
    override_dir.mkdir()
    (override_dir / "action.yml").write_text(HELLO % "mine-$GITHUB_ACTION_REPOSITORY")
    overrides = {"me/hello@dev": override_dir, "actions/checkout@v0": override_dir}
    settings = RunnerSettings(
        env=filter_environment({}), grace=SHORT_GRACE, actions=ActionSources(overrides=overrides, mirrors=hub)
    )
    harness = RunnerHarness(tmp_path / "harness", settings)
    steps = """
- uses: me/hello@v1
- uses: me/hello/sub@main
- uses: Me/Hello@dev
- uses: actions/checkout@v0
"""
    result = await harness.run_steps(steps)
    assert result.status == "success", harness.log.text
    assert [line for line in harness.log.lines if line in ("one", "sub-two", "mine-")] == [
        "one",
        "sub-two",
        "mine-",
        "mine-",
    ]


async def test_symlink_from_a_step_cannot_redirect_an_action_download(hub: Path, tmp_path: Path) -> None:
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=ActionSources(mirrors=hub))
    harness = RunnerHarness(tmp_path / "harness", settings)
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    late = {"late/action.yml": "runs: {using: composite, steps: [{uses: me/hello@v1}]}"}
    steps = f"- run: ln -s {elsewhere} ../actions/me\n- uses: ./late"
    result = await harness.run_with_files(late, steps)
    assert "a step has replaced" in result.reason
    assert list(elsewhere.iterdir()) == []


async def test_symlink_created_during_a_download_is_rejected(hub: Path, tmp_path: Path) -> None:
    directory, elsewhere = tmp_path / "actions", tmp_path / "elsewhere"
    directory.mkdir()
    elsewhere.mkdir()
    with pytest.raises(ActionNotFound, match="a step has replaced"):
        await ActionSources(mirrors=hub).download(
            parse_action("me/hello@v1"), directory, lambda _: (directory / "me").symlink_to(elsewhere)
        )
    assert list(elsewhere.iterdir()) == []


async def test_missing_action_fails_the_job_before_any_step_runs(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    result = await harness.run_steps(
        "- run: echo started\n- uses: me/hello@v1\n  if: false\n- run: echo x\n  if: always()"
    )
    assert result.status == "failure"
    assert result.reason.startswith("Unable to resolve action `me/hello@v1`")
    assert sum(line.startswith("##[error]") for line in harness.log.lines) == 1
    assert "started" not in harness.log.lines


async def test_network_failure_only_fails_steps_that_need_the_action(tmp_path: Path) -> None:
    sources = ActionSources(url="http://127.0.0.1:1", cache=tmp_path / "cache")
    harness = RunnerHarness(
        tmp_path / "harness", RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=sources)
    )
    result = await harness.run_steps(
        "- uses: me/hello@v1\n  if: false\n- run: echo tested\n- uses: me/coverage@v1\n  continue-on-error: true"
    )
    assert (result.status, "tested" in harness.log.lines) == ("success", True)
    result = await harness.run_steps("- uses: me/coverage@v1")
    assert result.status == "failure"
    assert "Unable to resolve action `me/coverage@v1`: unable to access" in result.reason
    assert "me/coverage@v1=DIRECTORY" in result.reason


def test_mirror_lookup_rejects_path_traversal(hub: Path) -> None:
    sources = ActionSources(mirrors=hub / "me")
    assert ActionSources(mirrors=hub).find_mirror("me", "hello") is not None
    assert sources.find_mirror("..", "me/hello") is None
    assert sources.find_mirror(".", "hello") is None
    assert ActionSources(mirrors=hub / "other").find_mirror("..", "hello") is None


NO_CREDENTIALS = {None, "Basic Og=="}
"""Some versions of Git answer a 401 with an empty name and password."""


@asynccontextmanager
async def serve_hub(hub: Path, status: dict[str, int], tls: ssl.SSLContext | None = None):
    """Serve `me/hello` over HTTP. A request without credentials gets `status["anonymous"]`."""

    def respond(request) -> Reply:
        if request.headers.get("authorization") in NO_CREDENTIALS and status["anonymous"] != 200:
            return Reply(status["anonymous"], {"WWW-Authenticate": 'Basic realm="hub"'})
        command = ["git", "upload-pack", "--stateless-rpc", str(hub / "me/hello")]
        is_discovery = request.method == "GET"
        command[2:2] = ["--advertise-refs"] if is_discovery else []
        output = subprocess.run(command, input=request.body, capture_output=True, check=False).stdout
        prefix, kind = (b"001e# service=git-upload-pack\n0000", "advertisement") if is_discovery else (b"", "result")
        return Reply(200, {"Content-Type": f"application/x-git-upload-pack-{kind}"}, (prefix + output,))

    async with serve_fake_web(respond, tls) as web:
        yield web


@pytest.mark.parametrize("kind", ["helper", "header", "rewrite", "netrc", "variables"])
async def test_actions_are_fetched_without_the_users_credentials(hub: Path, tmp_path: Path, monkeypatch, kind) -> None:
    async with serve_hub(hub, {"anonymous": 401}) as web:
        config = {
            "helper": '[credential]\nhelper = "!f() { echo username=me; echo password=pw; }; f"',
            "header": "[http]\nextraHeader = Authorization: token pw",
            "rewrite": f'[url "{hub.as_uri()}"]\ninsteadOf = {web.url}',
        }
        (tmp_path / ".gitconfig").write_text(config.get(kind, ""))
        (tmp_path / ".netrc").write_text("machine 127.0.0.1 login me password pw" if kind == "netrc" else "")
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / ".gitconfig"))
        if kind == "variables":
            monkeypatch.setenv("GIT_CONFIG_PARAMETERS", "'http.extraHeader=Authorization: token pw'")
        sources, commit = (
            ActionSources(url=web.url, cache=tmp_path / "cache"),
            git(hub / "me/hello", "rev-parse", "main"),
        )
        allowed = replace(sources, uses_credentials=True)
        assert "two" in await download_action_file(allowed, tmp_path / "a", "me/hello@main")
        web.requests.clear()
        for ref in ("main", commit):  # both are in the cache now
            with pytest.raises(ActionNotFound, match="action_credentials: true"):
                await download_action_file(sources, tmp_path / "b", f"me/hello@{ref}")
        with pytest.raises(ActionNotFound, match="Jobs from forks"):
            await download_action_file(allowed.for_untrusted(), tmp_path / "b", "me/hello@main")
    assert {request.headers.get("authorization") for request in web.requests} <= NO_CREDENTIALS


async def test_anonymous_fetches_use_the_users_proxy(hub: Path, tmp_path: Path, monkeypatch) -> None:
    async with serve_hub(hub, {"anonymous": 200}) as proxy:
        (tmp_path / "config").write_text(f"[http]\nproxy = {proxy.url}")
        monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config"))
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)
        sources = ActionSources(url="http://127.0.0.1:1", cache=tmp_path / "cache")
        assert "two" in await download_action_file(sources, tmp_path / "a", "me/hello@main")


@pytest.mark.slow
async def test_during_an_outage_untrusted_jobs_get_only_public_cache_entries(hub: Path, tmp_path: Path) -> None:
    async with serve_hub(hub, status := {"anonymous": 401}) as web:
        sources = ActionSources(url=web.url.replace("://", "://me:pw@"), cache=tmp_path / "cache")
        await download_action_file(sources, tmp_path / "a", "me/hello@main")
        status["anonymous"] = 503
        with pytest.raises(ActionNotFound):
            await download_action_file(sources.for_untrusted(), tmp_path / "b", "me/hello@main")
        for status["anonymous"] in (200, 503):
            directory = tmp_path / str(status["anonymous"])
            assert "two" in await download_action_file(sources.for_untrusted(), directory, "me/hello@main")


async def test_a_repository_that_was_public_shares_no_commit_that_needed_credentials(hub: Path, tmp_path: Path) -> None:
    async with serve_hub(hub, status := {"anonymous": 200}) as web:
        sources = ActionSources(url=web.url.replace("://", "://me:pw@"), cache=tmp_path / "cache")
        await download_action_file(sources.for_untrusted(), tmp_path / "a", "me/hello@main")
        status["anonymous"] = 401
        git(hub / "me/hello", "commit", "-q", "--allow-empty", "-m", "private")
        await download_action_file(sources, tmp_path / "b", "me/hello@main")
        for status["anonymous"], ref in ((503, "main"), (401, git(hub / "me/hello", "rev-parse", "main"))):
            with pytest.raises(ActionNotFound):
                await download_action_file(sources.for_untrusted(), tmp_path / "c", f"me/hello@{ref}")


async def test_a_public_repository_does_not_unlock_the_cached_commits_of_its_namesake(
    hub: Path, tmp_path: Path
) -> None:
    private_commit, cache = git(hub / "me/hello", "rev-parse", "main"), tmp_path / "cache"
    await download_action_file(ActionSources(url=hub.as_uri(), cache=cache), tmp_path / "a", "me/hello@main")
    git(tmp_path, "init", "-q", "public/me/hello")
    git(tmp_path / "public/me/hello", "commit", "-q", "--allow-empty", "-m", "squashed")
    async with serve_hub(tmp_path / "public", status := {"anonymous": 200}) as web:
        sources = ActionSources(url=web.url, cache=cache).for_untrusted()
        for status["anonymous"], ref in ((200, private_commit), (503, "main")):
            with pytest.raises(ActionNotFound):
                await download_action_file(sources, tmp_path / "b", f"me/hello@{ref}")


async def test_untrusted_jobs_get_local_sources_only_if_they_are_public(hub: Path, tmp_path: Path) -> None:
    local_sources = (
        ActionSources(mirrors=hub),
        ActionSources(overrides={"me/hello@main": hub / "me/hello"}),
        ActionSources(url=hub.as_uri(), cache=tmp_path / "cache"),
    )
    for index, sources in enumerate(local_sources):
        with pytest.raises(ActionNotFound, match="action_mirrors_public: true"):
            await download_action_file(sources.for_untrusted(), tmp_path / "denied", "me/hello@main")
        public = replace(sources, are_mirrors_public=True).for_untrusted()
        assert "two" in await download_action_file(public, tmp_path / str(index), "me/hello@main")


@pytest.mark.parametrize(
    "step",
    [
        "- uses: me/hello@main",
        "- {uses: actions/checkout@v4, with: {repository: me/hello, github-server-url: 'file:///nonexistent'}}",
    ],
)
async def test_a_forks_job_cannot_read_a_mirror(hub: Path, tmp_path: Path, step: str) -> None:
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=ActionSources(mirrors=hub))
    harness = RunnerHarness(tmp_path / "harness", settings)
    task = harness.make_task(make_single_job_workflow(step))
    submission = decode_submission_untrusted(harness.blobs.get_path(task.plan).read_bytes())
    fork = replace(submission, git=submission.git.with_provenance(Provenance("id", "git", is_fork=True)))
    result = await harness.run(replace(task, plan=harness.blobs.put(encode_submission(fork))), 60)
    assert (result.status, "action_mirrors_public: true" in harness.log.text) == ("failure", True), harness.log.text


async def test_only_trusted_jobs_fetch_an_action_over_plain_http(hub: Path, tmp_path: Path) -> None:
    forge = FakeForge("github")
    forge.state.git_root = tmp_path / "git"
    forge.state.push("me/hello", {"action.yml": "name: plain"})
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    with serve_forge(forge):
        uses = f"{forge.url}/me/hello.git@main"
        assert str(parse_action(uses)) == uses
        assert "plain" in await download_action_file(sources, tmp_path / "out", uses)
    with pytest.raises(ActionNotFound, match="over HTTPS"):
        await download_action_file(ActionSources(is_trusted=False), tmp_path / "out", "http://gitea.com/me/hello@main")


async def test_an_action_on_another_server_is_never_taken_from_a_mirror(hub: Path, tmp_path: Path) -> None:
    sources, uses = ActionSources(mirrors=hub), "https://forge.test/me/hello@main"
    assert "two" in await download_action_file(sources, tmp_path / "out", "https://GitHub.com/me/hello@main")
    assert str(parse_action(uses)) == uses
    with pytest.raises(ActionNotFound, match=r"--action forge\.test/me/hello@main=DIRECTORY"):
        await download_action_file(sources, tmp_path / "out", uses)
    with pytest.raises(ActionNotFound, match="untrusted jobs can use only"):
        await download_action_file(ActionSources(url=hub.as_uri(), is_trusted=False), tmp_path / "out", uses)


async def resolve(sources: ActionSources, directory: Path, ref: str) -> tuple[str, str]:
    """Return the commit and the full ref that a download of `me/hello` records."""
    sources = replace(sources, commits={})
    await download_action_file(sources, Path(mkdtemp(dir=directory)), f"me/hello@{ref}")
    (commit,) = sources.commits.values()
    return commit.id, commit.ref


@pytest.mark.parametrize("kind", ["mirror", "clone", "url", "offline"])
async def test_a_full_ref_means_exactly_that_ref(hub: Path, tmp_path: Path, kind: str) -> None:
    repository = hub / "me/hello"
    first, second = git(repository, "rev-parse", "v1^{commit}", "main").split()
    for name in ("refs/heads/main", "refs/heads/missing"):
        git(repository, "update-ref", f"refs/heads/{name}", first)
        git(repository, "update-ref", f"refs/tags/{name}", first)
    git(repository, "update-ref", f"refs/heads/{first}", second)
    git(tmp_path, "clone", "-q", str(repository), "clone/me/hello")
    mirrors = {"mirror": hub, "clone": tmp_path / "clone"}.get(kind)
    sources = ActionSources(mirrors=mirrors, url=hub.as_uri(), cache=tmp_path / "cache")
    expected = {
        "main": (second, "refs/heads/main"),
        "refs/heads/main": (second, "refs/heads/main"),
        "v1": (first, "refs/tags/v1"),
        "refs/tags/v1": (first, "refs/tags/v1"),
        "refs/heads/v1": (second, "refs/heads/v1"),
        "refs/heads/refs/heads/main": (first, "refs/heads/refs/heads/main"),
        first: (first, first),
    }
    if kind == "offline":
        for ref in expected:
            await resolve(sources, tmp_path, ref)
        await trio.Path(hub).rename(tmp_path / "gone")
    assert {ref: await resolve(sources, tmp_path, ref) for ref in expected} == expected
    for ref in ("refs/heads/missing", "refs/tags/main"):
        with pytest.raises(ActionNotFound):
            await resolve(sources, tmp_path, ref)


async def test_a_resolution_that_an_older_release_cached_identifies_no_ref(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    commit, _ = await resolve(sources, tmp_path, "v1")
    for name in ("v1", "refs%2Fheads%2Fmain"):
        (tmp_path / "cache/me/hello/refs" / name).write_text(commit)
    await trio.Path(hub).rename(tmp_path / "gone")
    assert await resolve(sources, tmp_path, "v1") == (commit, "")
    with pytest.raises(ActionNotFound):
        await resolve(sources, tmp_path, "refs/heads/main")


async def test_a_version_is_resolved_once_for_all_calls(hub: Path, tmp_path: Path) -> None:
    (hub / "ME").symlink_to("me")
    text = "on: push\njobs: {a: {uses: me/hello/action.yml@main}, b: {uses: ME/hello/action.yml@main}}"

    def move_ref(_: str) -> None:
        git(hub / "me/hello", "tag", "--force", "main", "refs/tags/v1")

    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache", commits={})
    files = await load_called_workflows(text, {}.get, sources, tmp_path / "out", move_ref)
    assert list(files.values()) == [HELLO % "two"] * 2
    assert sources.commits["me/hello@main"].ref == "refs/heads/main"


@pytest.mark.parametrize(("is_fetched", "version"), [(True, "sub-one"), (False, "sub-two")])
async def test_a_called_workflows_own_actions_come_from_the_commit_that_a_poller_resolved(
    hub: Path, tmp_path: Path, is_fetched: bool, version: str
) -> None:
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, actions=ActionSources(mirrors=hub))
    harness, planned = RunnerHarness(tmp_path, settings), git(hub / "me/hello", "rev-parse", "main~")
    task = harness.make_task(make_single_job_workflow("- uses: $/sub"))
    plan = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
    metadata = plan.git.with_call_targets({"me/hello@main": CallTarget(planned, "refs/heads/main", "")})
    metadata = metadata.with_provenance(Provenance("r", "git", is_fetched=is_fetched)) | RunMetadata(workflow_ref="x")
    plan = replace(plan, git=metadata, plan=replace(plan.plan, file="me/hello/.github/workflows/a.yml@main"))
    await harness.run(replace(task, plan=harness.blobs.put(encode_submission(plan))))
    assert f"echo {version}" in harness.log.text
