"""Tests actions/cache, actions/cache/save and actions/cache/restore as steps of real jobs."""

import io
import shutil
import subprocess
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.caches import compute_cache_version, find_matching_caches, get_cache_scopes
from coterie_protocols.clock.ops import Cache
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.authority.cache_scopes import SCOPE_CHARS_MAX
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import RunnerHarness

BLOB = Cid("bafkrei" + 52 * "a")


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def run_successfully(harness: RunnerHarness, steps: str) -> None:
    result = await harness.run_steps(steps)
    assert result.status == "success", harness.log.text


def make_cache_steps(key: str, extra_inputs: str = "", path: str = "~/.store", action: str = "actions/cache@v4") -> str:
    return f"""
- uses: {action}
  id: cache
  with:
    path: {path}
    key: {key}
{extra_inputs}
- run: |
    echo "{key} hit=${{{{ steps.cache.outputs.cache-hit }}}} $(cat ~/.store/file 2>&1)"
    mkdir -p ~/.store && echo "from {key}" >~/.store/file
"""


@pytest.mark.slow
async def test_saved_cache_is_restored_by_the_next_run(harness: RunnerHarness) -> None:
    await run_successfully(harness, make_cache_steps("deps-1"))
    assert [cache.key for cache in harness.store.list_caches()] == ["deps-1"]
    await run_successfully(harness, make_cache_steps("deps-1"))
    assert "deps-1 hit=true from deps-1" in harness.log.lines
    assert "Cache hit occurred on the primary key deps-1, not saving cache." in harness.log.lines
    await run_successfully(harness, make_cache_steps("deps-2", "    restore-keys: |\n      none\n      deps-"))
    assert "deps-2 hit=false from deps-1" in harness.log.lines
    await run_successfully(harness, make_cache_steps("other"))
    assert any(line.startswith("other hit= cat:") for line in harness.log.lines)
    assert [cache.key for cache in harness.store.list_caches()] == ["other", "deps-2", "deps-1"]


async def test_failed_job_saves_no_cache(harness: RunnerHarness) -> None:
    result = await harness.run_steps(make_cache_steps("k") + "- run: exit 1")
    assert result.status == "failure"
    assert list(harness.store.list_caches()) == []


@pytest.mark.slow
async def test_paths_inside_and_outside_of_the_workspace(harness: RunnerHarness) -> None:
    paths = "|\n      a/**/keep\n      !a/no/**\n      ~/tool*\n      ${{ runner.temp }}/t"
    make = "- run: mkdir -p a/b a/no ~/tools && echo k | tee a/b/keep a/no/keep a/b/not ~/tools/x $RUNNER_TEMP/t"
    await run_successfully(harness, make + make_cache_steps("k", path=paths, action="actions/cache/save@v4"))
    await run_successfully(
        harness,
        make_cache_steps("k", path=paths, action="actions/cache/restore@v4")
        + """
- run: |
    test "$(find a -type f)" = a/b/keep
    test "$(cat ~/tools/x)$(cat $RUNNER_TEMP/t)" = kk
""",
    )


async def test_restore_outputs_and_fail_on_cache_miss(harness: RunnerHarness) -> None:
    await run_successfully(
        harness, "- run: mkdir x && touch x/y" + make_cache_steps("k-1", path="x", action="actions/cache/save@v4")
    )
    restore = make_cache_steps("k-2", "    restore-keys: k\n    lookup-only: true", "x", "actions/cache/restore@v4")
    outputs = "${{ join(steps.cache.outputs.*, ' ') }}"
    await run_successfully(harness, f"{restore}\n- run: test ! -e x && echo 'got {outputs}'")
    assert "got k-2 false k-1" in harness.log.lines or "got k-2 k-1 false" in harness.log.lines
    result = await harness.run_steps(make_cache_steps("z", "    fail-on-cache-miss: true", "x"))
    assert "Failed to restore cache entry. Exiting as fail-on-cache-miss is set. Input key: z" in result.reason


async def test_save_errors_do_not_fail_the_job(harness: RunnerHarness) -> None:
    await run_successfully(harness, "- uses: actions/cache/save@v4\n  with: {path: none, key: k}")
    assert "Path Validation Error" in harness.log.text
    await run_successfully(harness, "- uses: actions/cache/save@v4\n  with: {path: none, key: 'a,b'}")
    assert "cannot contain commas" in harness.log.text


@pytest.mark.slow
async def test_cache_with_a_missing_blob_is_a_miss(harness: RunnerHarness) -> None:
    await run_successfully(harness, make_cache_steps("k-1"))
    await run_successfully(harness, make_cache_steps("k-2"))
    newest, _ = harness.store.list_caches()
    harness.blobs.remove(newest.blob)
    await run_successfully(harness, make_cache_steps("k-2", "    restore-keys: k"))
    assert "k-2 hit=false from k-1" in harness.log.lines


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
    matches = [
        (cache.key, cache.scope[11:])
        for cache in find_matching_caches(newest_first, ("npm-1", "npm-", "a"), "v", scopes)
    ]
    assert list(dict.fromkeys(matches)) == [
        *(("npm-1", "topic"), ("npm-1-x", "topic"), ("npm-3", "topic")),
        *(("npm-1", "main"), ("all", "main")),
    ]
    assert [cache.key for cache in find_matching_caches(newest_first, ("other", "npm-1"), "v", scopes[:1])] == [
        "npm-1",
        "npm-1-x",
    ]


GIT_CONTEXT = {
    "ref": "refs/heads/main",
    "default_branch": "main",
    "repository": "Acme/App",
    "origin": "github.com/acme/app",
}


def scopes(event: str = "push", payload: dict[str, object] | None = None, **git: str) -> tuple[str, ...]:
    plan = plan_workflow("ci.yml", "on: push\njobs: {a: {runs-on: x, steps: [{run: y}]}}", event="push")
    return get_cache_scopes(Submission(plan, event, payload or {}, {}, RunMetadata.from_map(GIT_CONTEXT | git)))


def test_a_pull_request_reads_the_caches_of_its_base_and_writes_its_own() -> None:
    main, pull = "github.com/acme/app@refs/heads/main", "github.com/acme/app@refs/pull/7/merge:fork"
    assert scopes() == (main,)
    assert scopes(ref="refs/tags/v1") == ("github.com/acme/app@refs/tags/v1", main)
    head = {"ref": "main", "repo": {"full_name": "eve/app"}}
    of_fork = {"number": 7, "pull_request": {"head": head, "base": {"ref": "next"}}}
    # A fork's branch may have the same name as an upstream branch, and the source tree may be a clone of the fork.
    for origin in ("github.com/acme/app", "github.com/eve/app"):
        assert scopes("pull_request", of_fork, origin=origin) == (pull, "github.com/acme/app@refs/heads/next", main)


def test_no_run_with_secrets_reads_the_caches_of_a_fork() -> None:
    target = Provenance("a1", "gitea", is_added=True, is_fetched=True, pull_request=7)
    written, *readable = scopes("pull_request", **RunMetadata().with_provenance(replace(target, is_fork=True)).to_map())
    assert readable == ["a1@refs/heads/main"]
    for event in ("pull_request_target", "pull_request"):
        assert written not in scopes(event, **RunMetadata().with_provenance(target).to_map())


def test_a_trial_run_reads_the_caches_of_its_branch_but_never_writes_them() -> None:
    written, *readable = scopes(ref="refs/heads/topic", uncommitted="true")
    assert tuple(readable) == scopes(ref="refs/heads/topic")
    assert written not in readable


def test_cache_scopes_differ_between_repositories() -> None:
    others = ({"repository": "b/c", "origin": f"{host}/b/c"} for host in ("github.com", "example.org", "example.org/a"))
    local = ({"origin": "", "repository": "app", "folder": directory} for directory in ("1f", "2f"))
    scope_lists = [scopes(**git) for git in ({}, *others, *local)]
    assert len({scope for scope_list in scope_lists for scope in scope_list}) == len(scope_lists) == 6
    [[long]] = [scopes(repository="x" * 300, origin="")]
    assert len(long) <= SCOPE_CHARS_MAX


def test_cache_version_matches_the_actions_toolkit() -> None:
    # From `getCacheVersion(['node_modules', '~/.npm'], 'zstd-without-long')` of @actions/cache 6.3.0.
    expected = "1cbc60d75cb9cbdfdc7cee051451c7a3706c8311eed5c886ca3ea62cbc8efee6"
    assert compute_cache_version(["node_modules", "~/.npm"], "zstd") == expected


async def test_the_key_of_a_lost_cache_can_be_saved_again(harness: RunnerHarness) -> None:
    await run_successfully(harness, make_cache_steps("k"))
    [lost] = harness.store.list_caches()
    harness.blobs.remove(lost.blob)
    await run_successfully(
        harness, "- run: mkdir ~/.store\n- uses: actions/cache/save@v4\n  with: {path: ~/.store, key: k}"
    )
    assert "Cache saved with key: k" in harness.log.lines[-1]
    [saved] = harness.store.list_caches()
    assert harness.blobs.has(saved.blob)


def make_tar_member(name: str, kind: bytes = tarfile.REGTYPE, target: str = "") -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    info.type, info.linkname = kind, target
    return info


def compress_tar(program: str, *members: tarfile.TarInfo) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for member in members:
            tar.addfile(member)
    return subprocess.run([program, "-c"], input=data.getvalue(), capture_output=True, check=True).stdout


@pytest.mark.system
@pytest.mark.parametrize(
    ("members", "message"),
    [
        ([make_tar_member("../home/.ssh/keys")], "cache member '../home/.ssh/keys' is outside the cache's paths"),
        ([make_tar_member("/tmp/made-by-a-cache")], "is outside the cache's paths"),
        ([make_tar_member("store/../../home/x")], "escapes its directory"),
        ([make_tar_member("store/x", tarfile.LNKTYPE, "../home/x")], "is outside the cache's paths"),
        (
            [make_tar_member("store/link", tarfile.SYMTYPE, "../../home"), make_tar_member("store/link/x")],
            "is a symlink",
        ),
        ([make_tar_member("store", tarfile.SYMTYPE, "../home"), make_tar_member("store/a/x")], "is a symlink"),
        (
            [
                make_tar_member("store/link", tarfile.SYMTYPE, "../../home"),
                make_tar_member("store/copy", tarfile.LNKTYPE, "store/link"),
                make_tar_member("store/copy/x"),
            ],
            "is a symlink",
        ),
    ],
)
async def test_restore_rejects_entries_outside_the_cached_paths(
    harness: RunnerHarness, members: list[tarfile.TarInfo], message: str
) -> None:
    """A peer may have created the archive with any program."""
    program = "zstd" if shutil.which("zstd") else "gzip"
    blob = harness.blobs.put(compress_tar(program, make_tar_member("store/first"), *members))
    harness.store.add_cache(Cache("k", compute_cache_version(["store"], program), "/me/it@refs/heads/main", blob, 9))
    await run_successfully(
        harness, '- uses: actions/cache/restore@v4\n  with: {path: store, key: k}\n- run: echo "store $(ls -A . ~)"'
    )
    assert any(line.startswith("##[warning]Failed to restore: ") and message in line for line in harness.log.lines)
    assert "first" not in harness.log.text


@pytest.mark.slow
async def test_unusual_file_names_survive_a_round_trip(harness: RunnerHarness) -> None:
    names = r"""'a b' 'c -> d' $'n\nl' 'back\slash' $'\xff' 'ü' 'link to x'"""
    make = f"- run: mkdir store && cd store && touch {names} && ln -s 'a b' 'l -> m' && ln 'a b' hard\n"
    await run_successfully(harness, make + "- uses: actions/cache/save@v4\n  with: {path: store, key: k}")
    restore = "- uses: actions/cache/restore@v4\n  with: {path: store, key: k}\n"
    await run_successfully(harness, restore + f"- run: cd store && ls -d {names} 'l -> m' hard")


@pytest.mark.needs_tool("zstd")
async def test_caches_do_not_depend_on_the_machines_programs(harness: RunnerHarness) -> None:
    blob = harness.blobs.put(compress_tar("gzip", make_tar_member("store/old")))
    harness.store.add_cache(Cache("k0", compute_cache_version(["store"], "gzip"), "/me/it@refs/heads/main", blob, 9))
    for number, programs in enumerate(("zstd", "", "zstd"), 1):
        steps = f"""
- run: mkdir bin; ln -s $(type -P tar gzip {programs}) bin
- uses: actions/cache@v4
  with: {{path: store, key: k{number}, restore-keys: k}}
  env: {{PATH: "${{{{ github.workspace }}}}/bin"}}
- run: test $(ls store | wc -l) = {number} && touch store/{number}
"""
        await run_successfully(harness, steps)
