"""The service for GitHub's toolkit serves the toolkit's own npm packages, and stores so much of a job and no more."""

import socket
import zipfile
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from coterie.runner.caches import KEYS_MAX
from coterie.runner.service import reachable_address
from coterie.runner.service.cache_pack import Pack
from coterie.runner.service.cache_service import CacheService
from coterie.runner.service.http import HttpRequest, ToolkitHttpError
from coterie.runner.service.storage import LIST_BYTES_MAX, STORAGE_PREFIX, Storage
from support.node_packages import install_node_packages, install_python_program
from support.runner_harness import RunnerHarness

ACTION = """
name: client
inputs: {do: {required: true}}
runs: {using: node20, main: index.mjs}
"""
HEAD = """
import assert from 'assert'
import fs from 'fs'
import {createHash} from 'crypto'
const load = async path => (await import(process.env.PACKAGES + '/node_modules/@actions/' + path)).default
  ?? import(process.env.PACKAGES + '/node_modules/@actions/' + path)
"""


@pytest.fixture
def bench(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


NEWEST = ("@actions/artifact@6.3.1", "@actions/cache@6.3.0")


async def runs(bench: RunnerHarness, script: str, steps: str = "", packages: tuple[str, ...] = NEWEST) -> None:
    """Runs a script as an action, with the packages at hand, between `steps` and the end."""
    folder = install_node_packages(*packages)
    files = {"client/action.yml": ACTION, "client/index.mjs": HEAD + script}
    use = f"\n- uses: ./client\n  timeout-minutes: 1\n  env: {{PACKAGES: {folder}}}"
    result = await bench.run_with_files(files, steps + use)
    assert result.status == "success", bench.log.text


async def test_artifacts_up_and_down(bench: RunnerHarness) -> None:
    await runs(
        bench,
        """
const artifacts = await load('artifact/lib/artifact.js')
fs.mkdirSync('out/sub', {recursive: true})
fs.writeFileSync('out/a', 'one')
fs.writeFileSync('out/sub/b', Buffer.alloc(20e6, 'xyz'))
const up = await artifacts.uploadArtifact('built', ['out/a', 'out/sub/b'], 'out', {compressionLevel: 0})
const raw = await artifacts.uploadArtifact('ignored', ['out/a'], 'out', {skipArchive: true})
await assert.rejects(artifacts.uploadArtifact('built', ['out/a'], 'out'), /already exists on the workflow run/)
const {artifacts: listed} = await artifacts.listArtifacts()
const sum = file => 'sha256:' + createHash('sha256').update(fs.readFileSync(file)).digest('hex')
assert.deepEqual(listed.map(({digest}) => digest), ['sha256:' + up.digest, sum('out/a')])
assert(listed.every(({createdAt}) => Math.abs(Date.now() - createdAt) < 3600e3))
assert.deepEqual(listed.map(({name, id}) => [name, id]), [['built', up.id], ['a', raw.id]])
const {artifact} = await artifacts.getArtifact('built')
await artifacts.downloadArtifact(artifact.id, {path: 'got'})
assert.equal(fs.readFileSync('got/a', 'utf8'), 'one')
assert(fs.readFileSync('got/sub/b').equals(fs.readFileSync('out/sub/b')))
await artifacts.downloadArtifact(raw.id, {path: 'raw'})
assert.equal(fs.readFileSync('raw/a', 'utf8'), 'one')
await artifacts.deleteArtifact('a')
await assert.rejects(artifacts.getArtifact('a'), /not found/)
""",
    )
    [artifact] = bench.store.list_artifacts()
    with zipfile.ZipFile(bench.blobs.get_path(artifact.blob)) as archive:
        assert len(archive.namelist()) == 2


async def test_caches_are_those_of_the_built_in_action(bench: RunnerHarness) -> None:
    await runs(
        bench,
        """
const cache = await load('cache/lib/cache.js')
assert.equal(await cache.restoreCache(['~/.s'], 'k-1'), undefined)
assert(await cache.saveCache(['~/.s'], 'k-1') > 0)
assert.equal(await cache.saveCache(['~/.s'], 'k-1'), -1)
fs.rmSync(process.env.HOME + '/.s', {recursive: true})
assert.equal(await cache.restoreCache(['~/.s'], 'k-2', ['k-']), 'k-1')
assert.equal(fs.statSync(process.env.HOME + '/.s/big').size, 9e6)
""",
        "- run: mkdir ~/.s && head -c 9000000 /dev/urandom >~/.s/big",
    )
    result = await bench.run_steps(
        """
- uses: actions/cache@v4
  with: {path: ~/.s, key: k-1}
- run: test -s ~/.s/big
"""
    )
    assert result.status == "success", bench.log.text


async def test_caches_by_the_service_before(bench: RunnerHarness) -> None:
    """A server that is not github.com makes the client speak version 1."""
    await runs(
        bench,
        """
process.env.GITHUB_SERVER_URL = 'https://git.example.org'
const cache = await load('cache/lib/cache.js')
fs.mkdirSync('s')
fs.writeFileSync('s/big', (await import('crypto')).randomBytes(70e6))
assert(await cache.saveCache(['s'], 'k') > 0)
fs.rmSync('s', {recursive: true})
assert.equal(await cache.restoreCache(['s'], 'k'), 'k')
assert.equal(fs.statSync('s/big').size, 70e6)
""",
    )


async def test_the_toolkit_of_earlier_actions_ends_when_it_has_saved(bench: RunnerHarness) -> None:
    """actions/cache of version 3.2 has these. They do not read all answers, and wait while they can be read."""
    await runs(
        bench,
        """
const cache = await load('cache/lib/cache.js')
fs.mkdirSync('s')
fs.writeFileSync('s/big', Buffer.alloc(9e6, 'x'))
assert(await cache.saveCache(['s'], 'k') > 0)
assert.equal(await cache.restoreCache(['s'], 'k-1', ['k']), 'k')
""",
        packages=("@actions/cache@3.1.4", "@actions/http-client@2.0.1"),
    )


async def test_buildkit_finds_what_it_looks_for(bench: RunnerHarness) -> None:
    """A double of its cache `type=gha`, by github.com/tonistiigi/go-actions-cache, cache.go and cache_v2.go."""
    await runs(
        bench,
        """
const {ACTIONS_RUNTIME_TOKEN: token, ACTIONS_RESULTS_URL: url} = process.env
const {ac, nbf, exp} = JSON.parse(Buffer.from(token.split('.')[1], 'base64url'))
assert.deepEqual(JSON.parse(ac), [{Scope: 'refs/heads/main', Permission: 3}])
assert(nbf < Date.now() / 1000 && Date.now() / 1000 < exp)
const ask = (name, given) => fetch(`${url}twirp/github.actions.results.api.v1.CacheService/${name}`, {
  method: 'POST', body: JSON.stringify({version: 'v', ...given}),
  headers: {authorization: 'Bearer ' + token, 'content-type': 'application/json'}})
const save = async (key, text) => {
  const {ok, signed_upload_url: to} = await (await ask('CreateCacheEntry', {key})).json()
  const put = await fetch(to, {method: 'PUT', body: text, headers: {'x-ms-blob-type': 'BlockBlob'}})
  assert(ok && put.headers.get('x-ms-request-id'))
  assert((await (await ask('FinalizeCacheEntryUpload', {key, size_bytes: text.length})).json()).ok)
}
await save('index#1', 'one')
const taken = await ask('CreateCacheEntry', {key: 'index#1'})
assert.deepEqual([taken.status, (await taken.json()).code], [409, 'already_exists'])
await save('index#2', 'two')
const found = await (await ask('GetCacheEntryDownloadURL', {key: 'index#', restore_keys: ['index#']})).json()
assert.equal(found.matched_key, 'index#2')
assert.equal(await (await fetch(found.signed_download_url)).text(), 'two')
""",
    )


EXPORT = """
fs.appendFileSync(process.env.GITHUB_ENV, Object.entries(process.env)
  .filter(([name]) => name.startsWith('ACTIONS_')).map(([name, value]) => `${name}=${value}\n`).join(''))
"""


@pytest.mark.needs_tool("cc")
async def test_sccache_finds_what_it_compiled_in_an_earlier_run(bench: RunnerHarness) -> None:
    """It speaks protobuf, as all programs do that are built on OpenDAL."""
    program = install_python_program("sccache==0.16.0", "sccache")
    script = f"""
- env: {{SCCACHE_GHA_ENABLED: true, SCCACHE_SERVER_UDS: /tmp/sccache}}
  run: |
    echo 'int f(void) {{ return 1; }}' >f.c
    {program} cc -c f.c -o f.o
    {program} --show-stats
    {program} --stop-server >stats
"""
    files = {"client/action.yml": ACTION, "client/index.mjs": "import fs from 'fs'\n" + EXPORT}
    for _ in range(2):
        result = await bench.run_with_files(files, "\n- uses: ./client" + script)
        assert result.status == "success", bench.log.text
    hits = [line.split()[-1] for line in bench.log.lines if line.strip().startswith("Cache hits  ")]
    assert hits == ["0", "1"]


async def test_only_the_job_itself_is_answered(bench: RunnerHarness) -> None:
    await runs(
        bench,
        """
const url = process.env.ACTIONS_RESULTS_URL
const list = 'twirp/github.actions.results.api.v1.ArtifactService/ListArtifacts'
const ask = (path, token, body = '{}') =>
  fetch(url + path, {method: 'POST', body, headers: {authorization: 'Bearer ' + token}}).then(answer => answer.status)
assert.equal(await ask(list, process.env.ACTIONS_RUNTIME_TOKEN, '{"unknown_field": [1]}'), 200)
assert.equal(await ask(list, 'another'), 401)
assert.equal(await ask(list, process.env.ACTIONS_RUNTIME_TOKEN, '[nonsense'), 400)
assert.equal(await ask('storage/job/guess', process.env.ACTIONS_RUNTIME_TOKEN), 404)
assert.equal(await ask('x'.repeat(9), process.env.ACTIONS_RUNTIME_TOKEN), 404)
""",
        '- run: test -z "$ACTIONS_RUNTIME_TOKEN"',
    )
    assert list(bench.work_dir.iterdir()) == []


async def body(size: int) -> AsyncGenerator[bytes]:
    """Makes a body of that many bytes, in pieces."""
    for _ in range(0, size, 1000):
        yield bytes(1000)


async def put(storage: Storage, key: str, size: int, **query: str) -> None:
    """Sends so many bytes for an upload."""
    async with aclosing(body(size)) as sent:
        await storage.handle_request(HttpRequest("PUT", f"{STORAGE_PREFIX}{key}", query, {}, sent))


async def test_all_uploads_together_have_a_bound(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x", bytes_max=10_000)
    first, second = storage.create_upload()[0], storage.create_upload()[0]
    await put(storage, first, 6000)
    with pytest.raises(ToolkitHttpError, match="more than 10000 bytes"):
        await put(storage, second, 6000)
    storage.delete_upload(first)
    storage.delete_upload(second)
    await put(storage, storage.create_upload()[0], 6000)


async def test_a_list_of_blocks_does_not_fill_the_memory(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x")
    with pytest.raises(ToolkitHttpError, match="a list of more than"):
        await put(storage, storage.create_upload()[0], 2 * LIST_BYTES_MAX, comp="blocklist")


async def test_an_upload_that_ends_early_takes_no_more(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x")
    key = storage.create_upload()[0]

    async def ended() -> AsyncGenerator[bytes]:
        storage.delete_upload(key)
        yield b"late"

    async with aclosing(ended()) as sent:
        with pytest.raises(ToolkitHttpError, match="the upload has ended"):
            await storage.handle_request(HttpRequest("PUT", f"{STORAGE_PREFIX}{key}", {}, {}, sent))


async def test_a_cache_is_looked_for_by_so_many_keys_as_on_github(tmp_path: Path) -> None:
    storage, pack = Storage(tmp_path, "http://x"), Pack(tmp_path / "pack", 10**6)
    caches = CacheService(RunnerHarness(tmp_path).store, storage, ["refs/heads/main"], pack)
    keys = [f"key-{number}" for number in range(KEYS_MAX)]
    assert await caches.get_cache_entry_download_url({"key": keys[0], "restore_keys": keys[1:]}) == {"ok": False}
    with pytest.raises(ToolkitHttpError, match="limited to a maximum of 10"):
        await caches.get_cache_entry_download_url({"key": "one more", "restore_keys": keys})


def test_builders_in_containers_reach_the_service_where_jobs_can_start_them(monkeypatch: pytest.MonkeyPatch) -> None:
    def found(address: str, family: int = socket.AF_INET) -> SimpleNamespace:
        return SimpleNamespace(address=address, family=family)

    bridge = [found("fe80::1", socket.AF_INET6), found("172.17.0.1")]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"eth0": [found("192.0.2.7")], "docker0": bridge})
    assert [reachable_address(level) for level in ("host", "bwrap", "landlock")] == [
        "172.17.0.1",
        "127.0.0.1",
        "127.0.0.1",
    ]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"eth0": [found("192.0.2.7")]})
    assert reachable_address("host") == "127.0.0.1"
