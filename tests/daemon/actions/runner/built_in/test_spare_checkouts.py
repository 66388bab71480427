"""Tests that a checkout from a spare copy of another commit equals a fresh one."""

import random
import shutil
import subprocess
from pathlib import Path

import pytest

from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.job_helpers.git.git_program import Git
from coterie.actions.runner.job_helpers.git.pack_index import derive_index
from coterie.source.extraction import unpack_pack
from coterie.source.tree import pack_for_run
from coterie_protocols.encoding import Cid
from support.checkout_harness import run_git
from support.container_engine import IMAGE, require_container_engine
from support.spare_harness import SpareHarness, select_report, used_spare

pytestmark = pytest.mark.slow

FIRST = r"""
git init -q -b main; git remote add origin https://example.invalid/me/it
mkdir -p kept/deep gone/deep to-file
for name in kept/deep/same kept/edited kept/mode gone/deep/file to-file/file to-directory dirty 'kept/é x'; do
  seq 2000 | sed "s,^,$name ," >"$name"
done
echo '*.bat eol=crlf' >.gitattributes; seq 3 >kept/run.bat; ln -s deep/same kept/link; ln -s kept kept-link
"""
SECOND = r"""
rm -r gone to-file to-directory; mkdir to-directory; echo new | tee to-file to-directory/file >>kept/edited
chmod +x kept/mode; ln -sfn edited kept/link; cp kept/deep/same kept/similar; echo more >>kept/similar
"""
REPORT = r"""
- run: |
    test -z "$(find . -path ./.git -prune -o ! -newer "$RUNNER_TEMP/before" -print)"
    touch "$RUNNER_TEMP/after"
    test -z "$(find . -newer "$RUNNER_TEMP/after")"
    echo BEGIN
    find . -printf '%p %M %U:%G %n %l\n' | sort
    find . -type f ! -name index ! -name config ! -path '*/logs/*' -exec md5sum {} + | sort -k2
    find .git -name config -exec cat {} + | sort  # git-lfs adds its settings in a random order
    git diff-files --name-status; git ls-files --stage -t; git status --porcelain; git fsck 2>&1
    ls "${GITHUB_EVENT_PATH%/*}" | grep spare || true
    echo END
    rm -rf .git kept
"""
BEFORE = '- run: touch -d "$(date -Ins -d "-0.02 seconds")" "$RUNNER_TEMP/before"; {}\n'


class Repository:
    """A repository that is large enough for a spare copy."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "repository"
        self.root.mkdir()
        (self.root / "large").write_bytes(random.Random(1).randbytes(300_000))
        self.commit(FIRST)

    def change(self, script: str) -> None:
        subprocess.run(["sh", "-ec", script], cwd=self.root, check=True, capture_output=True)

    def commit(self, script: str) -> None:
        self.change(script)
        run_git(self.root, "add", "--all")
        run_git(self.root, "commit", "-qm", "change")

    def pack(self) -> Path:
        (tar := self.root.with_name("source.tar")).unlink(missing_ok=True)
        pack_for_run(self.root, tar, [], for_others=True)
        return tar


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(tmp_path)


async def prepare_spare(tmp_path: Path, repository: Repository, ref: str = "refs/heads/main") -> SpareHarness:
    harness = SpareHarness(tmp_path)
    await harness.run_job("- uses: actions/checkout@v5", source=store(harness, repository), ref=ref)
    await harness.preparer.prepare_all()
    assert harness.jobs.spares.size_bytes
    return harness


def store(harness: SpareHarness, repository: Repository) -> Cid:
    return harness.blobs.put_file(repository.pack())


def nightly(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.nightly)


@pytest.mark.parametrize(
    ("uncommitted", "before", "inputs", "uses_files"),
    [
        nightly("", "true", "", True),
        ("echo x >>dirty; echo x >untracked; rm kept/mode", "true", "path: a/b", True),
        nightly("echo '* eol=crlf' >kept/.gitattributes", "true", "", False),
        nightly("", "git config --global core.autocrlf true", "", False),
        nightly("", "mkdir -p ~/.config/git; echo '* eol=crlf' >~/.config/git/attributes", "", False),
        nightly("", "echo GIT_INDEX_VERSION=4 >>$GITHUB_ENV", "", False),
        nightly("", "echo x | tee mine >to-file", "clean: false", False),
        nightly("", "echo x >mine", "", True),
        nightly("", "true", "sparse-checkout: to-directory", True),
        nightly(
            "", "true", "fetch-depth: 0, fetch-tags: true, submodules: recursive, persist-credentials: false", True
        ),
        nightly("git tag old HEAD; git commit -q --allow-empty -m x", "true", "ref: main", True),
    ],
)
async def test_checkout_from_a_spare_equals_a_fresh_one(
    tmp_path: Path, repository: Repository, uncommitted: str, before: str, inputs: str, uses_files: bool
) -> None:
    harness = await prepare_spare(tmp_path, repository)
    repository.commit(SECOND)
    repository.change(f"git config user.name me; git config user.email me@example.org; {uncommitted or 'true'}")
    report = REPORT.replace("- run: |", "- working-directory: a/b\n  run: |") if "path" in inputs else REPORT
    steps = f"{BEFORE.format(before)}- uses: actions/checkout@v5\n  with: {{{inputs}}}{report}"
    source = store(harness, repository)
    warm, cold = await harness.run_job(steps, source=source), await harness.run_job(steps, source=source)
    assert (used_spare(warm), used_spare(cold)) == (uses_files, False)
    assert select_report(warm) == select_report(cold)


async def test_files_are_as_old_as_git_would_have_written_them(tmp_path: Path, repository: Repository) -> None:
    repository.commit("touch kept.c kept0")  # git sorts the files of `kept` between these
    harness = await prepare_spare(tmp_path, repository)
    repository.commit(SECOND)
    steps = """- uses: actions/checkout@v5
- run: |
    git ls-files -z | xargs -0 stat -c %.9Y | sort --check --unique
    test kept -nt kept/deep; test kept/deep -nt kept.c; test kept -ot kept0
"""
    assert used_spare(await harness.run_job(steps, source=store(harness, repository)))


async def test_spare_copy_can_have_the_same_uncommitted_changes(tmp_path: Path, repository: Repository) -> None:
    repository.change("echo x | tee -a dirty untracked kept/edited")
    harness = await prepare_spare(tmp_path, repository)
    steps = f"{BEFORE.format('sleep 1')}- uses: actions/checkout@v5{REPORT}"  # git compares ctimes in whole seconds
    source = store(harness, repository)
    warm, cold = await harness.run_job(steps, source=source), await harness.run_job(steps, source=source)
    assert (used_spare(warm), used_spare(cold)) == (True, False)
    assert select_report(warm) == select_report(cold)


@pytest.mark.nightly
async def test_spare_checkout_for_a_container_without_git(tmp_path: Path, repository: Repository) -> None:
    require_container_engine()
    harness = await prepare_spare(tmp_path, repository)
    repository.commit(SECOND)
    steps = "- uses: actions/checkout@v5\n- run: test ! -e gone && grep new to-file"
    assert used_spare(await harness.run_job(steps, f"container: {IMAGE}", store(harness, repository)))


async def test_spare_checkouts_follow_the_scopes_of_the_cache(tmp_path: Path, repository: Repository) -> None:
    harness = await prepare_spare(tmp_path, repository, "refs/heads/feature")
    steps, source = "- uses: actions/checkout@v5", store(harness, repository)
    assert not used_spare(await harness.run_job(steps, "cache-mode: read", source))
    assert not used_spare(await harness.run_job(steps, "cache-mode: none", source, "refs/heads/feature"))
    assert harness.jobs.spares.find_pending() is None
    assert used_spare(await harness.run_job(steps, "", source, "refs/heads/feature"))


@pytest.mark.nightly
async def test_forks_share_no_spare_checkout_with_other_runs(tmp_path: Path, repository: Repository) -> None:
    harness, steps = SpareHarness(tmp_path, network=False), "- uses: actions/checkout@v5"
    source = store(harness, repository)
    for fork, is_warm in ((1, False), (0, False), (2, False), (1, True)):
        assert used_spare(await harness.run_job(steps, source=source, fork=fork)) == is_warm
        await harness.preparer.prepare_all()


@pytest.mark.nightly
@pytest.mark.needs_tool("git-lfs")
async def test_spare_checkout_with_submodules_and_large_files(tmp_path: Path, repository: Repository) -> None:
    add_module = "git -c protocol.file.allow=always submodule add -q $PWD/../module"
    repository.change("git clone -q . ../module; git lfs install --local; git lfs track '*.bin'")
    repository.commit(f"{add_module} stays; {add_module} leaves; echo 1 | tee same.bin >edited.bin")
    harness = await prepare_spare(tmp_path, repository)
    repository.commit(f"git rm -qrf leaves gone; echo x >leaves; {add_module} gone; echo 2 >edited.bin")
    check = '- run: test "$(cat same.bin edited.bin | xargs)" = "1 2" -a -e stays/large -a -e gone/large'
    steps = (
        f"{BEFORE.format('true')}- uses: actions/checkout@v5\n  with: {{lfs: true, submodules: true}}\n{check}{REPORT}"
    )
    source = store(harness, repository)
    warm, cold = await harness.run_job(steps, source=source), await harness.run_job(steps, source=source)
    assert (used_spare(warm), used_spare(cold)) == (True, False)
    assert select_report(warm) == select_report(cold)


@pytest.mark.nightly
async def test_spare_checkout_is_replaced_even_if_no_job_took_it(tmp_path: Path, repository: Repository) -> None:
    harness = await prepare_spare(tmp_path, repository)
    repository.commit(SECOND)
    await harness.run_job("- uses: actions/checkout@v5", "cache-mode: write-only", store(harness, repository))
    await harness.preparer.prepare_all()
    [directory] = harness.list_directories()
    assert not (directory / "repository" / "gone").exists()


async def test_checkout_copies_no_plain_files_that_the_pack_has(
    tmp_path: Path, repository: Repository, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes, copy_in = list[int](), ExchangeDirectory.copy_in

    def record_size(exchange: ExchangeDirectory, source: Path, name: str, *arguments) -> None:
        copy_in(exchange, source, name, *arguments)
        sizes.append(exchange.get_size_bytes(name))

    monkeypatch.setattr(ExchangeDirectory, "copy_in", record_size)
    harness = SpareHarness(tmp_path, "host")
    await harness.run_job("- uses: actions/checkout@v5\n- run: test -s large", source=store(harness, repository))
    assert sizes[0] < 1.5 * (repository.root / "large").stat().st_size


def index_with_git(tar: Path, directory: Path) -> Path:
    """Import a source tree's pack into a new repository, and return the pack."""
    run_git(tar.parent, "init", "-q", str(directory))
    unpack_pack(tar, pack := directory / ".git/objects/pack/pack-submitted.pack")
    run_git(directory, "index-pack", "--rev-index", str(pack))
    return pack


@pytest.mark.parametrize("change", [SECOND, "echo more >>kept/deep/same", "git rm -rq .; echo x >only"])
def test_derived_pack_index_equals_the_one_that_git_writes(tmp_path: Path, repository: Repository, change: str) -> None:
    repository.commit("for n in 1 2 3; do (cat kept/deep/same; echo $n) >kept/deep/same-$n; done")
    index_with_git(repository.pack(), tmp_path / "old")
    repository.commit(change)
    expected = index_with_git(repository.pack(), tmp_path / "new")
    pack = Path(shutil.copy(expected, tmp_path))
    assert derive_index(pack, Git(tmp_path / "old"))
    for suffix in (".idx", ".rev"):
        assert pack.with_suffix(suffix).read_bytes() == expected.with_suffix(suffix).read_bytes()


@pytest.mark.parametrize("damage", [slice(0, 10), slice(0, 5000), slice(0, -1), slice(1, None)])
def test_no_index_is_derived_for_a_damaged_pack(tmp_path: Path, repository: Repository, damage: slice) -> None:
    original = index_with_git(repository.pack(), tmp_path / "old")
    (pack := tmp_path / original.name).write_bytes(original.read_bytes()[damage])
    assert not derive_index(pack, Git(tmp_path / "old"))
    assert not pack.with_suffix(".idx").exists()
