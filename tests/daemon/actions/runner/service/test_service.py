"""Tests the artifact and cache service with the npm packages of GitHub's toolkit, and its per-job limits."""

import socket
import zipfile
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from coterie.actions.runner.caches import KEYS_MAX
from coterie.actions.runner.service import reachable_address
from coterie.actions.runner.service.cache_pack import Pack
from coterie.actions.runner.service.cache_service import CacheService
from coterie.actions.runner.service.http import HttpRequest, ToolkitHttpError
from coterie.actions.runner.service.storage import LIST_BYTES_MAX, STORAGE_PREFIX, Storage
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
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


NEWEST = ("@actions/artifact@6.3.1", "@actions/cache@6.3.0")


async def run_script(harness: RunnerHarness, script: str, steps: str = "", packages: tuple[str, ...] = NEWEST) -> None:
    """Run `steps`, then run `script` as an action that can import `packages`."""
    directory = install_node_packages(*packages)
    files = {"client/action.yml": ACTION, "client/index.mjs": HEAD + script}
    use = f"\n- uses: ./client\n  timeout-minutes: 1\n  env: {{PACKAGES: {directory}}}"
    result = await harness.run_with_files(files, steps + use)
    assert result.status == "success", harness.log.text


@pytest.mark.system
async def test_toolkit_uploads_and_downloads_artifacts(harness: RunnerHarness) -> None:
    await run_script(
        harness,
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
    [artifact] = harness.store.list_artifacts()
    with zipfile.ZipFile(harness.blobs.get_path(artifact.blob)) as archive:
        assert len(archive.namelist()) == 2


@pytest.mark.system
async def test_toolkit_and_built_in_action_share_caches(harness: RunnerHarness) -> None:
    await run_script(
        harness,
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
    result = await harness.run_steps(
        """
- uses: actions/cache@v4
  with: {path: ~/.s, key: k-1}
- run: test -s ~/.s/big
"""
    )
    assert result.status == "success", harness.log.text


@pytest.mark.system
async def test_serves_cache_api_v1(harness: RunnerHarness) -> None:
    """The client uses version 1 of the API if the server is not github.com."""
    await run_script(
        harness,
        """
process.env.GITHUB_SERVER_URL = 'https://git.example.org'
const cache = await load('cache/lib/cache.js')
fs.mkdirSync('s')
fs.writeFileSync('s/big', (await import('crypto')).randomBytes(5e6))
const content = fs.readFileSync('s/big')
assert(await cache.saveCache(['s'], 'k', {uploadChunkSize: 2e6}) > 0)
fs.rmSync('s', {recursive: true})
assert.equal(await cache.restoreCache(['s'], 'k'), 'k')
assert(fs.readFileSync('s/big').equals(content))
""",
    )


@pytest.mark.system
async def test_old_toolkit_exits_after_saving(harness: RunnerHarness) -> None:
    """actions/cache 3.2 uses these packages. They leave some responses unread and keep running while those are open."""
    await run_script(
        harness,
        """
const cache = await load('cache/lib/cache.js')
fs.mkdirSync('s')
fs.writeFileSync('s/big', Buffer.alloc(9e6, 'x'))
assert(await cache.saveCache(['s'], 'k') > 0)
assert.equal(await cache.restoreCache(['s'], 'k-1', ['k']), 'k')
""",
        packages=("@actions/cache@3.1.4", "@actions/http-client@2.0.1"),
    )


@pytest.mark.system
async def test_serves_buildkit_cache_requests(harness: RunnerHarness) -> None:
    """Imitates BuildKit's `type=gha` cache. Source: github.com/tonistiigi/go-actions-cache, cache.go and
    cache_v2.go.
    """
    await run_script(
        harness,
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
async def test_sccache_hits_entries_of_an_earlier_run(harness: RunnerHarness) -> None:
    """Like all programs built on OpenDAL, sccache uses protobuf."""
    program = install_python_program("sccache==0.16.0", "sccache")
    script = f"""
- env: {{SCCACHE_GHA_ENABLED: true, SCCACHE_SERVER_UDS: {harness.directory}/sccache}}
  run: |
    echo 'int f(void) {{ return 1; }}' >f.c
    {program} cc -c f.c -o f.o
    {program} --show-stats
    {program} --stop-server >stats
"""
    files = {"client/action.yml": ACTION, "client/index.mjs": "import fs from 'fs'\n" + EXPORT}
    for _ in range(2):
        result = await harness.run_with_files(files, "\n- uses: ./client" + script)
        assert result.status == "success", harness.log.text
    hits = [line.split()[-1] for line in harness.log.lines if line.strip().startswith("Cache hits  ")]
    assert hits == ["0", "1"]


@pytest.mark.system
async def test_rejects_unauthorized_and_malformed_requests(harness: RunnerHarness) -> None:
    await run_script(
        harness,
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
    assert list(harness.work_dir.iterdir()) == []


async def stream_zeros(size: int) -> AsyncGenerator[bytes]:
    """Yield `size` zero bytes in chunks."""
    for _ in range(0, size, 1000):
        yield bytes(1000)


async def put(storage: Storage, key: str, size: int, **query: str) -> None:
    """Upload `size` bytes."""
    async with aclosing(stream_zeros(size)) as stream:
        await storage.handle_request(HttpRequest("PUT", f"{STORAGE_PREFIX}{key}", query, {}, stream))


async def test_total_upload_size_is_limited(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x", bytes_max=10_000)
    first, second = storage.create_upload()[0], storage.create_upload()[0]
    await put(storage, first, 6000)
    with pytest.raises(ToolkitHttpError, match="exceed the limit of 10000 bytes"):
        await put(storage, second, 6000)
    storage.delete_upload(first)
    storage.delete_upload(second)
    await put(storage, storage.create_upload()[0], 6000)


async def test_an_offset_cannot_make_an_upload_larger_than_the_limit(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x", bytes_max=10_000)
    key = storage.create_upload()[0]
    async with aclosing(stream_zeros(1)) as stream:
        with pytest.raises(ToolkitHttpError, match="exceed the limit of 10000 bytes"):
            await storage.write_at(key, 10**9, stream)
    assert storage.get_uploaded_file(key).stat().st_size == 0


async def test_block_list_size_is_limited(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x")
    with pytest.raises(ToolkitHttpError, match="the block list exceeds"):
        await put(storage, storage.create_upload()[0], 2 * LIST_BYTES_MAX, comp="blocklist")


async def test_deleted_upload_rejects_more_data(tmp_path: Path) -> None:
    storage = Storage(tmp_path, "http://x")
    key = storage.create_upload()[0]

    async def ended() -> AsyncGenerator[bytes]:
        storage.delete_upload(key)
        yield b"late"

    async with aclosing(ended()) as stream:
        with pytest.raises(ToolkitHttpError, match="the upload is no longer open"):
            await storage.handle_request(HttpRequest("PUT", f"{STORAGE_PREFIX}{key}", {}, {}, stream))


async def test_cache_lookup_has_the_github_key_limit(tmp_path: Path) -> None:
    storage, pack = Storage(tmp_path, "http://x"), Pack(tmp_path / "pack", 10**6)
    caches = CacheService(RunnerHarness(tmp_path).store, storage, ["refs/heads/main"], pack)
    keys = [f"key-{number}" for number in range(KEYS_MAX)]
    assert await caches.get_cache_entry_download_url({"key": keys[0], "restore_keys": keys[1:]}) == {"ok": False}
    with pytest.raises(ToolkitHttpError, match="limited to a maximum of 10"):
        await caches.get_cache_entry_download_url({"key": "one more", "restore_keys": keys})


def test_service_uses_the_docker_bridge_only_without_a_sandbox(monkeypatch: pytest.MonkeyPatch) -> None:
    def make_address(address: str, family: int = socket.AF_INET) -> SimpleNamespace:
        return SimpleNamespace(address=address, family=family)

    bridge = [make_address("fe80::1", socket.AF_INET6), make_address("172.17.0.1")]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"eth0": [make_address("192.0.2.7")], "docker0": bridge})
    assert [reachable_address(level) for level in ("host", "bwrap", "landlock")] == [
        "172.17.0.1",
        "127.0.0.1",
        "127.0.0.1",
    ]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"eth0": [make_address("192.0.2.7")]})
    assert reachable_address("host") == "127.0.0.1"
