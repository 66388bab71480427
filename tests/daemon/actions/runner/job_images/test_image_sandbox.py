"""Runs jobs in an image that has BusyBox, but neither Python nor bash."""

import gzip
import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.job_images.probe import probe_image
from coterie.actions.runner.job_images.store import ImageIndex
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.reuse.job_inputs import describe_machine
from coterie.actions.sandbox.isolation.isolation import IsolationSettings
from coterie.actions.sandbox.isolation.strict import StrictSettings
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import UserError
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.planning.job_images import pin_images
from protocols.builders import key
from support.job_engine import NEEDS_JOB_ENGINE
from support.job_images import ENV, build_layer, build_system, file
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

pytestmark = pytest.mark.needs_tool("busybox")

DIGEST = "sha256:" + "1" * 64


async def make_harness(directory: Path, layer: bytes | None = None) -> RunnerHarness:
    (shown := directory / "shown").mkdir()
    (shown / "file").touch()
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=IsolationSettings("bwrap", shown=(shown,)),
        strict=StrictSettings(),
    )
    harness = RunnerHarness(directory, settings)
    (directory / "layer").write_bytes(gzip.compress(layer or build_system(), 1))
    subordinate = (await harness.jobs.find_isolation()).confinement.subordinate
    await harness.jobs.job_images.unpack("it", DIGEST, ENV, [directory / "layer"], subordinate)
    harness.jobs.job_images.publish(ImageIndex(ready={"id": "it"}))
    return harness


def make_task(harness: RunnerHarness, steps: str, images: dict[str, str] | None = None) -> StartTask:
    task = harness.make_task(make_single_job_workflow(steps), source=harness.store_tree({"file": "checked out"}))
    submission = pin_images(decode_submission_untrusted(harness.blobs.read_bytes(task.plan)), images or {"any": "id"})
    return replace(task, plan=harness.blobs.put(encode_submission(submission)))


async def check(harness: RunnerHarness, steps: str, images: dict[str, str] | None = None) -> None:
    result = await harness.run(make_task(harness, steps, images), 180)
    assert result.status == "success", "\n".join(harness.log.lines)


async def test_a_job_sees_the_image_instead_of_the_machine(tmp_path: Path) -> None:
    harness = await make_harness(tmp_path)
    await check(
        harness,
        f"""
- uses: actions/checkout@v5
- run: |
    set -x
    test "$(tool) $FLAVOR $USER $HOME $(cat file)" = "tool 1 image runner /home/runner checked out"
    test "$(id -u runner)" = "$(id -u)" -a -e {tmp_path}/shown/file
    test ! -e /usr/bin/env -a ! -e /etc/os-release -a ! -e {tmp_path}/job-images
    sudo mkdir /usr/changed /changed
    "$COTERIE_PYTHON" -c 'import ssl, trio'
- uses: actions/upload-artifact@v4
  with: {{path: file}}
""",
    )
    assert f"Image: {DIGEST}" in harness.log.lines
    assert not (tmp_path / "job-images/it/root/changed").exists()
    await check(harness, '- run: test -e /usr/bin/env -a -z "$FLAVOR"', {"other": "id"})
    assert "The job's image lacks a program" in (await harness.run(make_task(harness, "- run: cmake"))).reason


@pytest.mark.needs_tool("slirp4netns")
@pytest.mark.needs_tool("nft")
async def test_the_strict_sandbox_has_the_image_but_not_the_owners_files(tmp_path: Path, monkeypatch) -> None:
    harness = await make_harness(tmp_path)
    strict = await harness.jobs.find_strict_isolation()

    async def select_strict(*_: object) -> object:
        return strict

    monkeypatch.setattr("coterie.actions.runner.jobs.sandboxes.Sandboxes.select_isolation", select_strict)
    steps = f"- uses: actions/checkout@v5\n- run: tool && test ! -e {tmp_path}/shown -a ! -e /.coterie/bin/podman"
    await check(harness, steps)
    assert any(line.endswith(", strict") for line in harness.log.lines)


async def test_a_job_never_falls_back_to_the_machines_tools(tmp_path: Path) -> None:
    harness = await make_harness(tmp_path, build_layer(file("no-shell")))
    with pytest.raises(DeniedByPolicy, match="does not have the job's image"):
        await harness.run(make_task(harness, "- run: 'true'", {"any": "another"}))
    with harness.jobs.job_images.use("it") as image, pytest.raises(UserError, match="jobs cannot start in the image"):
        await probe_image(harness.jobs, image)


def test_results_are_reused_only_with_the_same_image() -> None:
    digests = [describe_machine(RunnerSettings(), "bwrap", key(1), image)["platform"] for image in ("", "a", "b", "a")]
    assert (len(set(digests)), digests[1]) == (3, digests[3])


@pytest.mark.nightly
class TestEngine:
    pytestmark = NEEDS_JOB_ENGINE

    async def test_steps_build_and_run_containers(self, tmp_path: Path) -> None:
        await check(
            await make_harness(tmp_path),
            """
- run: |
    tar -c -C / bin usr/bin/busybox $(ls -d lib lib64) | docker import - base
    printf 'FROM base\\nRUN echo built >/built\\n' | docker build --tag built -
    echo mounted >/etc/file
    test "$(docker run --rm --volume /etc/file:/file built cat /built /file)" = "$(printf 'built\\nmounted')"
    docker compose version
""",
        )
