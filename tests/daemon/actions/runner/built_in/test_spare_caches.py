"""Tests that a cache from a spare copy equals an extracted one, and when spare copies are built and deleted."""

import os
import sys
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from coterie.actions.runner import spare_preparer
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.jobs.runner_settings import filter_environment
from coterie.actions.runner.spares import SpareKey, Spares
from coterie.sandbox import workspace
from coterie.sandbox.isolation.isolation import Level
from coterie_protocols.errors import UserError
from support.container_engine import IMAGE, require_container_engine
from support.ordinary_user import NOBODY, run_as_ordinary_user
from support.spare_harness import SpareHarness, select_report, used_spare

PATHS = "deps\\n~/.cache/tool\\n*.lock"
SAVE = f"""
- run: |
    mkdir -p deps/a/empty deps/frozen ~/.cache/tool/x
    head -c 300000 /dev/urandom >deps/a/big
    echo cached | tee deps/a/file deps/frozen/file one.lock 'deps/odd name' ~/.cache/tool/x/file >deps/run
    chmod 755 deps/run; chmod 444 deps/a/file; chmod 750 deps/a ~/.cache/tool
    ln deps/run deps/a/hard; ln -s ../run deps/a/link; ln -s /nowhere deps/broken
    touch -t 200102030405 deps/a/file deps/a deps
- uses: actions/cache/save@v4
  with: {{path: "{PATHS}", key: k}}
"""
RESTORE = f"""
- uses: actions/cache/restore@v4
  with: {{path: "{PATHS}", key: k, fail-on-cache-miss: true}}
"""
REPORT = """
- run: |
    echo BEGIN
    find deps one.lock ~/.cache/tool -exec stat -c '%N %A %u:%g %h %y' {} + | grep -v mine | sort
    find . ~/.cache -type f -exec md5sum {} + | sort
    stat -c '%n %A %u:%g' . ~/.cache
    ls "${GITHUB_EVENT_PATH%/*}"/spare-*/workspace/deps/a/big 2>/dev/null || true
    echo END
    test deps/run -ef deps/a/hard
    echo changed >deps/run; ln deps/run ~/linked; mv deps moved; rm -rf moved ~/.cache
"""
EXISTING = "- run: mkdir -p deps/a ~/.cache/tool; echo old | tee deps/a/file deps/mine >one.lock; ln one.lock kept"


@pytest.fixture
async def harness(tmp_path: Path) -> SpareHarness:
    harness = SpareHarness(tmp_path)
    await harness.run_job(SAVE)
    return harness


async def compare(harness: SpareHarness, steps: str, job: str = "") -> bool:
    """Check that a job gets the same files with and without a spare, and return whether it used the spare."""
    cold = await harness.run_job(steps, job)
    await harness.preparer.prepare_all()
    assert harness.jobs.spares.size_bytes
    warm = await harness.run_job(steps, job)
    assert not used_spare(cold)
    assert select_report(warm) == select_report(cold)
    return used_spare(warm)


@pytest.mark.slow
@pytest.mark.parametrize("level", ["bwrap", pytest.param("landlock", marks=pytest.mark.nightly)])
async def test_spare_cache_equals_an_extraction_and_is_used_once(tmp_path: Path, level: Level) -> None:
    harness = SpareHarness(tmp_path, level)
    await harness.run_job(SAVE)
    assert await compare(harness, RESTORE + REPORT)
    assert await compare(harness, EXISTING + RESTORE + REPORT)


@pytest.mark.slow
@pytest.mark.parametrize(
    "before",
    [
        "mkdir other; ln -s other deps",
        pytest.param("chmod g+s .", marks=pytest.mark.nightly),
        pytest.param("echo TAR_OPTIONS=--exclude=big >>$GITHUB_ENV", marks=pytest.mark.nightly),
    ],
)
async def test_job_that_cannot_use_a_spare_extracts_the_cache(harness: SpareHarness, before: str) -> None:
    steps = f"- run: {before}{RESTORE}{REPORT}"
    assert not await compare(harness, steps)
    await harness.preparer.prepare_all()
    assert not any("spare copy" in line for line in await harness.run_job(steps))


async def test_job_gives_up_on_new_caches_only_after_a_second_unusable_spare(tmp_path: Path) -> None:
    spares, offered = Spares(tmp_path), list[bool]()
    for blob in "aabc":
        key = SpareKey("version", "scope", blob)
        spares.request(key, Mock(), Mock(), "job")
        spares.publish(key, tmp_path / blob, 1)
        offered.append(spares.take(key, "job") is not None)
        spares.refuse(key, "job")
    assert offered == [True, False, True, False]


@pytest.mark.nightly
@pytest.mark.parametrize(("options", "uses_spare"), [("", True), ("--user 1234", False)])
async def test_spare_cache_in_a_job_container(tmp_path: Path, options: str, uses_spare: bool) -> None:
    require_container_engine()
    harness, job = SpareHarness(tmp_path), f"container: {{image: '{IMAGE}', options: '{options}'}}"
    await harness.run_job(SAVE, job)
    assert await compare(harness, (RESTORE + REPORT).replace(" ln deps/run ~/linked;", ""), job) == uses_spare


@pytest.mark.nightly
async def test_spare_cache_in_the_strict_sandbox(tmp_path: Path) -> None:
    harness = SpareHarness(tmp_path, network=False)
    await harness.run_job(SAVE)
    cold = await harness.run_job(RESTORE + REPORT, fork=1)
    await harness.preparer.prepare_all()
    [directory] = harness.list_directories()
    await harness.run_job(f"- run: '! ls {directory} && ! ls {directory.parent}'", fork=1)
    warm = await harness.run_job(RESTORE + REPORT, fork=1)
    assert "Isolation: bwrap, strict" in warm
    assert used_spare(warm)
    assert select_report(warm) == select_report(cold)
    await harness.preparer.prepare_all()  # in the strict sandbox, for a job outside it
    warm, cold = await harness.run_job(RESTORE + REPORT), await harness.run_job(RESTORE + REPORT)
    assert used_spare(warm)
    assert select_report(warm) == select_report(cold)


@pytest.mark.nightly
async def test_spare_cache_of_a_setup_action(tmp_path: Path) -> None:
    harness, steps = (
        SpareHarness(tmp_path, network=False),
        """
- run: |
    mkdir ~/bin; echo ~/bin >>$GITHUB_PATH; echo {} >package-lock.json
    printf '#!/bin/sh\\necho v99.0.0' >~/bin/node; printf '#!/bin/sh\\necho ~/.npm' >~/bin/npm; chmod +x ~/bin/*
- uses: actions/setup-node@v4
  with: {node-version: 99, cache: npm}
""",
    )
    await harness.run_job(steps + "- run: mkdir ~/.npm; head -c 300000 /dev/urandom >~/.npm/big")
    assert await compare(
        harness, steps + "- run: echo BEGIN; ls -l --full-time ~/.npm/big; md5sum ~/.npm/big; echo END"
    )


async def check_read_only_cache(directory: str) -> None:
    harness = SpareHarness(Path(directory), network=False)
    await harness.run_job(SAVE.replace("    touch", "    chmod 555 deps/frozen; touch"))
    assert await compare(harness, (RESTORE + REPORT).replace("rm -rf", "chmod -R u+w moved; rm -rf"))
    await harness.preparer.prepare_all()
    await harness.jobs.spares.trim(0)
    assert not harness.list_directories()


@pytest.mark.nightly
@pytest.mark.skipif(os.geteuid() != 0, reason="the other tests already run as an ordinary user")
def test_spare_cache_of_an_ordinary_user() -> None:
    script = f"import runpy, sys, trio; trio.run(runpy.run_path({__file__!r})['check_read_only_cache'], sys.argv[1])"
    with tempfile.TemporaryDirectory() as directory:
        os.chown(directory, NOBODY, NOBODY)
        env = {**filter_environment(os.environ), "HOME": directory, "PYTHONPATH": os.pathsep.join(sys.path)}
        command = [sys.executable, "-c", script, directory]
        result = run_as_ordinary_user(command, cwd="/", env=env, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr


@pytest.mark.nightly
async def test_reports_in_a_spare_cache_are_not_the_jobs_own(tmp_path: Path) -> None:
    harness, report = SpareHarness(tmp_path), """echo '<testsuite><testcase name="t"/></testsuite>'"""
    await harness.run_job(
        f"- run: |\n    mkdir deps; {report} | tee deps/a.xml >deps/b.xml; touch -d tomorrow deps/b.xml{SAVE}"
    )
    await harness.preparer.prepare_all()
    assert used_spare(await harness.run_job(f"- run: |\n    mkdir deps; {report} >own.xml{RESTORE}"))
    assert harness.count_passed_tests() == 1


@pytest.mark.slow
@pytest.mark.parametrize("before", ["true", pytest.param("chmod g+s .", marks=pytest.mark.nightly)])
async def test_result_reuse_learns_of_every_spare_cache_that_a_job_gets(
    harness: SpareHarness, monkeypatch: pytest.MonkeyPatch, before: str
) -> None:
    async def fail_to_fetch(_store: object, blob: str) -> Path:
        raise UserError(f"no member has {blob}")

    await harness.preparer.prepare_all()
    restored = list[object]()
    monkeypatch.setattr(JobTrace, "record_restore", lambda _, cache: restored.append(cache))
    monkeypatch.setattr(type(harness.store), "fetch", fail_to_fetch)
    await harness.run_job(f"- run: {before}{RESTORE.replace('true', 'false')}")
    assert {*restored} == {*harness.store.list_caches()}


@pytest.mark.needs_sandbox
async def test_spare_that_cannot_be_deleted_stops_no_cleanup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_to_remove(directory: Path) -> None:
        attempts.add(directory.name)
        raise OSError("rm: Device or resource busy")

    attempts, spares = set[str](), SpareHarness(tmp_path).jobs.spares
    monkeypatch.setattr(workspace, "remove_tree", fail_to_remove)
    for name in "ab":
        spares.discard(tmp_path / name)
    await spares.trim(0)
    assert attempts == {"a", "b"}


@pytest.mark.nightly
async def test_spare_whose_size_cannot_be_measured_is_not_kept(tmp_path: Path) -> None:
    """The files' paths are short enough to extract, but their directory's absolute path is too long to open."""
    harness, path = SpareHarness(tmp_path), "deps" + f"/{'x' * 202}" * 20 + f"/{'y' * 24}"
    await harness.run_job(f"- run: mkdir -p {path}; head -c 5000000 /dev/zero | tee {path}/1 {path}/2 >{path}/3{SAVE}")
    harness.bytes_max = 10_000_000
    await harness.preparer.prepare_all()
    assert not harness.list_directories()


@pytest.mark.slow
async def test_jobs_cannot_see_or_change_a_spare(harness: SpareHarness, tmp_path: Path) -> None:
    await harness.preparer.prepare_all()
    [directory] = harness.list_directories()
    await harness.run_job(f"- run: '! ls {directory} && ! ls {directory.parent}'")
    (tmp_path / "host").mkdir()
    unconfined = SpareHarness(tmp_path / "host", "host")
    await unconfined.run_job(SAVE)
    assert unconfined.jobs.spares.find_pending() is None


@pytest.mark.needs_sandbox
async def test_spare_is_built_only_from_an_intact_blob(harness: SpareHarness) -> None:
    [cache] = harness.store.list_caches()
    path = harness.blobs.get_path(cache.blob)
    path.chmod(0o644)
    path.write_bytes(path.read_bytes() + b"\x50\x2a\x4d\x18\0\0\0\0")  # a frame that zstd skips
    await harness.preparer.prepare_all()
    assert not harness.list_directories()


@pytest.mark.nightly
async def test_cache_outside_the_jobs_directories_gets_no_spare(tmp_path: Path) -> None:
    harness = SpareHarness(tmp_path)
    save = "- uses: actions/cache/save@v4\n  with: {path: /tmp/file, key: k}"
    await harness.run_job(f"- run: head -c 300000 /dev/urandom >/tmp/file\n{save}")
    assert harness.jobs.spares.find_pending() is not None
    await harness.preparer.prepare_all()
    assert not harness.list_directories()


@pytest.mark.nightly
@pytest.mark.parametrize("is_ready", [False, True])
async def test_spare_that_exceeds_the_budget_is_not_kept(harness: SpareHarness, is_ready: bool) -> None:
    """The budget has shrunk since the last scan."""
    if is_ready:
        await harness.preparer.prepare_all()
    [cache] = harness.store.list_caches()
    harness.bytes_max = cache.size_bytes + 1
    await harness.preparer.prepare_all()
    assert not harness.list_directories()


@pytest.mark.nightly
async def test_new_cache_replaces_the_spare_of_the_one_that_the_job_restored(harness: SpareHarness) -> None:
    await harness.run_job(
        f'- uses: actions/cache@v4\n  with: {{path: "{PATHS}", key: k2, restore-keys: k}}\n- run: date >one.lock'
    )
    await harness.preparer.prepare_all()
    assert len(harness.list_directories()) == 1
    assert used_spare(await harness.run_job(RESTORE.replace("key: k", "key: k2")))


@pytest.mark.slow
@pytest.mark.parametrize("interruption", ["job", pytest.param("pause", marks=pytest.mark.nightly)])
async def test_preparation_stops_for_a_job_or_a_pause(
    harness: SpareHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, interruption: str
) -> None:
    monkeypatch.setattr(spare_preparer, "IDLE_S", 0)
    monkeypatch.setattr(spare_preparer, "PAUSE_POLL_S", 0.01)
    built, stopped, build = trio.Event(), trio.Event(), spare_preparer.SparePreparer._build

    async def build_and_hang(*arguments) -> None:
        await build(*arguments)
        built.set()
        try:
            await trio.sleep_forever()
        finally:
            stopped.set()

    monkeypatch.setattr(spare_preparer.SparePreparer, "_build", build_and_hang)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.preparer.run)
            await built.wait()
            harness.is_paused = interruption == "pause"
            if interruption == "job":
                assert not used_spare(await harness.run_job(RESTORE))
            await stopped.wait()
            nursery.cancel_scope.cancel()
    assert not harness.jobs.spares.size_bytes


@pytest.mark.nightly
async def test_restarted_daemon_deletes_the_spares(harness: SpareHarness, tmp_path: Path) -> None:
    await harness.preparer.prepare_all()
    assert harness.list_directories()
    await SpareHarness(tmp_path).jobs.clean(0)
    assert not os.listdir(harness.work_dir)
