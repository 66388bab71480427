"""actions/checkout, as a step of real jobs: what git says there, and what later steps can do with it."""

import base64
import os
from pathlib import Path
from typing import Literal

import pytest

from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.source.history import append_history, needs_full_history
from coterie.source.tree import pack_source
from support.checkout_harness import CheckoutHarness, run_git
from support.runner_harness import SHORT_GRACE, RunnerHarness


@pytest.fixture
def house(tmp_path: Path) -> CheckoutHarness:
    return CheckoutHarness(tmp_path)


async def test_a_clean_clone_of_the_newest_commit(house: CheckoutHarness) -> None:
    head = run_git(house.root, "rev-parse", "HEAD")
    await house.assert_succeeds(
        f"""
- uses: actions/checkout@v5
  id: checkout
- run: |
    set -x
    test "$(git rev-parse HEAD)" = {head}
    test "${{{{ steps.checkout.outputs.commit }}}} ${{{{ steps.checkout.outputs.ref }}}}" = "{head} refs/heads/main"
    test "$(git status --porcelain)" = ""
    test "$(git status -b --porcelain)" = "## main...origin/main"
    test "$(git remote get-url origin)" = {house.remote}
    test "$(git rev-list --count HEAD)" = 1
    test "$(git log -1 --format=%s)" = "commit 3"
    ! git config user.name
    git fsck
"""
    )


async def test_a_workflow_commits_and_pushes(house: CheckoutHarness) -> None:
    await house.assert_succeeds(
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
    assert run_git(house.remote, "log", "-2", "--format=%an %s", "main") == "bot New data\nme commit 3"


@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_who_cannot_push_is_told_before(house: CheckoutHarness, level: Literal["bwrap", "landlock"]) -> None:
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=IsolationSettings(level))
    house.runner_harness = RunnerHarness(house.runner_harness.directory, settings)
    await house.assert_succeeds("- uses: actions/checkout@v5")
    assert f"Steps cannot push to origin, {house.remote}: they only read this machine" in house.runner_harness.log.text


async def test_what_was_not_committed_comes_along_as_such(house: CheckoutHarness) -> None:
    (house.root / "file").write_text("changed\n")
    (house.root / "new").write_text("")
    (house.root / "only-1").unlink()
    await house.assert_succeeds(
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
        (
            "{sparse-checkout: /far, sparse-checkout-cone-mode: false}",
            "test ! -e sub -a ! -e file -a -e far/x",
        ),
    ],
)
async def test_other_commits_and_more_of_them(house: CheckoutHarness, options: str, check: str) -> None:
    for name in ("sub/x", "far/x"):
        (house.root / name).parent.mkdir()
        (house.root / name).write_text("")
    if "sparse" in options:
        run_git(house.root, "add", ".")
        run_git(house.root, "commit", "-qm", "folders")
    other = run_git(house.root, "rev-parse", "other")
    with_ = (options if options[0] == "{" else f"{{{options}}}").replace("$OTHER", other)
    steps = f"- uses: actions/checkout@v5\n  with: {with_}\n- run: |\n    {check}\n  env: {{OTHER: {other}}}"
    assert needs_full_history([steps]) == ("sparse" not in options)
    await house.assert_succeeds(steps, full_history=True)


async def test_into_a_folder_and_twice(house: CheckoutHarness) -> None:
    await house.assert_succeeds(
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


async def test_another_repository(house: CheckoutHarness) -> None:
    other = house.runner_harness.directory / "server" / "its" / "tool"
    other.parent.mkdir(parents=True)
    run_git(house.runner_harness.directory, "clone", "-q", "--bare", str(house.remote), str(other))
    run_git(other, "symbolic-ref", "HEAD", "refs/heads/other")
    await house.assert_succeeds(
        f"""
- uses: actions/checkout@v5
  with: {{repository: its/tool, path: tool, github-server-url: "file://{other.parent.parent}"}}
- run: test "$(cat tool/file) $(git -C tool branch --show-current)" = "2 other"
- uses: actions/checkout@v5
  with: {{repository: its/tool, ref: v2, path: again, github-server-url: "file://{other.parent.parent}"}}
- run: test "$(git -C again log --format=%s)" = "commit 2"
"""
    )


async def test_what_does_not_exist_is_told(house: CheckoutHarness) -> None:
    result = await house.run("- uses: actions/checkout@v5\n  with: {ref: nobody}")
    assert "A branch or tag with the name 'nobody' could not be found" in result.reason


async def test_submodules_only_for_who_asks(house: CheckoutHarness) -> None:
    run_git(house.root, "-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(house.remote), "module")
    run_git(house.root, "commit", "-qm", "module")
    await house.assert_succeeds('- uses: actions/checkout@v5\n- run: test -z "$(ls module)$(git status --porcelain)"')
    await house.assert_succeeds(
        "- uses: actions/checkout@v5\n  with: {submodules: true}\n"
        '- run: test -e module/only-1 -a -z "$(git status --porcelain)"'
    )


async def test_no_command_line_of_a_checkout_holds_the_token(house: CheckoutHarness) -> None:
    """Every user of the machine can read those."""
    run_git(house.root, "remote", "set-url", "origin", "https://example.org/me/it.git")
    basic = base64.b64encode(b"x-access-token:t0ken-of-mine").decode()
    await house.assert_succeeds(
        f"""
- run: |
    mkdir $RUNNER_TEMP/bin && echo $RUNNER_TEMP/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\ntr "\\\\0" " " </proc/$PPID/cmdline >>%s\\necho "$@" >>%s\\nexec %s "$@"\\n' \\
      $RUNNER_TEMP/told $RUNNER_TEMP/told $(command -v git) >$RUNNER_TEMP/bin/git
    chmod 755 $RUNNER_TEMP/bin/git
- uses: actions/checkout@v5
  with: {{token: t0ken-of-mine}}
- run: |
    test "$(git config --get http.https://example.org/.extraheader)" = "AUTHORIZATION: basic {basic}"
    grep -q extraheader $RUNNER_TEMP/told
    grep -q coterie.runner.job_helpers $RUNNER_TEMP/told
    ! grep -e {basic} -e t0ken -e ssh_user $RUNNER_TEMP/told
"""
    )


def test_credentials_configuration_and_hooks_stay_at_home(house: CheckoutHarness, tmp_path: Path) -> None:
    run_git(house.root, "remote", "set-url", "origin", "https://me:pa55word@example.org/me/it.git?k=pa55word")
    run_git(house.root, "config", "http.extraheader", "AUTHORIZATION: pa55word")
    (house.root / ".git" / "hooks" / "pre-commit").write_text("pa55word")
    tar = tmp_path / "source.tar"
    pack_source(house.root, tar)
    append_history(tar, house.root, full_history=True)
    content = tar.read_bytes()
    assert b"https://example.org/me/it.git" in content
    assert b"pa55word" not in content


async def test_a_folder_that_is_no_repository(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    result = await bench.run_with_files({"file": "x"}, "- run: test -e file -a ! -e .git")
    assert result.status == "success", bench.log.text


def test_a_folder_within_a_repository_has_no_history_of_its_own(house: CheckoutHarness, tmp_path: Path) -> None:
    (house.root / "sub").mkdir()
    (house.root / "sub" / "x").write_text("")
    pack_source(house.root / "sub", tmp_path / "sub.tar")
    assert not append_history(tmp_path / "sub.tar", house.root / "sub", full_history=False)


SSH = """#!/bin/sh
# Stands for ssh: notes how it was called, and runs here what should run there.
printf '%s\\n' "$@" >>$RUNNER_TEMP/ssh-was-called
while [ $# -gt 1 ]; do case $1 in -i) cat "$2" >$RUNNER_TEMP/ssh-key;; esac; shift; done
cd {remote} && eval "$(echo "$1" | sed "s#'.*'#.#")"
"""


async def test_by_ssh_with_a_key(house: CheckoutHarness) -> None:
    script = SSH.replace("{remote}", str(house.remote))
    (house.root / "ssh").write_text(script)
    await house.assert_succeeds(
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


async def test_a_fetch_goes_on_behind_what_was_never_pushed(house: CheckoutHarness) -> None:
    for number in (4, 5):
        run_git(house.root, "commit", "-q", "--allow-empty", "-m", f"commit {number}")
    await house.assert_succeeds(
        """
- uses: actions/checkout@v5
- run: |
    git fetch --prune --unshallow --tags
    test "$(git rev-list --count HEAD)" = 5
    git describe | grep '^v2-3-g'
"""
    )


async def test_a_repository_without_a_remote_can_be_fetched_and_takes_no_push(house: CheckoutHarness) -> None:
    run_git(house.root, "remote", "remove", "origin")
    first = run_git(house.root, "rev-parse", "HEAD~2")
    await house.assert_succeeds(
        f"""
- uses: actions/checkout@v5
- run: |
    test "$(git rev-list --count HEAD)" = 1
    mkdir below && cd below
    git fetch --depth=1 origin other {first}
    test "$(git diff --name-only FETCH_HEAD HEAD | tr '\\n' ,)" = file,only-3,
    git fetch --unshallow
    test "$(git rev-list --count HEAD)" = 3
    ! git push origin HEAD:new 2>../said
    grep 'has no remote where it was submitted' ../said
"""
    )


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("fetch-depth: 1", False),
        ('  "fetch-depth": "1"', False),
        ("with: {fetch-depth: 1, fetch-tags: false}", False),
        ("fetch-depth: 0", True),
        ("fetch-depth: 10", True),
        ("with: {fetch-tags: true}", True),
        ("- ref: main", True),
    ],
)
def test_the_whole_history_goes_along_only_where_it_is_wanted(text: str, wanted: bool) -> None:
    assert needs_full_history([text]) == wanted
