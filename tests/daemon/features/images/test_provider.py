"""Tests which images a machine keeps unpacked, with a real sandbox."""

import gzip
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.features.images.manifest import Manifest
from coterie.features.images.provider import ImageProvider
from coterie.features.images.service import ImageService
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError
from coterie_protocols.replica.history.pruning import PINNED_RUNS_TOPIC
from daemon.cluster.test_shared_values import ADMIN, Team
from protocols.builders import spec, submit
from support.job_images import build_layer, build_system, compute_digest, file

pytestmark = pytest.mark.needs_tool("busybox")

WAIT_S_MAX = 180


async def test_only_a_working_image_is_set_and_only_a_used_one_is_kept(tmp_path: Path) -> None:
    jobs = JobRunner(tmp_path / "jobs/work", RunnerSettings(isolation=IsolationSettings("bwrap")))
    store = jobs.job_images
    async with Team(tmp_path).start(ADMIN) as admin, trio.open_nursery() as nursery:
        node, blobs = admin.harness.service.peer.node, admin.harness.blobs
        provider = ImageProvider(node, blobs, AsyncMock(), jobs)
        service = ImageService(node, blobs, provider.problems, provider.try_image, 0)
        nursery.start_soon(provider.run)

        async def set_image(layer: bytes) -> None:
            manifest = Manifest(env={}, layers=[blobs.put(gzip.compress(layer, 1))])
            await service.set("ubuntu-latest", get_architecture(), compute_digest(layer), "", manifest)

        def list_unpacked() -> list[str]:
            return [f"sha256:{path.parent.name[:64]}" for path in store.directory.glob("*/root")]

        async def wait_for_only(*layers: bytes) -> None:
            expected = [*map(compute_digest, layers)], len(layers)
            with trio.fail_after(WAIT_S_MAX):
                while (list_unpacked(), len(store.offered_labels)) != expected:  # noqa: ASYNC110 - removal has no event
                    await trio.sleep(0.05)

        await set_image(first := build_system("1"))
        await wait_for_only(first)
        with pytest.raises(UserError, match=r"jobs cannot start in the image: .*'/bin/sh'"):
            await set_image(build_layer(file("no-shell")))
        assert list_unpacked() == [service.describe().images[0].variants[0].digest] == [compute_digest(first)]

        [image_root] = store.directory.glob("*/root")
        shutil.rmtree(image_root / "usr")
        with store.changes.watch() as offers, trio.fail_after(WAIT_S_MAX):
            node.changes.notify(None)
            await offers.wait()
        await wait_for_only(first)

        programs = image_root / "usr/bin"
        shutil.rmtree(programs)
        await set_image(first)
        assert programs.is_dir()
        await wait_for_only(first)

        first_blobs = set(store.read_index().blobs)
        pinned = await node.submit(submit(replace(spec("t"), labels=(*store.offered_labels, "nowhere"))))
        await node.write_notes(PINNED_RUNS_TOPIC, {pinned: "yes"})
        await node.cancel(pinned, "")
        await set_image(second := build_system("2"))
        await wait_for_only(second)
        assert first_blobs <= set(store.read_index().blobs)
        await node.write_notes(PINNED_RUNS_TOPIC, {pinned: ""})
        await service.remove("ubuntu-latest")
        await wait_for_only()
        assert not store.read_index().blobs
        nursery.cancel_scope.cancel()
