"""Tests actions/checkout as a step of real jobs, and what later steps can do with the repository."""

import base64
import os
from pathlib import Path
from typing import Literal

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.source.history import append_history
from coterie.source.tree import pack_source
from support.checkout_harness import CheckoutHarness, run_git
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

pytestmark = pytest.mark.slow


@pytest.fixture
def harness(tmp_path: Path) -> CheckoutHarness:
    return CheckoutHarness(tmp_path)


async def test_checks_out_a_clean_shallow_clone(harness: CheckoutHarness) -> None:
    head = run_git(harness.root, "rev-parse", "HEAD")
    await harness.assert_succeeds(
        f"""
- uses: actions/checkout@v5
  id: checkout
- run: |
    set -x
    test "$(git rev-parse HEAD)" = {head}
    test "${{{{ steps.checkout.outputs.commit }}}} ${{{{ steps.checkout.outputs.ref }}}}" = "{head} refs/heads/main"
    test "$(git status --porcelain)" = ""
    test "$(git status -b --porcelain)" = "## main...origin/main"
    test "$(git remote get-url origin)" = {harness.remote}
    test "$(git rev-list --count HEAD)" = 1
    test "$(git log -1 --format=%s)" = "commit 3"
    test -z "$(git config user.name)"
    git fsck
"""
    )


async def test_workflow_can_commit_and_push(harness: CheckoutHarness) -> None:
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
- run: |
    git config user.name bot
    git config user.email bot@example.org
    echo scraped >data
    git add data
    git diff --cached --quiet && exit 1
    git commit -m "New data"
    git push
"""
    )
    assert run_git(harness.remote, "log", "-2", "--format=%an %s", "main") == "bot New data\nme commit 3"


@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_sandboxed_job_is_warned_that_it_cannot_push(
    harness: CheckoutHarness, level: Literal["bwrap", "landlock"]
) -> None:
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=IsolationSettings(level))
    harness.runner_harness = RunnerHarness(harness.runner_harness.directory, settings)
    await harness.assert_succeeds("- uses: actions/checkout@v5")
    assert f"Steps cannot push to origin ({harness.remote}): the host is read-only" in harness.runner_harness.log.text


async def test_uncommitted_changes_stay_uncommitted(harness: CheckoutHarness) -> None:
    (harness.root / "file").write_text("changed\n")
    (harness.root / "new").write_text("")
    (harness.root / "only-1").unlink()
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
- run: |
    cat file
    test "$(git status --porcelain | tr '\\n' ,)" = " M file, D only-1,?? new,"
    git diff | grep '^+changed'
"""
    )


@pytest.mark.parametrize(
    ("options", "check"),
    [
        ("fetch-depth: 0", 'test "$(git rev-list --count HEAD) $(git describe)" = "3 v2-1-g$(git log -1 --format=%h)"'),
        ("fetch-depth: 0", "git diff --stat origin/other...HEAD | grep only-3"),
        ("fetch-depth: 2", 'test "$(git rev-list --count HEAD)$(git tag)" = 2'),
        ("fetch-tags: true", 'test "$(git tag)" = v2'),
        ("ref: other", 'test "$(cat file) $(git branch --show-current) $(git status --porcelain)" = "2 other "'),
        ("ref: v2", 'test "$(cat file) $(git describe) $(git branch --show-current)" = "2 v2 "'),
        ("ref: refs/tags/v2", "test ! -e only-3"),
        ("ref: main", 'test "$(git branch --show-current)" = main'),
        ("ref: $OTHER", 'test "$(git rev-parse HEAD) $(git branch --show-current)" = "$OTHER "'),
        ("sparse-checkout: sub", 'test -e sub/x -a -e file -a ! -e far/x && test -z "$(git status --porcelain)"'),
        ('sparse-checkout: "sub/x\\nfile"', "test -e sub/x -a -e file -a ! -e far"),
        (
            "{sparse-checkout: /far, sparse-checkout-cone-mode: false}",
            "test ! -e sub -a ! -e file -a -e far/x",
        ),
    ],
)
async def test_ref_depth_and_sparse_checkout_options(harness: CheckoutHarness, options: str, check: str) -> None:
    for name in ("sub/x", "far/x"):
        (harness.root / name).parent.mkdir()
        (harness.root / name).write_text("")
    if "sparse" in options:
        run_git(harness.root, "add", ".")
        run_git(harness.root, "commit", "-qm", "folders")
    other = run_git(harness.root, "rev-parse", "other")
    with_ = (options if options[0] == "{" else f"{{{options}}}").replace("$OTHER", other)
    steps = f"- uses: actions/checkout@v5\n  with: {with_}\n- run: |\n    {check}\n  env: {{OTHER: {other}}}"
    await harness.assert_succeeds(steps)


async def test_checks_out_repeatedly_and_into_a_subdirectory(harness: CheckoutHarness) -> None:
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
- run: touch left && mkdir sub && touch sub/left
- uses: actions/checkout@v5
  with: {path: sub, clean: false}
- run: test -e left -a -e sub/left -a "$(git -C sub status --porcelain)" = "?? left"
- uses: actions/checkout@v5
- run: test ! -e left -a ! -e sub && git diff --quiet
"""
    )


async def test_checks_out_another_repository(harness: CheckoutHarness) -> None:
    other = harness.runner_harness.directory / "server" / "its" / "tool"
    other.parent.mkdir(parents=True)
    run_git(harness.runner_harness.directory, "clone", "-q", "--bare", str(harness.remote), str(other))
    run_git(other, "symbolic-ref", "HEAD", "refs/heads/other")
    await harness.assert_succeeds(
        f"""
- uses: actions/checkout@v5
  with: {{repository: its/tool, path: tool, github-server-url: "file://{other.parent.parent}"}}
- run: test "$(cat tool/file) $(git -C tool branch --show-current)" = "2 other"
- uses: actions/checkout@v5
  with: {{repository: its/tool, ref: v2, path: again, github-server-url: "file://{other.parent.parent}"}}
- run: test "$(git -C again log --format=%s)" = "commit 2"
"""
    )


async def test_a_line_separator_in_another_branch_does_not_break_a_checkout(harness: CheckoutHarness) -> None:
    run_git(harness.remote, "branch", "dependabot/\N{LINE SEPARATOR}/refs/heads/other", "main")
    await harness.assert_succeeds("- {uses: actions/checkout@v5, with: {ref: other}}\n- run: test $(cat file) = 2")


async def test_reports_an_unknown_ref(harness: CheckoutHarness) -> None:
    result = await harness.run("- uses: actions/checkout@v5\n  with: {ref: missing}")
    assert "A branch or tag with the name 'missing' could not be found" in result.reason


async def test_submodules_are_checked_out_only_on_request(harness: CheckoutHarness) -> None:
    run_git(
        harness.root, "-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(harness.remote), "module"
    )
    run_git(harness.root, "commit", "-qm", "module")
    await harness.assert_succeeds('- uses: actions/checkout@v5\n- run: test -z "$(ls module)$(git status --porcelain)"')
    await harness.assert_succeeds(
        "- uses: actions/checkout@v5\n  with: {submodules: true}\n"
        '- run: test -e module/only-1 -a -z "$(git status --porcelain)"'
    )


async def test_token_never_appears_in_a_command_line(harness: CheckoutHarness) -> None:
    """Command lines are visible to every user of the machine."""
    run_git(harness.root, "remote", "set-url", "origin", "https://example.org/me/it.git")
    basic = base64.b64encode(b"x-access-token:t0ken-of-mine").decode()
    await harness.assert_succeeds(
        f"""
- run: |
    mkdir $RUNNER_TEMP/bin && echo $RUNNER_TEMP/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\ntr "\\\\0" " " </proc/$PPID/cmdline >>%s\\necho "$@" >>%s\\nexec %s "$@"\\n' \\
      $RUNNER_TEMP/calls $RUNNER_TEMP/calls $(command -v git) >$RUNNER_TEMP/bin/git
    chmod 755 $RUNNER_TEMP/bin/git
- uses: actions/checkout@v5
  with: {{token: t0ken-of-mine}}
- run: |
    test "$(git config --get http.https://example.org/.extraheader)" = "AUTHORIZATION: basic {basic}"
    grep -q extraheader $RUNNER_TEMP/calls
    grep -q coterie.actions.runner.job_helpers $RUNNER_TEMP/calls
    ! grep -e {basic} -e t0ken -e ssh_user $RUNNER_TEMP/calls
"""
    )


def test_source_archive_excludes_credentials_config_and_hooks(harness: CheckoutHarness, tmp_path: Path) -> None:
    run_git(harness.root, "remote", "set-url", "origin", "https://me:pa55word@example.org/me/it.git?k=pa55word")
    run_git(harness.root, "config", "http.extraheader", "AUTHORIZATION: pa55word")
    (harness.root / ".git" / "hooks" / "pre-commit").write_text("pa55word")
    tar = tmp_path / "source.tar"
    pack_source(harness.root, tar)
    append_history(tar, harness.root, 0)
    content = tar.read_bytes()
    assert b"https://example.org/me/it.git" in content
    assert b"pa55word" not in content


async def test_checks_out_a_directory_that_is_not_a_repository(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    result = await harness.run_with_files({"file": "x"}, "- run: test -e file -a ! -e .git")
    assert result.status == "success", harness.log.text


def test_repository_subdirectory_has_no_history(harness: CheckoutHarness, tmp_path: Path) -> None:
    (harness.root / "sub").mkdir()
    (harness.root / "sub" / "x").write_text("")
    pack_source(harness.root / "sub", tmp_path / "sub.tar")
    assert not append_history(tmp_path / "sub.tar", harness.root / "sub", 1)


SSH = """#!/bin/sh
# Fake ssh: records its arguments and runs the remote command locally.
printf '%s\\n' "$@" >>$RUNNER_TEMP/ssh-was-called
while [ $# -gt 1 ]; do case $1 in -i) cat "$2" >$RUNNER_TEMP/ssh-key;; esac; shift; done
cd {remote} && eval "$(echo "$1" | sed "s#'.*'#.#")"
"""


async def test_checks_out_over_ssh_with_a_key(harness: CheckoutHarness) -> None:
    script = SSH.replace("{remote}", str(harness.remote))
    (harness.root / "ssh").write_text(script)
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
- run: |
    mkdir $RUNNER_TEMP/bin && mv ssh $RUNNER_TEMP/bin && chmod +x $RUNNER_TEMP/bin/ssh
    echo $RUNNER_TEMP/bin >>$GITHUB_PATH
- uses: actions/checkout@v5
  with: {repository: its/tool, path: tool, ssh-key: the-key, ssh-known-hosts: host key}
- run: |
    test "$(cat $RUNNER_TEMP/ssh-key)" = the-key
    grep -qx StrictHostKeyChecking=yes $RUNNER_TEMP/ssh-was-called
    grep -qx git@github.com $RUNNER_TEMP/ssh-was-called
    test "$(git -C tool remote get-url origin)" = git@github.com:its/tool.git
    rm $RUNNER_TEMP/ssh-was-called
    git -C tool fetch && test -e $RUNNER_TEMP/ssh-was-called
"""
    )


async def test_unshallow_fetch_works_with_unpushed_commits(harness: CheckoutHarness) -> None:
    for number in (4, 5):
        run_git(harness.root, "commit", "-q", "--allow-empty", "-m", f"commit {number}")
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
- run: |
    git fetch --prune --unshallow --tags
    test "$(git rev-list --count HEAD)" = 5
    git describe | grep '^v2-3-g'
"""
    )


async def test_repository_without_a_remote_allows_fetch_and_rejects_push(harness: CheckoutHarness) -> None:
    run_git(harness.root, "remote", "remove", "origin")
    first = run_git(harness.root, "rev-parse", "HEAD~2")
    await harness.assert_succeeds(
        f"""
- uses: actions/checkout@v5
- run: |
    test "$(git rev-list --count HEAD)" = 1
    mkdir below && cd below
    git fetch --depth=1 origin other {first}
    test "$(git diff --name-only FETCH_HEAD HEAD | tr '\\n' ,)" = file,only-3,
    git fetch --unshallow
    test "$(git rev-list --count HEAD)" = 3
    if git push origin HEAD:new 2>../stderr; then exit 1; fi
    grep 'the submitted repository has no remote' ../stderr
"""
    )


@pytest.mark.parametrize("has_remote", [True, False])
async def test_a_script_in_the_repository_can_fetch(harness: CheckoutHarness, has_remote: bool) -> None:
    (harness.root / "deepen").write_text("git fetch --unshallow --tags")
    run_git(harness.root, "add", ".")
    run_git(harness.root, "commit", "-qm", "unpushed")
    if not has_remote:
        run_git(harness.root, "remote", "remove", "origin")
    await harness.assert_succeeds("- uses: actions/checkout@v5\n- run: sh deepen && git describe | grep ^v2-2-g")


@pytest.mark.parametrize("unpushed", [0, 1])
async def test_a_shallow_clone_can_be_deepened(harness: CheckoutHarness, unpushed: int) -> None:
    run_git(harness.root.parent, "clone", "-q", "--depth=1", harness.remote.as_uri(), "shallow")
    harness.root = harness.root.with_name("shallow")
    if unpushed:
        run_git(harness.root, "commit", "-q", "--allow-empty", "-m", "unpushed")
    check = f"git fsck && git fetch --unshallow && test $(git rev-list --count HEAD) = {3 + unpushed}"
    await harness.assert_succeeds(f"- uses: actions/checkout@v5\n- run: {check}")


async def test_another_ref_keeps_the_requested_depth(harness: CheckoutHarness) -> None:
    run_git(harness.root, "checkout", "-q", "v2")
    steps = "- {uses: actions/checkout@v5, with: {ref: main}}\n- run: test $(git rev-list --count HEAD) = 1"
    await harness.assert_succeeds(steps)


async def test_history_that_was_not_submitted_is_fetched(harness: CheckoutHarness) -> None:
    """Another repository's action or workflow can request history, and neither is known when the tree is packed."""
    run_git(harness.root, "commit", "-q", "--allow-empty", "-m", "unpushed")
    source, runner = harness.pack_source_tree(""), harness.runner_harness
    steps = "- uses: actions/checkout@v5\n  with: {fetch-depth: 0}\n- run: git fsck && git describe | grep ^v2-2-g"
    result = await runner.run(runner.make_task(make_single_job_workflow(steps), source=source), 60)
    assert result.status == "success", runner.log.text
    harness.remote.rename(harness.remote.with_name("unreachable"))
    await runner.run(runner.make_task(make_single_job_workflow(steps), source=source), 60)
    assert "The submitted history is shallow, and the rest cannot be fetched" in runner.log.text


async def test_a_ref_comes_from_the_remote_unless_the_submitted_tree_is_ahead(harness: CheckoutHarness) -> None:
    steps = "- uses: actions/checkout@v5\n  with: {{ref: {}}}\n- run: test $(cat file) = {} && git fsck"
    (harness.root / "file").write_text("4\n")
    run_git(harness.root, "commit", "-qam", "commit 4")
    await harness.assert_succeeds(steps.format("main", 4))
    run_git(harness.root, "push", "-q", "origin", "main", "main:refs/tags/new")
    run_git(harness.root, "reset", "-q", "--hard", "HEAD~")
    run_git(harness.root, "update-ref", "refs/remotes/origin/main", "HEAD")
    for ref in ("main", "new"):
        await harness.assert_succeeds(steps.format(ref, 4))


async def test_a_single_unpacked_file_is_counted_in_the_singular(harness: CheckoutHarness) -> None:
    harness.root = harness.root.with_name("plain")
    harness.root.mkdir()
    run_git(harness.root, "init", "-q", "-b", "main")
    (harness.root / "file").write_text("")
    await harness.assert_succeeds("- uses: actions/checkout@v5")
    assert "Unpacked 1 file into" in harness.runner_harness.log.text
