"""Tests action sources: local directories, mirrors, and a cached git URL (file:// in these tests)."""

import os
import subprocess
from pathlib import Path

import pytest
import trio

from coterie.runner.actions.action_sources import FETCH_S_MAX, ActionNotFound, ActionSources
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie_protocols.workflow.action_reference import RepositoryAction, read_reference
from support.runner_harness import SHORT_GRACE, RunnerHarness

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
