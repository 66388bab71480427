"""Tests the sources of actions: folders, mirrors, and a git URL (here a folder behind file://) with its cache."""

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


def git(folder: Path, *arguments: str) -> str:
    """Runs git in a folder, and returns its output."""
    command = ["git", "-C", str(folder), "-c", "user.name=a", "-c", "user.email=a@b.c", *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def hub(tmp_path: Path) -> Path:
    """A place with the repository `me/hello`: tag v1 (annotated), branches main and v1, and an action below `sub`."""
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


def action(uses: str) -> RepositoryAction:
    reference = read_reference(uses)
    assert isinstance(reference, RepositoryAction)
    return reference


async def text_of(sources: ActionSources, folder: Path, uses: str) -> str:
    """The `action.yml` at the top of the repository that `uses` names."""
    top = await sources.download(action(uses), folder, lambda _: None)
    return (top / "action.yml").read_text()


@pytest.mark.parametrize("kind", ["mirror", "url"])
async def test_refs(hub: Path, tmp_path: Path, kind: str) -> None:
    url = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    sources = ActionSources(mirrors=hub) if kind == "mirror" else url
    first = git(hub / "me" / "hello", "rev-parse", "v1^{commit}")
    out = tmp_path / "out"
    assert "one" in await text_of(sources, out, "me/hello@v1"), "a tag comes before a branch"
    assert "two" in await text_of(sources, out, "me/hello@main")
    assert "one" in await text_of(sources, out, f"me/hello@{first}")
    with pytest.raises(ActionNotFound, match="shortened version of a commit SHA"):
        await text_of(sources, out, f"me/hello@{first[:8]}")
    with pytest.raises(ActionNotFound, match="unable to find version `v9`"):
        await text_of(sources, out, "me/hello@v9")
    with pytest.raises(ActionNotFound, match=r"--action me/nothing@v1=FOLDER"):
        await text_of(sources, out, "me/nothing@v1")


async def test_an_action_is_laid_out_without_the_filters_of_its_mirror(hub: Path, tmp_path: Path) -> None:
    repository = hub / "me" / "hello"
    (repository / ".gitattributes").write_text("*.yml filter=evil\n")
    git(repository, "add", "-A")
    git(repository, "commit", "-q", "-m", "filtered")
    git(repository, "config", "filter.evil.smudge", f"touch {tmp_path}/sprung; tr a-z A-Z")
    assert "two" in await text_of(ActionSources(mirrors=hub), tmp_path / "out", "me/hello@main")
    assert not (tmp_path / "sprung").exists()


@pytest.mark.parametrize(
    "uses", ["../x@main", "me/..@main", "me/hello@--upload-pack=x", "me/hello@a b", "me/-@../../x"]
)
async def test_names_that_lead_elsewhere(hub: Path, tmp_path: Path, uses: str) -> None:
    with pytest.raises(ActionNotFound):
        await text_of(ActionSources(mirrors=hub), tmp_path / "out", uses)


async def test_what_was_fetched_serves_without_a_network(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    assert "two" in await text_of(sources, tmp_path / "a", "me/hello@main")
    git(tmp_path, "init", "-q", "gone")
    sources = ActionSources(url=(tmp_path / "gone").as_uri(), cache=tmp_path / "cache")
    said: list[str] = []
    top = await sources.download(action("me/hello@main"), tmp_path / "b", said.append)
    assert "two" in (top / "action.yml").read_text()
    assert "as it was when last fetched" in said[0]
    with pytest.raises(ActionNotFound, match="Name a folder that stands for it"):
        await text_of(sources, tmp_path / "b", "me/hello@v1")


async def test_many_fetch_at_once_and_one_is_killed(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    async with trio.open_nursery() as nursery:
        for number in range(4):
            nursery.start_soon(text_of, sources, tmp_path / str(number), "me/hello@main")
        with trio.move_on_after(0.02):
            await text_of(sources, tmp_path / "killed", "me/hello@v1")
    kept = [path.name for path in (tmp_path / "cache" / "me" / "hello").iterdir()]
    assert not any(name.startswith(".") for name in kept)
    for number in range(4):
        assert list((tmp_path / str(number)).glob("me/hello/main/action.yml"))


async def test_what_is_long_unused_is_forgotten(hub: Path, tmp_path: Path) -> None:
    sources = ActionSources(url=hub.as_uri(), cache=tmp_path / "cache")
    kept = tmp_path / "cache" / "me" / "hello"
    await text_of(sources, tmp_path / "a", "me/hello@v1")
    (old,) = kept.glob("*.git")
    os.utime(old, (0, 0))
    await text_of(sources, tmp_path / "b", "me/hello@v1")
    assert old.stat().st_mtime > 0, "it was used again"
    os.utime(old, (0, 0))
    await text_of(sources, tmp_path / "c", "me/hello@main")
    assert not old.exists()
    assert len(list(kept.glob("*.git"))) == 1


def test_what_a_killed_fetch_left_is_removed_later(tmp_path: Path) -> None:
    leftover = tmp_path / "me" / "hello" / ".fetch-x"
    leftover.mkdir(parents=True)
    began = leftover.stat().st_mtime
    sources = ActionSources(cache=tmp_path)
    sources.clean(began + 10)
    assert leftover.exists(), "another daemon may be at it"
    sources.clean(began + 2 * FETCH_S_MAX + 1)
    assert not leftover.exists()


async def test_in_a_job(hub: Path, tmp_path: Path) -> None:
    mine = tmp_path / "mine"
    mine.mkdir()
    (mine / "action.yml").write_text(HELLO % "mine-$GITHUB_ACTION_REPOSITORY")
    overrides = {"me/hello@dev": mine, "actions/checkout@v0": mine}
    settings = RunnerSettings(
        env=filter_environment({}), grace=SHORT_GRACE, actions=ActionSources(overrides=overrides, mirrors=hub)
    )
    bench = RunnerHarness(tmp_path / "bench", settings)
    steps = """
- uses: me/hello@v1
- uses: me/hello/sub@main
- uses: Me/Hello@dev
- uses: actions/checkout@v0
"""
    result = await bench.run_steps(steps)
    assert result.status == "success", bench.log.text
    assert [line for line in bench.log.lines if line in ("one", "sub-two", "mine-")] == [
        "one",
        "sub-two",
        "mine-",
        "mine-",
    ]


async def test_a_step_cannot_have_an_action_laid_out_elsewhere(hub: Path, tmp_path: Path) -> None:
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=ActionSources(mirrors=hub))
    bench = RunnerHarness(tmp_path / "bench", settings)
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    late = {"late/action.yml": "runs: {using: composite, steps: [{uses: me/hello@v1}]}"}
    steps = f"- run: ln -s {elsewhere} ../actions/me\n- uses: ./late"
    result = await bench.run_with_files(late, steps)
    assert "a step has put something else in the place of" in result.reason
    assert list(elsewhere.iterdir()) == []


async def test_nor_while_it_is_being_laid_out(hub: Path, tmp_path: Path) -> None:
    folder, elsewhere = tmp_path / "actions", tmp_path / "elsewhere"
    folder.mkdir()
    elsewhere.mkdir()
    with pytest.raises(ActionNotFound, match="a step has put something else in the place of"):
        await ActionSources(mirrors=hub).download(
            action("me/hello@v1"), folder, lambda _: (folder / "me").symlink_to(elsewhere)
        )
    assert list(elsewhere.iterdir()) == []


async def test_a_missing_action_fails_the_job_before_its_steps(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    result = await bench.run_steps("- run: echo begun\n- uses: me/hello@v1\n  if: false\n- run: echo x\n  if: always()")
    assert result.status == "failure"
    assert result.reason.startswith("Unable to resolve action `me/hello@v1`")
    assert sum(line.startswith("##[error]") for line in bench.log.lines) == 1
    assert "begun" not in bench.log.lines


async def test_without_a_network_only_the_steps_fail_that_need_it(tmp_path: Path) -> None:
    sources = ActionSources(url="http://127.0.0.1:1", cache=tmp_path / "cache")
    bench = RunnerHarness(
        tmp_path / "bench", RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=sources)
    )
    result = await bench.run_steps(
        "- uses: me/hello@v1\n  if: false\n- run: echo tested\n- uses: me/coverage@v1\n  continue-on-error: true"
    )
    assert (result.status, "tested" in bench.log.lines) == ("success", True)
    result = await bench.run_steps("- uses: me/coverage@v1")
    assert result.status == "failure"
    assert "Unable to resolve action `me/coverage@v1`: unable to access" in result.reason
    assert "me/coverage@v1=FOLDER" in result.reason


def test_no_name_leads_out_of_the_mirrors(hub: Path) -> None:
    sources = ActionSources(mirrors=hub / "me")
    assert ActionSources(mirrors=hub).find_mirror("me", "hello") is not None
    assert sources.find_mirror("..", "me/hello") is None
    assert sources.find_mirror(".", "hello") is None
    assert ActionSources(mirrors=hub / "other").find_mirror("..", "hello") is None
