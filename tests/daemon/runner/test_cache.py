"""actions/cache and its two halves, as steps of real jobs."""

import io
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from coterie.runner.caches import SCOPE_CHARS_MAX, compute_cache_version, find_matching_caches, get_cache_scopes
from coterie_protocols.clock.ops import Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.plan import plan_workflow
from support.runner_harness import RunnerHarness

BLOB = Cid("bafkrei" + 52 * "a")


@pytest.fixture
def bench(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def succeeds(bench: RunnerHarness, steps: str) -> None:
    result = await bench.run_steps(steps)
    assert result.status == "success", bench.log.text


def cache_step(key: str, more: str = "", path: str = "~/.store", action: str = "actions/cache@v4") -> str:
    return f"""
- uses: {action}
  id: cache
  with:
    path: {path}
    key: {key}
{more}
- run: |
    echo "{key} hit=${{{{ steps.cache.outputs.cache-hit }}}} $(cat ~/.store/file 2>&1)"
    mkdir -p ~/.store && echo "from {key}" >~/.store/file
"""


async def test_what_one_run_saves_the_next_one_finds(bench: RunnerHarness) -> None:
    await succeeds(bench, cache_step("deps-1"))
    assert [cache.key for cache in bench.store.list_caches()] == ["deps-1"]
    await succeeds(bench, cache_step("deps-1"))
    assert "deps-1 hit=true from deps-1" in bench.log.lines
    assert "Cache hit occurred on the primary key deps-1, not saving cache." in bench.log.lines
    await succeeds(bench, cache_step("deps-2", "    restore-keys: |\n      none\n      deps-"))
    assert "deps-2 hit=false from deps-1" in bench.log.lines
    await succeeds(bench, cache_step("other"))
    assert any(line.startswith("other hit= cat:") for line in bench.log.lines)
    assert [cache.key for cache in bench.store.list_caches()] == ["other", "deps-2", "deps-1"]


async def test_a_job_that_fails_saves_nothing(bench: RunnerHarness) -> None:
    result = await bench.run_steps(cache_step("k") + "- run: exit 1")
    assert result.status == "failure"
    assert list(bench.store.list_caches()) == []


async def test_paths_inside_and_outside_of_the_workspace(bench: RunnerHarness) -> None:
    paths = "|\n      a/**/keep\n      !a/no/**\n      ~/tool*\n      ${{ runner.temp }}/t"
    make = "- run: mkdir -p a/b a/no ~/tools && echo k | tee a/b/keep a/no/keep a/b/not ~/tools/x $RUNNER_TEMP/t"
    await succeeds(bench, make + cache_step("k", path=paths, action="actions/cache/save@v4"))
    await succeeds(
        bench,
        cache_step("k", path=paths, action="actions/cache/restore@v4")
        + """
- run: |
    test "$(find a -type f)" = a/b/keep
    test "$(cat ~/tools/x)$(cat $RUNNER_TEMP/t)" = kk
""",
    )


async def test_the_outputs_of_restore_and_a_miss_that_fails(bench: RunnerHarness) -> None:
    await succeeds(bench, "- run: mkdir x && touch x/y" + cache_step("k-1", path="x", action="actions/cache/save@v4"))
    restore = cache_step("k-2", "    restore-keys: k\n    lookup-only: true", "x", "actions/cache/restore@v4")
    outputs = "${{ join(steps.cache.outputs.*, ' ') }}"
    await succeeds(bench, f"{restore}\n- run: test ! -e x && echo 'got {outputs}'")
    assert "got k-2 false k-1" in bench.log.lines or "got k-2 k-1 false" in bench.log.lines
    result = await bench.run_steps(cache_step("z", "    fail-on-cache-miss: true", "x"))
    assert "Failed to restore cache entry. Exiting as fail-on-cache-miss is set. Input key: z" in result.reason


async def test_what_goes_wrong_with_saving_fails_no_job(bench: RunnerHarness) -> None:
    await succeeds(bench, "- uses: actions/cache/save@v4\n  with: {path: none, key: k}")
    assert "Path Validation Error" in bench.log.text
    await succeeds(bench, "- uses: actions/cache/save@v4\n  with: {path: none, key: 'a,b'}")
    assert "cannot contain commas" in bench.log.text


async def test_a_cache_that_nobody_has_any_more_is_a_miss(bench: RunnerHarness) -> None:
    await succeeds(bench, cache_step("k-1"))
    await succeeds(bench, cache_step("k-2"))
    newest, _ = bench.store.list_caches()
    bench.blobs.remove(newest.blob)
    await succeeds(bench, cache_step("k-2", "    restore-keys: k"))
    assert "k-2 hit=false from k-1" in bench.log.lines


def test_the_best_match_comes_first() -> None:
    def cache(key: str, ref: str = "refs/heads/topic", version: str = "v") -> Cache:
        return Cache(key, version, ref, BLOB, 1)

    newest_first = [
        cache("npm-3"),
        cache("npm-1-x"),
        cache("npm-1"),
        cache("all", "refs/heads/main"),
        cache("npm-1", "refs/heads/other"),
        cache("npm-1", version="w"),
        cache("npm-1", "refs/heads/main"),
    ]
    scopes = ("refs/heads/topic", "refs/heads/main")
    found = [
        (cache.key, cache.scope[11:])
        for cache in find_matching_caches(newest_first, ("npm-1", "npm-", "a"), "v", scopes)
    ]
    assert list(dict.fromkeys(found)) == [
        *(("npm-1", "topic"), ("npm-1-x", "topic"), ("npm-3", "topic")),
        *(("npm-1", "main"), ("all", "main")),
    ]
    assert [cache.key for cache in find_matching_caches(newest_first, ("other", "npm-1"), "v", scopes[:1])] == [
        "npm-1",
        "npm-1-x",
    ]


OURS = {"ref": "refs/heads/main", "default_branch": "main", "repository": "Acme/App", "origin": "github.com/acme/app"}


def scopes(event: str = "push", payload: dict[str, object] | None = None, **git: str) -> tuple[str, ...]:
    plan = plan_workflow("ci.yml", "on: push\njobs: {a: {runs-on: x, steps: [{run: y}]}}", event="push")
    return get_cache_scopes(Submission(plan, event, payload or {}, {}, {**OURS, **git}))


def test_a_pull_request_reads_the_caches_of_its_base_and_writes_its_own() -> None:
    main, pull = "github.com/acme/app@refs/heads/main", "github.com/acme/app@refs/pull/7/merge"
    assert scopes() == (main,)
    assert scopes(ref="refs/tags/v1") == ("github.com/acme/app@refs/tags/v1", main)
    head = {"ref": "main", "repo": {"full_name": "eve/app"}}
    of_fork = {"number": 7, "pull_request": {"head": head, "base": {"ref": "next"}}}
    # A fork's branch may be called like ours, and the source tree may be a clone of the fork.
    for origin in ("github.com/acme/app", "github.com/eve/app"):
        assert scopes("pull_request", of_fork, origin=origin) == (pull, "github.com/acme/app@refs/heads/next", main)


def test_caches_of_one_repository_are_no_affair_of_another() -> None:
    others = ({"repository": "b/c", "origin": f"{host}/b/c"} for host in ("github.com", "example.org", "example.org/a"))
    local = ({"origin": "", "repository": "app", "folder": folder} for folder in ("1f", "2f"))
    found = [scopes(**git) for git in ({}, *others, *local)]
    assert len({scope for each in found for scope in each}) == len(found) == 6
    [[long]] = [scopes(repository="x" * 300, origin="")]
    assert len(long) <= SCOPE_CHARS_MAX


def test_the_version_is_that_of_the_toolkit() -> None:
    # From `getCacheVersion(['node_modules', '~/.npm'], 'zstd-without-long')` of @actions/cache 6.3.0.
    expected = "1cbc60d75cb9cbdfdc7cee051451c7a3706c8311eed5c886ca3ea62cbc8efee6"
    assert compute_cache_version(["node_modules", "~/.npm"], "zstd") == expected


async def test_the_key_of_a_lost_cache_can_be_saved_again(bench: RunnerHarness) -> None:
    await succeeds(bench, cache_step("k"))
    [lost] = bench.store.list_caches()
    bench.blobs.remove(lost.blob)
    await succeeds(bench, "- run: mkdir ~/.store\n- uses: actions/cache/save@v4\n  with: {path: ~/.store, key: k}")
    assert "Cache saved with key: k" in bench.log.lines[-1]
    [kept] = bench.store.list_caches()
    assert bench.blobs.has(kept.blob)


def member(name: str, kind: bytes = tarfile.REGTYPE, target: str = "") -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    info.type, info.linkname = kind, target
    return info


def packed(program: str, *members: tarfile.TarInfo) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for each in members:
            tar.addfile(each)
    return subprocess.run([program, "-c"], input=data.getvalue(), capture_output=True, check=True).stdout


@pytest.mark.parametrize(
    ("members", "told"),
    [
        ([member("../home/.ssh/keys")], "'../home/.ssh/keys' in the cache lies outside of its paths"),
        ([member("/tmp/made-by-a-cache")], "lies outside of its paths"),
        ([member("store/../../home/x")], "leaves its folder"),
        ([member("store/x", tarfile.LNKTYPE, "../home/x")], "lies outside of its paths"),
        ([member("store/link", tarfile.SYMTYPE, "../../home"), member("store/link/x")], "is a link"),
        ([member("store", tarfile.SYMTYPE, "../home"), member("store/a/x")], "is a link"),
    ],
)
async def test_a_cache_writes_nowhere_but_at_its_paths(
    bench: RunnerHarness, members: list[tarfile.TarInfo], told: str
) -> None:
    """A peer may have packed it with any program."""
    program = "zstd" if shutil.which("zstd") else "gzip"
    blob = bench.blobs.put(packed(program, member("store/first"), *members))
    bench.store.add_cache(Cache("k", compute_cache_version(["store"], program), "/me/it@refs/heads/main", blob, 9))
    await succeeds(
        bench, '- uses: actions/cache/restore@v4\n  with: {path: store, key: k}\n- run: echo "store $(ls -A . ~)"'
    )
    assert any(line.startswith("##[warning]Failed to restore: ") and told in line for line in bench.log.lines)
    assert "first" not in bench.log.text


async def test_odd_names_in_a_cache_come_back(bench: RunnerHarness) -> None:
    names = r"""'a b' 'c -> d' $'n\nl' 'back\slash' $'\xff' 'ü' 'link to x'"""
    make = f"- run: mkdir store && cd store && touch {names} && ln -s 'a b' 'l -> m' && ln 'a b' hard\n"
    await succeeds(bench, make + "- uses: actions/cache/save@v4\n  with: {path: store, key: k}")
    restore = "- uses: actions/cache/restore@v4\n  with: {path: store, key: k}\n"
    await succeeds(bench, restore + f"- run: cd store && ls -d {names} 'l -> m' hard")
