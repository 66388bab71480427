"""A runner whose jobs are in an image."""

import gzip
import os
from dataclasses import replace
from pathlib import Path

from coterie.actions.runner.job_images.store import ImageIndex
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.isolation.strict import StrictSettings
from coterie_protocols.effects import StartTask
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.planning.job_images import pin_images
from support.job_images import ENV, build_system
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

DIGEST = "sha256:" + "1" * 64
FILES = {
    "file": "checked out",
    "action.yml": "runs: {using: node20, main: main.js}",
    "main.js": "console.log(`run by ${process.version}`)",
}


async def make_harness(directory: Path, layers: list[bytes] | None = None, **variables: str) -> RunnerHarness:
    (shown := directory / "shown").mkdir()
    (shown / "file").touch()
    settings = RunnerSettings(
        env={**filter_environment(os.environ), **variables},
        grace=SHORT_GRACE,
        isolation=IsolationSettings("bwrap", shown=(shown,)),
        strict=StrictSettings(),
        shares_gpus=False,
    )
    harness = RunnerHarness(directory, settings)
    await add_image(harness, layers)
    return harness


async def add_image(harness: RunnerHarness, layers: list[bytes] | None = None) -> None:
    paths = {harness.directory / f"layer-{number}": layer for number, layer in enumerate(layers or [build_system()])}
    for path, layer in paths.items():
        path.write_bytes(gzip.compress(layer, 1))
    subordinate = (await harness.jobs.find_isolation()).confinement.subordinate
    await harness.jobs.job_images.unpack("it", DIGEST, ENV, list(paths), subordinate)
    harness.jobs.job_images.publish(ImageIndex(ready={"id": "it"}))


def make_task(harness: RunnerHarness, steps: str, images: dict[str, str] | None = None) -> StartTask:
    return pin(harness, harness.make_task(make_single_job_workflow(steps), source=harness.store_tree(FILES)), images)


def pin(harness: RunnerHarness, task: StartTask, images: dict[str, str] | None = None) -> StartTask:
    """Give the task's labels their images. By default, the label `any` gets the one from `add_image`."""
    submission = pin_images(decode_submission_untrusted(harness.blobs.read_bytes(task.plan)), images or {"any": "id"})
    return replace(task, plan=harness.blobs.put(encode_submission(submission)))


async def check(harness: RunnerHarness, steps: str, images: dict[str, str] | None = None) -> None:
    result = await harness.run(make_task(harness, steps, images), 180)
    assert result.status == "success", "\n".join(harness.log.lines)
