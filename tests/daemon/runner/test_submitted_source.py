"""Tests that a checkout finds the committed files and later changes, as GitHub's own checkout would have them."""

import json
import os
import tarfile
from pathlib import Path
from subprocess import CalledProcessError

import pytest

from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.source.extraction import unpack_history, unpack_source
from coterie.source.history import COTERIE_REFS, FACTS_ENTRY, read_facts
from coterie.source.tree import pack_for_run, pack_source
from coterie_protocols.errors import UserError
from support.checkout_harness import CheckoutHarness, run_git
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

CHECKOUT = "- uses: actions/checkout@v5\n"


@pytest.fixture(params=["as git has it", "for other machines"])
def house(tmp_path: Path, request: pytest.FixtureRequest) -> CheckoutHarness:
    house = CheckoutHarness(tmp_path)
    house.for_other_peers = request.param == "for other machines"
    return house


async def test_modes_come_from_the_index_where_the_disk_has_none(house: CheckoutHarness) -> None:
    run_git(house.root, "config", "core.fileMode", "false")
    (house.root / "build.sh").write_text("#!/bin/sh\necho built\n")
    run_git(house.root, "add", "build.sh")
    run_git(house.root, "update-index", "--chmod=+x", "build.sh")
    run_git(house.root, "commit", "-qm", "script")
    (house.root / "build.sh").write_text("#!/bin/sh\necho built again\n")
    await house.assert_succeeds(CHECKOUT + '- run: test "$(./build.sh) $(git diff --summary)" = "built again "')


async def test_links_that_leave_the_tree_are_there(house: CheckoutHarness) -> None:
    (house.root / "rootfs").mkdir()
    (house.root / "rootfs" / "mtab").symlink_to("/proc/mounts")
    run_git(house.root, "add", ".")
    run_git(house.root, "commit", "-qm", "links")
    (house.root / "new").symlink_to("../elsewhere")
    await house.assert_succeeds(
        CHECKOUT + '- run: test -L rootfs/mtab -a -L new -a "$(git status --porcelain)" = "?? new"'
    )
    assert house.excluded == ()


async def test_submodules_are_repositories(house: CheckoutHarness) -> None:
    inner, outer = house.runner_harness.directory / "inner", house.runner_harness.directory / "outer"
    for folder in (inner, outer):
        run_git(house.runner_harness.directory, "init", "-q", "-b", "main", str(folder))
        (folder / "file").write_text("x")
        run_git(folder, "add", ".")
        run_git(folder, "commit", "-qm", f"first of {folder.name}")
        run_git(folder, "tag", "v1")
    add = ("-c", "protocol.file.allow=always", "submodule", "--quiet", "add")
    run_git(outer, *add, str(inner), "deep")
    run_git(outer, "commit", "-qm", "outer has inner")
    run_git(house.root, *add, str(outer), "lib")
    run_git(house.root / "lib", "-c", "protocol.file.allow=always", "submodule", "--quiet", "update", "--init")
    run_git(house.root, "commit", "-qm", "house has outer")
    (house.root / "lib" / "file").write_text("changed")
    await house.assert_succeeds(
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
  with: {submodules: true, fetch-depth: 0}
- run: |
    test "$(git -C lib describe --tags)" = "v1-1-g$(git -C lib log -1 --format=%h)"
    test -z "$(ls lib/deep)"
- uses: actions/checkout@v5
- run: test -z "$(ls lib)$(git status --porcelain)"
"""
    )


async def test_submodules_that_nobody_has_fetched_are_told_with_the_way_out(house: CheckoutHarness) -> None:
    run_git(house.root, "-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(house.remote), "lib")
    run_git(
        house.root, "config", "-f", ".gitmodules", "submodule.lib.url", str(house.runner_harness.directory / "nowhere")
    )
    run_git(house.root, "commit", "-qam", "module")
    run_git(house.root, "submodule", "deinit", "--force", "lib")
    result = await house.run("- uses: actions/checkout@v5\n  with: {submodules: true}")
    assert "git submodule update --init" in result.reason


async def test_a_repository_that_was_never_added_comes_with_its_history(house: CheckoutHarness) -> None:
    run_git(house.root, "clone", "-q", str(house.remote), "vendored")
    run_git(house.root, "init", "-q", "begun")
    await house.assert_succeeds(
        CHECKOUT + '- run: test "$(git -C vendored log --format=%s)" = "commit 3" -a ! -e begun'
    )
    assert house.excluded == ("begun: a repository without a commit",)


async def test_whatever_lies_there_comes_as_git_sees_it(house: CheckoutHarness) -> None:
    """Also from a folder whose name git has to quote, in the middle of a merge."""
    house.root = house.root.rename(house.root.with_name('odd: "one" \\ ü'))
    run_git(house.root, "checkout", "-q", "-b", "side", "other")
    (house.root / "file").write_text("side\n")
    run_git(house.root, "commit", "-qam", "side")
    with pytest.raises(CalledProcessError):
        run_git(house.root, "merge", "main")
    run_git(house.root, "mv", "only-1", "moved")
    (house.root / "only-2").unlink()
    (house.root / "only-2").mkdir()
    (house.root / ":(top) new\nline").write_text("")
    (house.root / "meant").write_text("")
    run_git(house.root, "add", "--intent-to-add", "meant")
    told = " M file, D only-1, D only-2,?? :(top) new,line,?? meant,?? moved,?? only-3,"
    status = "git -c core.quotePath=false status --porcelain -z | tr '\\0\\n' ,,"
    await house.assert_succeeds(f"""{CHECKOUT}- run: test "$({status})" = "{told}" && grep '<<<' file""")


async def test_sha256_repositories(tmp_path: Path) -> None:
    house = CheckoutHarness(tmp_path)
    house.root = tmp_path / "other"
    run_git(tmp_path, "init", "-q", "-b", "main", "--object-format=sha256", str(house.root))
    (house.root / "file").write_text("x")
    run_git(house.root, "add", ".")
    run_git(house.root, "commit", "-qm", "one")
    head = run_git(house.root, "rev-parse", "HEAD")
    await house.assert_succeeds(f'{CHECKOUT}- run: test "$(git rev-parse HEAD) $(cat file)" = "{head} x"')


async def test_a_repository_without_a_commit_is_a_repository(house: CheckoutHarness) -> None:
    house.root = house.runner_harness.directory / "begun"
    run_git(house.runner_harness.directory, "init", "-q", "-b", "trunk", str(house.root))
    (house.root / "file").write_text("x")
    await house.assert_succeeds(
        CHECKOUT + '- run: test "$(git branch --show-current) $(git status --porcelain)" = "trunk ?? file"'
    )


async def test_large_files_are_pointers_until_they_are_asked_for(house: CheckoutHarness) -> None:
    """Git's own filters stand for git-lfs here, which the machine may not have."""
    (house.root / ".gitattributes").write_text("*.bin filter=lfs\n")
    (house.root / "big.bin").write_text("content")
    run_git(house.root, "config", "filter.lfs.clean", "sed s/content/pointer/")
    run_git(house.root, "config", "filter.lfs.smudge", "sed s/pointer/content/")
    run_git(house.root, "add", ".")
    run_git(house.root, "commit", "-qm", "large")
    program = """
- run: |
    mkdir $RUNNER_TEMP/bin && echo $RUNNER_TEMP/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\n' >$RUNNER_TEMP/bin/git-lfs && chmod +x $RUNNER_TEMP/bin/git-lfs
"""
    await house.assert_succeeds(
        program + CHECKOUT + "- run: test $(cat big.bin) = pointer\n"
        "- uses: actions/checkout@v5\n  with: {lfs: true}\n- run: test $(cat big.bin) = content"
    )


async def test_other_repositories_come_from_mirrors_that_no_job_can_see(tmp_path: Path) -> None:
    house = CheckoutHarness(tmp_path)
    mirrors = tmp_path / "mirrors"
    run_git(tmp_path, "clone", "-q", "--mirror", str(house.remote), str(mirrors / "its" / "tool.git"))
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=IsolationSettings("bwrap"),
        actions=ActionSources(mirrors=mirrors),
    )
    house.runner_harness = RunnerHarness(tmp_path, settings)
    await house.assert_succeeds(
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
    result = await house.run("- uses: actions/checkout@v5\n  with: {repository: its/tool, ref: nobody}")
    assert "A branch or tag with the name 'nobody' could not be found" in result.reason


async def test_own_actions_need_no_checkout(house: CheckoutHarness) -> None:
    """As `$/path` they come from the repository of the file that names them, at the same commit."""
    tool = house.runner_harness.directory / "mirrors" / "its" / "tool"
    for folder, names in ((house.root, ("one", "two")), (tool, ("three", "four"))):
        run_git(house.runner_harness.directory, "init", "-q", "-b", "main", str(folder))
        for name, step in zip(
            names, (f"uses: $/ci/{names[1]}", f"run: echo this is {names[1]}, shell: sh"), strict=True
        ):
            (folder / "ci" / name).mkdir(parents=True)
            (folder / "ci" / name / "action.yml").write_text(f"runs: {{using: composite, steps: [{{{step}}}]}}")
        run_git(folder, "add", ".")
        run_git(folder, "commit", "-qm", "actions")
    settings = RunnerSettings(
        env=filter_environment(os.environ), grace=SHORT_GRACE, actions=ActionSources(mirrors=tool.parent.parent)
    )
    house.runner_harness = RunnerHarness(house.runner_harness.directory, settings)
    await house.assert_succeeds("- uses: $/ci/one\n- uses: its/tool/ci/three@main\n- run: test -z $(ls)")
    assert [line for line in house.runner_harness.log.lines if line.startswith("this is")] == [
        "this is two",
        "this is four",
    ]
    assert "for action '$/ci/none'" in (await house.run("- uses: $/ci/none")).reason


def test_what_cannot_be_read_is_left_out_and_named(house: CheckoutHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The tests may run as root, who can read everything."""
    (house.root / "acme.json").write_text("")
    can_access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: "acme" not in str(path) and can_access(path, mode))
    house.pack_source_tree("")
    assert house.excluded == ("acme.json: Permission denied",)


def test_a_file_that_is_too_large_is_named(house: CheckoutHarness) -> None:
    with (house.root / "disk.img").open("wb") as file:
        file.truncate(5 * 1024**3)
    with pytest.raises(UserError, match=r"disk\.img has 5368709120"):
        house.pack_source_tree("")


async def test_what_earlier_releases_submit_is_checked_out(tmp_path: Path) -> None:
    """They have all files beside what git knows of them, and no names of ours among the refs."""
    house = CheckoutHarness(tmp_path)
    (house.root / "new").write_text("")
    pack_for_run(house.root, tmp_path / "now.tar", "", for_others=True)
    apart = tmp_path / "apart"
    unpack_history(tmp_path / "now.tar", apart)
    facts = read_facts((apart / "facts").read_bytes())
    refs = {name: id_ for name, id_ in facts.refs.items() if not name.startswith(COTERIE_REFS)}
    told = {"commit": facts.commit, "ref": facts.ref, "origin": facts.origin, "refs": refs, "shallow": facts.shallow}
    (apart / "facts").write_text(json.dumps(told))
    pack_source(house.root, tmp_path / "then.tar")
    with tarfile.open(tmp_path / "then.tar", "a") as archive:
        for name in ("facts", "pack"):
            archive.add(apart / name, f"{Path(FACTS_ENTRY).parent}/{name}")
    source = house.runner_harness.blobs.put_file(tmp_path / "then.tar")
    steps = CHECKOUT + '- run: test "$(cat file) $(git status --porcelain)" = "3 ?? new"'
    assert (
        await house.runner_harness.run(
            house.runner_harness.make_task(make_single_job_workflow(steps), source=source), 60
        )
    ).status == "success"


@pytest.mark.parametrize(
    ("origin", "told"),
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
def test_jobs_know_origin_as_on_github(tmp_path: Path, origin: str, told: str) -> None:
    run_git(tmp_path, "init", "-q")
    run_git(tmp_path, "remote", "add", "origin", origin)
    pack_for_run(tmp_path, tmp_path / "source.tar", "", for_others=False)
    unpack_history(tmp_path / "source.tar", tmp_path / "history")
    assert read_facts((tmp_path / "history" / "facts").read_bytes()).origin == told


def test_earlier_releases_find_all_files(house: CheckoutHarness) -> None:
    house.for_other_peers = True
    house.pack_source_tree("")
    assert unpack_source(house.runner_harness.directory / "source.tar", house.runner_harness.directory / "dest") == 4
