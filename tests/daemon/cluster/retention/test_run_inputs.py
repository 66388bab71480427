"""Tests the retention of the blobs that a run's index names, with real stores."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.repair.local_files import File
from coterie.cluster.requests import RerunRequest
from coterie.cluster.retention.eviction import DAY_MS, select_by_size_and_age
from coterie.cluster.retention.freed_runs import free_run
from coterie.features.items.pilot.executor import CannotStartItems
from coterie.features.items.pilot.item_inputs import ItemInputs
from coterie.formats.input_index import INDEX_ARTIFACT, InputIndex
from coterie.formats.parts import Part
from coterie.lists.plan import InputFile, Item
from coterie.node.ports.blobs import StoredBlob
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import BadMessage
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.retention.test_attached_blobs import Holder
from support.service_harness import OTHER, REQUEST

pytestmark = pytest.mark.usefixtures("autojump_clock")


@pytest.fixture
def holder(tmp_path: Path) -> Holder:
    return Holder(tmp_path)


async def submit(holder: Holder, index: InputIndex) -> RunId:
    """Submit a run whose inputs are decades old."""
    index.write(holder.directory / "index.zip")
    artifacts = {INDEX_ARTIFACT: holder.blobs.put_file(holder.directory / "index.zip")}
    for blob in index.list_blobs():
        os.utime(holder.blobs.get_path(blob), (1, 1))
    holder.member.runner.results.clear()
    request = replace(REQUEST, artifacts=artifacts, git=RunMetadata(kind="list"))
    return RunId((await holder.node.service.submit(request)).run)


async def test_an_input_is_retained_without_a_second_copy_and_is_a_cache_after_a_success(holder: Holder) -> None:
    async with holder.member.start():
        item, model = holder.blobs.put(b"item"), holder.blobs.put(b"model")
        run = await submit(holder, InputIndex(parts=[item], source=[model]))
        assert not await holder.is_evictable(item)
        assert not await holder.is_evictable(model)
        assert {file.cid for file in await holder.files.list_files()} & {item, model} == {model}
        assert [(file.cid, file.series) for file in await holder.files.list_uploads()] == [(item, (run,))]
        await holder.finish(run)
        assert (await holder.inventory.scan()).cached == {item}
        holder.member.runner.results.clear()
        await holder.node.service.rerun(run, RerunRequest())
        assert not await holder.is_evictable(item)


async def test_the_inputs_of_a_failure_and_those_that_are_also_results_are_no_cache(holder: Holder) -> None:
    async with holder.member.start():
        item, copied = holder.blobs.put(b"item"), holder.blobs.put(b"copied")
        succeeded = await submit(holder, InputIndex(parts=[item, copied]))
        await holder.store(succeeded, b"copied")
        await holder.finish(succeeded)
        failed = await submit(holder, InputIndex(packs=[item]))
        holder.member.runner.finish("build", TaskResult("failure"))
        await holder.node.wait_for_status(failed, "failure")
        assert not (await holder.inventory.scan()).cached


def test_cached_inputs_are_evicted_first() -> None:
    result = StoredBlob("result", 1000, 0)
    cached = StoredBlob("input", 10, DAY_MS)
    assert select_by_size_and_age([result, cached], 10, 2 * DAY_MS, {"input"}) == [cached]


async def test_freeing_a_run_deletes_the_inputs_that_no_other_run_has(holder: Holder) -> None:
    async with holder.member.start():
        single, shared = holder.blobs.put(b"single"), holder.blobs.put(b"shared")
        freed = await submit(holder, InputIndex(parts=[single, shared]))
        await holder.finish(freed)
        await holder.finish(await submit(holder, InputIndex(parts=[shared])))
        node = holder.member.peer.node
        await free_run(node, node.runs.get(freed))
        await holder.collect(days=0)
        assert not holder.blobs.has(single)
        assert holder.blobs.has(shared)


async def test_a_copy_of_an_input_starts_its_grace_period(holder: Holder) -> None:
    blob = holder.blobs.put(b"item")
    os.utime(holder.blobs.get_path(blob), (1, 1))
    assert await holder.files.fetch(File(blob, 4, 0, is_required=True, is_input=True), OTHER)
    assert holder.blobs.get_path(blob).stat().st_mtime > 1


async def fill(holder: Holder, run: RunId, parts: list[Part], target: Path, *, is_sparse: bool = False) -> None:
    inputs = ItemInputs(holder.run_blobs, holder.member.peer.node.runs.get(run), None)
    with target.open("r+b") as file:
        await inputs.fill(Item("a", InputFile(0o644, 1, (), tuple(parts), is_sparse)).encode(), file.fileno())


@pytest.mark.parametrize("is_sparse", [False, True])
async def test_a_pilot_writes_the_parts_of_an_input(holder: Holder, tmp_path: Path, is_sparse: bool) -> None:
    contents = [b"start" + bytes(2**20) + b"x", bytes(2**20)]
    (tmp_path / "input").touch()
    async with holder.member.start():
        parts = [Part(holder.blobs.put(content), len(content)) for content in contents]
        run = await submit(holder, InputIndex(parts=[part.blob for part in parts]))
        await fill(holder, run, parts, tmp_path / "input", is_sparse=is_sparse)
    assert (tmp_path / "input").read_bytes() == b"".join(contents)
    assert not is_sparse or (tmp_path / "input").stat().st_blocks * 512 < 2**19


async def test_a_pilot_writes_only_the_inputs_of_its_run_and_only_into_empty_files(holder: Holder, tmp_path) -> None:
    target = tmp_path / "input"
    async with holder.member.start():
        item, private = holder.blobs.put(b"item"), holder.blobs.put(b"private")
        run = await submit(holder, InputIndex(parts=[item]))
        for part, content, problem in (
            (Part(private, 7), b"", "not among the large inputs"),
            (Part(item, 5), b"", "wrong size"),
            (Part(item, 4), b"old", "needs an empty file"),
        ):
            target.write_bytes(content)
            with pytest.raises(BadMessage, match=problem):
                await fill(holder, run, [part], target)


async def test_a_pilot_gives_up_if_the_submitter_has_lost_an_input(holder: Holder, tmp_path: Path) -> None:
    (tmp_path / "input").touch()
    async with holder.member.start():
        item = holder.blobs.put(b"item")
        run = await submit(holder, InputIndex(parts=[item]))
        holder.blobs.get_path(item).write_bytes(b"flip")
        with pytest.raises(CannotStartItems, match="no longer stored"):
            await fill(holder, run, [Part(item, 4)], tmp_path / "input")


async def test_a_pilot_reports_and_prefetches_only_the_inputs_of_its_run(holder: Holder) -> None:
    async with holder.member.start():
        blobs = {name: holder.blobs.put(name.encode()) for name in ("gone", "pack", "part", "lost", "private")}
        run = await submit(holder, InputIndex([blobs["gone"], blobs["pack"]], [blobs["part"], blobs["lost"]]))
        for name in ("gone", "lost"):
            holder.blobs.remove(blobs[name])
        inputs = ItemInputs(holder.run_blobs, holder.member.peer.node.runs.get(run), None)
        assert await inputs.list_held() == [1, blobs["part"]]
        for key in (2, blobs["private"]):
            with pytest.raises(BadMessage, match="not among"):
                await inputs.fetch(key)
