"""Tests that a checkout of submitted source has the commits and the uncommitted changes, laid out as on GitHub."""

import json
import os
import tarfile
from pathlib import Path
from subprocess import CalledProcessError

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.source.extraction import read_history, unpack_pack, unpack_source
from coterie.source.history import COTERIE_REFS, FACTS_ENTRY
from coterie.source.tree import pack_for_run, pack_source
from coterie_protocols.errors import UserError
from support.checkout_harness import CheckoutHarness, run_git
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

CHECKOUT = "- uses: actions/checkout@v5\n"


@pytest.fixture(params=["local", "for other peers"])
def harness(tmp_path: Path, request: pytest.FixtureRequest) -> CheckoutHarness:
    harness = CheckoutHarness(tmp_path)
    harness.for_other_peers = request.param == "for other peers"
    return harness


@pytest.mark.slow
async def test_modes_come_from_the_index_if_file_mode_is_off(harness: CheckoutHarness) -> None:
    run_git(harness.root, "config", "core.fileMode", "false")
    (harness.root / "build.sh").write_text("#!/bin/sh\necho built\n")
    run_git(harness.root, "add", "build.sh")
    run_git(harness.root, "update-index", "--chmod=+x", "build.sh")
    run_git(harness.root, "commit", "-qm", "script")
    (harness.root / "build.sh").write_text("#!/bin/sh\necho built again\n")
    await harness.assert_succeeds(CHECKOUT + '- run: test "$(./build.sh) $(git diff --summary)" = "built again "')


@pytest.mark.slow
async def test_symlinks_that_point_outside_the_tree_are_preserved(harness: CheckoutHarness) -> None:
    (harness.root / "rootfs").mkdir()
    (harness.root / "rootfs" / "mtab").symlink_to("/proc/mounts")
    run_git(harness.root, "add", ".")
    run_git(harness.root, "commit", "-qm", "links")
    (harness.root / "new").symlink_to("../elsewhere")
    await harness.assert_succeeds(
        CHECKOUT + '- run: test -L rootfs/mtab -a -L new -a "$(git status --porcelain)" = "?? new"'
    )
    assert harness.excluded == ()


@pytest.mark.slow
async def test_submodules_are_repositories(harness: CheckoutHarness) -> None:
    inner, outer = harness.runner_harness.directory / "inner", harness.runner_harness.directory / "outer"
    for directory in (inner, outer):
        run_git(harness.runner_harness.directory, "init", "-q", "-b", "main", str(directory))
        (directory / "file").write_text("x")
        run_git(directory, "add", ".")
        run_git(directory, "commit", "-qm", f"first of {directory.name}")
        run_git(directory, "tag", "v1")
    add = ("-c", "protocol.file.allow=always", "submodule", "--quiet", "add")
    run_git(outer, *add, str(inner), "deep")
    run_git(outer, "commit", "-qm", "outer has inner")
    run_git(harness.root, *add, str(outer), "lib")
    run_git(harness.root / "lib", "-c", "protocol.file.allow=always", "submodule", "--quiet", "update", "--init")
    run_git(harness.root, "commit", "-qm", "harness has outer")
    (harness.root / "lib" / "file").write_text("changed")
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
  with: {submodules: recursive}
- run: |
    set -x
    test "$(git -C lib log --format=%s)" = "outer has inner"
    test "$(git -C lib/deep log --format=%s)" = "first of inner"
    test "$(git -C lib status --porcelain)" = " M file"
    test "$(git status --porcelain)" = " M lib"
    git submodule status --recursive | (! grep "^[-+]")
    test "$(git submodule foreach --quiet --recursive "git remote get-url origin" | wc -l)" = 2
    test -f lib/.git
- uses: actions/checkout@v5
  with: {submodules: recursive, clean: false}
- run: test "$(git -C lib/deep log --format=%s)" = "first of inner"
- uses: actions/checkout@v5
  with: {clean: false}
- run: git status && git -C lib/deep status && test -f lib/deep/file
- uses: actions/checkout@v5
  with: {submodules: true, fetch-depth: 0}
- run: |
    test "$(git -C lib describe --tags)" = "v1-1-g$(git -C lib log -1 --format=%h)"
    test -z "$(ls lib/deep)"
- uses: actions/checkout@v5
- run: test -z "$(ls lib)$(git status --porcelain)"
"""
    )


@pytest.mark.slow
async def test_uninitialized_submodule_error_suggests_a_fix(harness: CheckoutHarness) -> None:
    run_git(harness.root, "-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(harness.remote), "lib")
    run_git(
        harness.root,
        "config",
        "-f",
        ".gitmodules",
        "submodule.lib.url",
        str(harness.runner_harness.directory / "nowhere"),
    )
    run_git(harness.root, "commit", "-qam", "module")
    run_git(harness.root, "submodule", "deinit", "--force", "lib")
    result = await harness.run("- uses: actions/checkout@v5\n  with: {submodules: true}")
    assert "git submodule update --init" in result.reason


@pytest.mark.slow
async def test_untracked_nested_repository_keeps_its_history(harness: CheckoutHarness) -> None:
    run_git(harness.root, "clone", "-q", str(harness.remote), "vendored")
    run_git(harness.root, "init", "-q", "unborn")
    await harness.assert_succeeds(
        CHECKOUT + '- run: test "$(git -C vendored log --format=%s)" = "commit 3" -a ! -e unborn'
    )
    assert harness.excluded == ("unborn: a repository with no commits",)


@pytest.mark.slow
async def test_unusual_work_tree_state_is_preserved(harness: CheckoutHarness) -> None:
    """The directory name needs quoting in git, and a merge is in progress."""
    harness.root = harness.root.rename(harness.root.with_name('odd: "one" \\ ü'))
    run_git(harness.root, "checkout", "-q", "-b", "side", "other")
    (harness.root / "file").write_text("side\n")
    run_git(harness.root, "commit", "-qam", "side")
    with pytest.raises(CalledProcessError):
        run_git(harness.root, "merge", "main")
    run_git(harness.root, "mv", "only-1", "moved")
    (harness.root / "only-2").unlink()
    (harness.root / "only-2").mkdir()
    (harness.root / ":(top) new\nline").write_text("")
    (harness.root / "meant").write_text("")
    run_git(harness.root, "add", "--intent-to-add", "meant")
    expected = " M file, D only-1, D only-2,?? :(top) new,line,?? meant,?? moved,?? only-3,"
    status = "git -c core.quotePath=false status --porcelain -z | tr '\\0\\n' ,,"
    await harness.assert_succeeds(f"""{CHECKOUT}- run: test "$({status})" = "{expected}" && grep '<<<' file""")


@pytest.mark.slow
async def test_sha256_repositories(tmp_path: Path) -> None:
    harness = CheckoutHarness(tmp_path)
    harness.root = tmp_path / "other"
    run_git(tmp_path, "init", "-q", "-b", "main", "--object-format=sha256", str(harness.root))
    (harness.root / "file").write_text("x")
    run_git(harness.root, "add", ".")
    run_git(harness.root, "commit", "-qm", "one")
    head = run_git(harness.root, "rev-parse", "HEAD")
    await harness.assert_succeeds(f'{CHECKOUT}- run: test "$(git rev-parse HEAD) $(cat file)" = "{head} x"')


async def test_repository_without_commits_is_checked_out(harness: CheckoutHarness) -> None:
    harness.root = harness.runner_harness.directory / "unborn"
    run_git(harness.runner_harness.directory, "init", "-q", "-b", "trunk", str(harness.root))
    (harness.root / "file").write_text("x")
    await harness.assert_succeeds(
        CHECKOUT + '- run: test "$(git branch --show-current) $(git status --porcelain)" = "trunk ?? file"'
    )


@pytest.mark.slow
async def test_lfs_files_stay_pointers_unless_requested(harness: CheckoutHarness) -> None:
    """Plain git filters replace git-lfs, which may not be installed."""
    (harness.root / ".gitattributes").write_text("*.bin filter=lfs\n")
    (harness.root / "big.bin").write_text("content")
    run_git(harness.root, "config", "filter.lfs.clean", "sed s/content/pointer/")
    run_git(harness.root, "config", "filter.lfs.smudge", "sed s/pointer/content/")
    run_git(harness.root, "add", ".")
    run_git(harness.root, "commit", "-qm", "large")
    program = """
- run: |
    mkdir $RUNNER_TEMP/bin && echo $RUNNER_TEMP/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\n' >$RUNNER_TEMP/bin/git-lfs && chmod +x $RUNNER_TEMP/bin/git-lfs
"""
    await harness.assert_succeeds(
        program + CHECKOUT + "- run: test $(cat big.bin) = pointer\n"
        "- uses: actions/checkout@v5\n  with: {lfs: true}\n- run: test $(cat big.bin) = content"
    )


@pytest.mark.slow
async def test_other_repositories_come_from_mirrors_hidden_from_the_job(tmp_path: Path) -> None:
    harness = CheckoutHarness(tmp_path)
    mirrors = tmp_path / "mirrors"
    run_git(tmp_path, "clone", "-q", "--mirror", str(harness.remote), str(mirrors / "its" / "tool.git"))
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=IsolationSettings("bwrap"),
        actions=ActionSources(mirrors=mirrors),
    )
    harness.runner_harness = RunnerHarness(tmp_path, settings)
    await harness.assert_succeeds(
        f"""
- run: test ! -e {mirrors}
- uses: actions/checkout@v5
  with: {{repository: its/tool, path: tool}}
- run: |
    test "$(cat tool/file) $(git -C tool branch --show-current) $(git -C tool rev-list --count HEAD)" = "3 main 1"
    test "$(git -C tool remote get-url origin)" = https://github.com/its/tool
- uses: actions/checkout@v5
  with: {{repository: its/tool, path: tool, ref: v2, fetch-depth: 0}}
- run: test "$(git -C tool describe) $(git -C tool rev-list --count HEAD)" = "v2 2"
"""
    )
    result = await harness.run("- uses: actions/checkout@v5\n  with: {repository: its/tool, ref: missing}")
    assert "A branch or tag with the name 'missing' could not be found" in result.reason


@pytest.mark.slow
async def test_self_referenced_actions_need_no_checkout(harness: CheckoutHarness) -> None:
    """`$/path` refers to the repository and commit of the file that contains the reference."""
    tool = harness.runner_harness.directory / "mirrors" / "its" / "tool"
    for directory, names in ((harness.root, ("one", "two")), (tool, ("three", "four"))):
        run_git(harness.runner_harness.directory, "init", "-q", "-b", "main", str(directory))
        for name, step in zip(
            names, (f"uses: $/ci/{names[1]}", f"run: echo this is {names[1]}, shell: sh"), strict=True
        ):
            (directory / "ci" / name).mkdir(parents=True)
            (directory / "ci" / name / "action.yml").write_text(f"runs: {{using: composite, steps: [{{{step}}}]}}")
        run_git(directory, "add", ".")
        run_git(directory, "commit", "-qm", "actions")
    settings = RunnerSettings(
        env=filter_environment(os.environ), grace=SHORT_GRACE, actions=ActionSources(mirrors=tool.parent.parent)
    )
    harness.runner_harness = RunnerHarness(harness.runner_harness.directory, settings)
    await harness.assert_succeeds("- uses: $/ci/one\n- uses: its/tool/ci/three@main\n- run: test -z $(ls)")
    assert [line for line in harness.runner_harness.log.lines if line.startswith("this is")] == [
        "this is two",
        "this is four",
    ]
    assert "for action '$/ci/none'" in (await harness.run("- uses: $/ci/none")).reason


def test_unreadable_file_is_excluded_and_reported(harness: CheckoutHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """`os.access` is patched because the tests may run as root, which can read every file."""
    (harness.root / "acme.json").write_text("")
    can_access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: "acme" not in str(path) and can_access(path, mode))
    harness.pack_source_tree("")
    assert harness.excluded == ("acme.json: Permission denied",)


def test_oversized_file_is_reported_by_name(harness: CheckoutHarness) -> None:
    with (harness.root / "disk.img").open("wb") as file:
        file.truncate(5 * 1024**3)
    with pytest.raises(UserError, match=r"disk\.img \(5368709120 bytes\)"):
        harness.pack_source_tree("")


@pytest.mark.slow
async def test_checks_out_archives_of_earlier_releases(tmp_path: Path) -> None:
    """Those archives contain all files next to the git history, and no Coterie refs."""
    harness = CheckoutHarness(tmp_path)
    (harness.root / "new").write_text("")
    pack_for_run(harness.root, tmp_path / "now.tar", [], for_others=True)
    history_dir = tmp_path / "apart"
    unpack_pack(tmp_path / "now.tar", history_dir / "pack")
    facts = read_history(tmp_path / "now.tar")
    refs = {name: id_ for name, id_ in facts.refs.items() if not name.startswith(COTERIE_REFS)}
    old_facts = {
        "commit": facts.commit,
        "ref": facts.ref,
        "origin": facts.origin,
        "refs": refs,
        "shallow": facts.shallow,
    }
    (history_dir / "facts").write_text(json.dumps(old_facts))
    pack_source(harness.root, tmp_path / "then.tar")
    with tarfile.open(tmp_path / "then.tar", "a") as archive:
        for name in ("facts", "pack"):
            archive.add(history_dir / name, f"{Path(FACTS_ENTRY).parent}/{name}")
    source = harness.runner_harness.blobs.put_file(tmp_path / "then.tar")
    steps = CHECKOUT + '- run: test "$(cat file) $(git status --porcelain)" = "3 ?? new"'
    assert (
        await harness.runner_harness.run(
            harness.runner_harness.make_task(make_single_job_workflow(steps), source=source), 60
        )
    ).status == "success"


@pytest.mark.parametrize(
    ("origin", "expected"),
    [
        ("git@github.com:acme/app.git", "https://github.com/acme/app"),
        ("ssh://git@gitlab.example.org/group/sub/app", "https://gitlab.example.org/group/sub/app"),
        ("ssh://git@example.org:2222/acme/app.git", "ssh://git@example.org:2222/acme/app.git"),
        ("me@example.org:acme/app.git", "me@example.org:acme/app.git"),
        ("git@work:acme/app.git", "git@work:acme/app.git"),
        ("https://me:pa55word@example.org/app.git", "https://example.org/app.git"),
        ("https://github.com/acme/app.git", "https://github.com/acme/app"),
    ],
)
def test_origin_url_is_normalized_as_on_github(tmp_path: Path, origin: str, expected: str) -> None:
    run_git(tmp_path, "init", "-q")
    run_git(tmp_path, "remote", "add", "origin", origin)
    pack_for_run(tmp_path, tmp_path / "source.tar", [], for_others=False)
    assert read_history(tmp_path / "source.tar").origin == expected


def test_archive_is_readable_by_earlier_releases(harness: CheckoutHarness) -> None:
    harness.for_other_peers = True
    harness.pack_source_tree("")
    assert (
        unpack_source(harness.runner_harness.directory / "source.tar", harness.runner_harness.directory / "dest") == 4
    )
