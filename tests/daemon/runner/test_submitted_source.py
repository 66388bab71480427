"""Tests that a checkout finds the committed files and later changes, as GitHub's own checkout would have them."""

import json
import os
import tarfile
from pathlib import Path
from subprocess import CalledProcessError

import pytest

from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.jobs.job_runner import RunnerSettings, passed_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.source.history import FACTS, OURS, read_facts
from coterie.source.tree import pack_for_run, pack_source
from coterie.source.unpacking import unpack_history, unpack_source
from coterie_protocols.errors import UserError
from support.repository_house import House, git
from support.runner_tasks import QUICK, Bench, one_job

CHECKOUT = "- uses: actions/checkout@v5\n"


@pytest.fixture(params=["as git has it", "for other machines"])
def house(tmp_path: Path, request: pytest.FixtureRequest) -> House:
    house = House(tmp_path)
    house.for_others = request.param == "for other machines"
    return house


async def test_modes_come_from_the_index_where_the_disk_has_none(house: House) -> None:
    git(house.root, "config", "core.fileMode", "false")
    (house.root / "build.sh").write_text("#!/bin/sh\necho built\n")
    git(house.root, "add", "build.sh")
    git(house.root, "update-index", "--chmod=+x", "build.sh")
    git(house.root, "commit", "-qm", "script")
    (house.root / "build.sh").write_text("#!/bin/sh\necho built again\n")
    await house.succeeds(CHECKOUT + '- run: test "$(./build.sh) $(git diff --summary)" = "built again "')


async def test_links_that_leave_the_tree_are_there(house: House) -> None:
    (house.root / "rootfs").mkdir()
    (house.root / "rootfs" / "mtab").symlink_to("/proc/mounts")
    git(house.root, "add", ".")
    git(house.root, "commit", "-qm", "links")
    (house.root / "new").symlink_to("../elsewhere")
    await house.succeeds(CHECKOUT + '- run: test -L rootfs/mtab -a -L new -a "$(git status --porcelain)" = "?? new"')
    assert house.left_out == ()


async def test_submodules_are_repositories(house: House) -> None:
    inner, outer = house.bench.folder / "inner", house.bench.folder / "outer"
    for folder in (inner, outer):
        git(house.bench.folder, "init", "-q", "-b", "main", str(folder))
        (folder / "file").write_text("x")
        git(folder, "add", ".")
        git(folder, "commit", "-qm", f"first of {folder.name}")
        git(folder, "tag", "v1")
    add = ("-c", "protocol.file.allow=always", "submodule", "--quiet", "add")
    git(outer, *add, str(inner), "deep")
    git(outer, "commit", "-qm", "outer has inner")
    git(house.root, *add, str(outer), "lib")
    git(house.root / "lib", "-c", "protocol.file.allow=always", "submodule", "--quiet", "update", "--init")
    git(house.root, "commit", "-qm", "house has outer")
    (house.root / "lib" / "file").write_text("changed")
    await house.succeeds(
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


async def test_submodules_that_nobody_has_fetched_are_told_with_the_way_out(house: House) -> None:
    git(house.root, "-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(house.remote), "lib")
    git(house.root, "config", "-f", ".gitmodules", "submodule.lib.url", str(house.bench.folder / "nowhere"))
    git(house.root, "commit", "-qam", "module")
    git(house.root, "submodule", "deinit", "--force", "lib")
    result = await house.run("- uses: actions/checkout@v5\n  with: {submodules: true}")
    assert "git submodule update --init" in result.reason


async def test_a_repository_that_was_never_added_comes_with_its_history(house: House) -> None:
    git(house.root, "clone", "-q", str(house.remote), "vendored")
    git(house.root, "init", "-q", "begun")
    await house.succeeds(CHECKOUT + '- run: test "$(git -C vendored log --format=%s)" = "commit 3" -a ! -e begun')
    assert house.left_out == ("begun: a repository without a commit",)


async def test_whatever_lies_there_comes_as_git_sees_it(house: House) -> None:
    """Also from a folder whose name git has to quote, in the middle of a merge."""
    house.root = house.root.rename(house.root.with_name('odd: "one" \\ ü'))
    git(house.root, "checkout", "-q", "-b", "side", "other")
    (house.root / "file").write_text("side\n")
    git(house.root, "commit", "-qam", "side")
    with pytest.raises(CalledProcessError):
        git(house.root, "merge", "main")
    git(house.root, "mv", "only-1", "moved")
    (house.root / "only-2").unlink()
    (house.root / "only-2").mkdir()
    (house.root / ":(top) new\nline").write_text("")
    (house.root / "meant").write_text("")
    git(house.root, "add", "--intent-to-add", "meant")
    told = " M file, D only-1, D only-2,?? :(top) new,line,?? meant,?? moved,?? only-3,"
    status = "git -c core.quotePath=false status --porcelain -z | tr '\\0\\n' ,,"
    await house.succeeds(f"""{CHECKOUT}- run: test "$({status})" = "{told}" && grep '<<<' file""")


async def test_sha256_repositories(tmp_path: Path) -> None:
    house = House(tmp_path)
    house.root = tmp_path / "other"
    git(tmp_path, "init", "-q", "-b", "main", "--object-format=sha256", str(house.root))
    (house.root / "file").write_text("x")
    git(house.root, "add", ".")
    git(house.root, "commit", "-qm", "one")
    head = git(house.root, "rev-parse", "HEAD")
    await house.succeeds(f'{CHECKOUT}- run: test "$(git rev-parse HEAD) $(cat file)" = "{head} x"')


async def test_a_repository_without_a_commit_is_a_repository(house: House) -> None:
    house.root = house.bench.folder / "begun"
    git(house.bench.folder, "init", "-q", "-b", "trunk", str(house.root))
    (house.root / "file").write_text("x")
    await house.succeeds(
        CHECKOUT + '- run: test "$(git branch --show-current) $(git status --porcelain)" = "trunk ?? file"'
    )


async def test_large_files_are_pointers_until_they_are_asked_for(house: House) -> None:
    """Git's own filters stand for git-lfs here, which the machine may not have."""
    (house.root / ".gitattributes").write_text("*.bin filter=lfs\n")
    (house.root / "big.bin").write_text("content")
    git(house.root, "config", "filter.lfs.clean", "sed s/content/pointer/")
    git(house.root, "config", "filter.lfs.smudge", "sed s/pointer/content/")
    git(house.root, "add", ".")
    git(house.root, "commit", "-qm", "large")
    program = """
- run: |
    mkdir $RUNNER_TEMP/bin && echo $RUNNER_TEMP/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\n' >$RUNNER_TEMP/bin/git-lfs && chmod +x $RUNNER_TEMP/bin/git-lfs
"""
    await house.succeeds(
        program + CHECKOUT + "- run: test $(cat big.bin) = pointer\n"
        "- uses: actions/checkout@v5\n  with: {lfs: true}\n- run: test $(cat big.bin) = content"
    )


async def test_other_repositories_come_from_mirrors_that_no_job_can_see(tmp_path: Path) -> None:
    house = House(tmp_path)
    mirrors = tmp_path / "mirrors"
    git(tmp_path, "clone", "-q", "--mirror", str(house.remote), str(mirrors / "its" / "tool.git"))
    settings = RunnerSettings(
        env=passed_environment(os.environ),
        grace=QUICK,
        isolation=IsolationSettings("bwrap"),
        actions=ActionSources(mirrors=mirrors),
    )
    house.bench = Bench(tmp_path, settings)
    await house.succeeds(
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


async def test_own_actions_need_no_checkout(house: House) -> None:
    """As `$/path` they come from the repository of the file that names them, at the same commit."""
    tool = house.bench.folder / "mirrors" / "its" / "tool"
    for folder, names in ((house.root, ("one", "two")), (tool, ("three", "four"))):
        git(house.bench.folder, "init", "-q", "-b", "main", str(folder))
        for name, step in zip(
            names, (f"uses: $/ci/{names[1]}", f"run: echo this is {names[1]}, shell: sh"), strict=True
        ):
            (folder / "ci" / name).mkdir(parents=True)
            (folder / "ci" / name / "action.yml").write_text(f"runs: {{using: composite, steps: [{{{step}}}]}}")
        git(folder, "add", ".")
        git(folder, "commit", "-qm", "actions")
    settings = RunnerSettings(
        env=passed_environment(os.environ), grace=QUICK, actions=ActionSources(mirrors=tool.parent.parent)
    )
    house.bench = Bench(house.bench.folder, settings)
    await house.succeeds("- uses: $/ci/one\n- uses: its/tool/ci/three@main\n- run: test -z $(ls)")
    assert [line for line in house.bench.log.lines if line.startswith("this is")] == ["this is two", "this is four"]
    assert "for action '$/ci/none'" in (await house.run("- uses: $/ci/none")).reason


def test_what_cannot_be_read_is_left_out_and_named(house: House, monkeypatch: pytest.MonkeyPatch) -> None:
    """The tests may run as root, who can read everything."""
    (house.root / "acme.json").write_text("")
    can_access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: "acme" not in str(path) and can_access(path, mode))
    house.source("")
    assert house.left_out == ("acme.json: Permission denied",)


def test_a_file_that_is_too_large_is_named(house: House) -> None:
    with (house.root / "disk.img").open("wb") as file:
        file.truncate(5 * 1024**3)
    with pytest.raises(UserError, match=r"disk\.img has 5368709120"):
        house.source("")


async def test_what_earlier_releases_submit_is_checked_out(tmp_path: Path) -> None:
    """They have all files beside what git knows of them, and no names of ours among the refs."""
    house = House(tmp_path)
    (house.root / "new").write_text("")
    pack_for_run(house.root, tmp_path / "now.tar", "", for_others=True)
    apart = tmp_path / "apart"
    unpack_history(tmp_path / "now.tar", apart)
    facts = read_facts((apart / "facts").read_bytes())
    refs = {name: id_ for name, id_ in facts.refs.items() if not name.startswith(OURS)}
    told = {"commit": facts.commit, "ref": facts.ref, "origin": facts.origin, "refs": refs, "shallow": facts.shallow}
    (apart / "facts").write_text(json.dumps(told))
    pack_source(house.root, tmp_path / "then.tar")
    with tarfile.open(tmp_path / "then.tar", "a") as archive:
        for name in ("facts", "pack"):
            archive.add(apart / name, f"{Path(FACTS).parent}/{name}")
    source = house.bench.blobs.put_file(tmp_path / "then.tar")
    steps = CHECKOUT + '- run: test "$(cat file) $(git status --porcelain)" = "3 ?? new"'
    assert (await house.bench.run(house.bench.task(one_job(steps), source=source), 60)).status == "success"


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
    git(tmp_path, "init", "-q")
    git(tmp_path, "remote", "add", "origin", origin)
    pack_for_run(tmp_path, tmp_path / "source.tar", "", for_others=False)
    unpack_history(tmp_path / "source.tar", tmp_path / "history")
    assert read_facts((tmp_path / "history" / "facts").read_bytes()).origin == told


def test_earlier_releases_find_all_files(house: House) -> None:
    house.for_others = True
    house.source("")
    assert unpack_source(house.bench.folder / "source.tar", house.bench.folder / "dest") == 4
