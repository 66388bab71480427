"""`.github/workflows/actions.lock` decides which commit of an action runs."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.source.extraction import read_source_file
from coterie.source.tree import pack_for_run
from coterie_protocols.errors import UserError
from coterie_protocols.policy import DeniedByPolicy, Policy
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.syntax.action_lock import LOCK_FILE, read_action_lock_untrusted
from daemon.actions.runner.actions.test_action_sources import HELLO, git
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

LOCK = """version: 'v0.0.3'
workflows:
    'test.yml': ['Me/outer@v1']
dependencies:
    'me/outer@v1': {commit: 'sha1-%(outer)s', uses: ['me/inner@v1']}
    'me/inner@v1': {commit: 'sha1-%(inner)s', uses: ['me/outer@v1']}
    'me/inner@main': {commit: 'sha1-%(inner)s'}
"""
NOT_A_FILE = "actions.lock of me/shared@v1: it is not a file inside that repository"


@pytest.fixture(scope="module")
def mirrors(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    """The mirrors of two actions whose tags have moved, and the lockfile from before that."""
    root, commits = tmp_path_factory.mktemp("mirrors"), dict[str, str]()
    for name, locked in (
        ("inner", HELLO % "ran-locked"),
        ("outer", "runs: {using: composite, steps: [uses: me/inner@v1]}"),
    ):
        (repository := root / "me" / name).mkdir(parents=True)
        git(repository, "init", "-q", "-b", "main")
        for text in (locked, HELLO % "ran-moved"):
            (repository / "action.yml").write_text(text)
            git(repository, "add", "-A")
            git(repository, "commit", "-q", "-m", "change")
        commits[name] = git(repository, "rev-parse", "HEAD^")
        git(repository, "tag", "v1")
        git(repository, "tag", commits[name])  # a tag cannot pose as the locked commit
    return root, LOCK % commits


@pytest.mark.parametrize(
    ("uses", "edit", "ignores_unknown", "status", "expected"),
    [
        ("me/outer@v1", ("\n", "\r\n"), False, "success", "ran-locked"),
        ("me/inner@main", ("", ""), False, "failure", "does not list me/inner@main"),
        ("me/outer@v1", (", uses: ['me/inner@v1']", ""), False, "failure", "does not list me/inner@v1"),
        ("me/outer@v1", ("test.yml", "other.yml"), False, "success", "ran-moved"),
        ("me/outer@v1", ("test.yml", "./test.yml"), False, "success", "ran-locked"),
        ("me/outer@v1", ("v0.0.3", "v9"), False, "failure", "action_lock_ignore_unknown"),
        ("me/outer@v1", ("v0.0.3", "v9"), True, "success", "ran-moved"),
    ],
)
async def test_the_lockfile_is_enforced(
    tmp_path: Path,
    mirrors: tuple[Path, str],
    uses: str,
    edit: tuple[str, str],
    ignores_unknown: bool,
    status: str,
    expected: str,
) -> None:
    settings = RunnerSettings(name="here", env=filter_environment(os.environ), grace=SHORT_GRACE)
    sources = ActionSources(mirrors=mirrors[0], ignores_unknown_lock=ignores_unknown)
    harness = RunnerHarness(tmp_path, replace(settings, actions=sources))
    source = harness.store_tree({LOCK_FILE: mirrors[1].replace(*edit)})
    result = await harness.run(harness.make_task(make_single_job_workflow(f"- uses: {uses}"), source=source))
    assert (result.status, expected in harness.log.text) == (status, True)
    assert ("ran-moved" in harness.log.text) == ("no action is pinned" in harness.log.text) == (expected == "ran-moved")


@pytest.mark.parametrize(
    ("uses", "status", "expected"),
    [
        ("me/outer@v1", "success", "ran-locked"),
        ("me/inner@main", "failure", "actions.lock of me/shared@v1 does not list me/inner@main"),
        ("me/outer@v1", "failure", NOT_A_FILE),
    ],
)
async def test_a_called_workflow_follows_the_lockfile_of_its_own_repository(
    tmp_path: Path, mirrors: tuple[Path, str], uses: str, status: str, expected: str
) -> None:
    path, shared = ".github/workflows/build.yml", tmp_path / "shared"
    (shared / LOCK_FILE).parent.mkdir(parents=True)
    (shared / LOCK_FILE).write_text(mirrors[1].replace("test.yml", path))
    if expected == NOT_A_FILE:
        outside = (shared / LOCK_FILE).rename(tmp_path / "outside.lock")
        (shared / LOCK_FILE).symlink_to(outside)
    sources = ActionSources(mirrors=mirrors[0], overrides={"me/shared@v1": shared})
    settings = RunnerSettings(name="here", env=filter_environment(os.environ), grace=SHORT_GRACE, actions=sources)
    harness, name = RunnerHarness(tmp_path, settings), f"me/shared/{path}@v1"
    caller = f"on: push\njobs:\n  a:\n    uses: {name}"
    called = make_single_job_workflow(f"- uses: {uses}").replace("on: push", "on: workflow_call")
    result = await harness.run(harness.make_task(caller, placement="run", files={name: called}))
    assert (result.status, expected in harness.log.text, "ran-moved" in harness.log.text) == (status, True, False)


@pytest.mark.parametrize(
    "text",
    [
        "version: v0.0.3\nworkflows: [",
        "version: v0.0.3\nworkflows: [test.yml]",
        "version: v0.0.3\nworkflow: {test.yml: [a/b@v1]}",
        "version: v0.0.3\nworkflows: {test.yml: [a/b@v1]}",
        "version: v0.0.3\nworkflows: {test.yml: [a/b@v1]}\ndependencies: {a/b@v1: {commit: main}}",
        "version: v0.0.3\nworkflows: {test.yml: [a/b@PIN]}\ndependencies: {a/b@PIN: {commit: sha1-OTHER}}".replace(
            "PIN", "1" * 40
        ).replace("OTHER", "2" * 40),
    ],
)
def test_a_damaged_lockfile_is_an_error(text: str) -> None:
    with pytest.raises(UserError, match=r"actions\.lock"):
        read_action_lock_untrusted(text.encode(), "test.yml")


def test_a_committed_lockfile_is_readable_in_the_archive_of_a_local_run(tmp_path: Path) -> None:
    (file := tmp_path / "tree" / LOCK_FILE).parent.mkdir(parents=True)
    file.write_text(LOCK)
    for arguments in (("init", "-q"), ("add", "-A"), ("commit", "-q", "-m", "lock")):
        git(tmp_path / "tree", *arguments)
    pack_for_run(tmp_path / "tree", tmp_path / "tree.tar", (), for_others=False)
    assert read_source_file(tmp_path / "tree.tar", LOCK_FILE, len(LOCK)) == LOCK.encode()


@pytest.mark.parametrize(
    ("allowed", "locked", "expected"),
    [("me/inner@v1", "HEAD^", ""), ("me/inner@v1", "HEAD", "ran-moved"), ("me/*", "HEAD^", "ran-locked")],
)
async def test_a_lockfile_cannot_replace_the_version_that_a_policy_allows(
    tmp_path: Path, mirrors: tuple[Path, str], allowed: str, locked: str, expected: str
) -> None:
    settings = RunnerSettings(name="here", env=filter_environment(os.environ), grace=SHORT_GRACE)
    settings = replace(settings, actions=ActionSources(mirrors=mirrors[0]), policy=Policy(actions=(allowed,)))
    harness, commit = RunnerHarness(tmp_path, settings), git(mirrors[0] / "me/inner", "rev-parse", locked)
    lock = "version: v0.0.3\nworkflows: {test.yml: [me/inner@v1]}\n"
    lock += f"dependencies: {{me/inner@v1: {{commit: sha1-{commit}}}}}"
    task = harness.make_task(
        make_single_job_workflow("- uses: me/inner@v1"), source=harness.store_tree({LOCK_FILE: lock})
    )
    if expected:
        assert ((await harness.run(task)).status, expected in harness.log.text) == ("success", True)
    else:
        with pytest.raises(DeniedByPolicy, match=f"me/inner@{commit} is not allowed"):
            await harness.run(task)


async def test_a_workflow_whose_path_reads_like_an_action_is_locked_too(
    tmp_path: Path, mirrors: tuple[Path, str]
) -> None:
    settings = RunnerSettings(name="here", env=filter_environment(os.environ), grace=SHORT_GRACE)
    harness = RunnerHarness(tmp_path, replace(settings, actions=ActionSources(mirrors=mirrors[0])))
    path = ".github/workflows/deploy@prod.yml"
    source = harness.store_tree({LOCK_FILE: mirrors[1].replace("test.yml", path)})
    task = harness.make_task(make_single_job_workflow("- uses: me/outer@v1"), source=source)
    submission = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
    plan = harness.blobs.put(encode_submission(replace(submission, plan=replace(submission.plan, file=path))))
    await harness.run(replace(task, plan=plan))
    assert "ran-locked" in harness.log.text
