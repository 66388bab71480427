"""Runs jobs in an image that has BusyBox, but neither Python nor bash."""

import gzip
import json
import os
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.job_helpers.setup import tool_setup
from coterie.actions.runner.job_images.probe import probe_image
from coterie.actions.runner.job_images.store import ImageIndex
from coterie.actions.runner.jobs.job_trace import JobTrace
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
FILES = {
    "file": "checked out",
    "action.yml": "runs: {using: node20, main: main.js}",
    "main.js": "console.log(`run by ${process.version}`)",
}
JAVASCRIPT = "- uses: actions/checkout@v5\n- uses: ./"
NO_MIRROR = "file:///nonexistent"


async def make_harness(directory: Path, layers: list[bytes] | None = None, **variables: str) -> RunnerHarness:
    (shown := directory / "shown").mkdir()
    (shown / "file").touch()
    settings = RunnerSettings(
        env={**filter_environment(os.environ), **variables},
        grace=SHORT_GRACE,
        isolation=IsolationSettings("bwrap", shown=(shown,)),
        strict=StrictSettings(),
    )
    harness = RunnerHarness(directory, settings)
    paths = {directory / f"layer-{number}": layer for number, layer in enumerate(layers or [build_system()])}
    for path, layer in paths.items():
        path.write_bytes(gzip.compress(layer, 1))
    subordinate = (await harness.jobs.find_isolation()).confinement.subordinate
    await harness.jobs.job_images.unpack("it", DIGEST, ENV, list(paths), subordinate)
    harness.jobs.job_images.publish(ImageIndex(ready={"id": "it"}))
    return harness


def make_task(harness: RunnerHarness, steps: str, images: dict[str, str] | None = None) -> StartTask:
    task = harness.make_task(make_single_job_workflow(steps), source=harness.store_tree(FILES))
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
- {{uses: actions/cache/save@v4, with: {{path: file, key: it}}}}
- run: rm file
- {{uses: actions/cache/restore@v4, with: {{path: file, key: it}}}}
- run: test -e file
""",
    )
    assert f"Image: {DIGEST}" in harness.log.lines
    assert not (tmp_path / "job-images/it/root/changed").exists()
    harness.jobs.job_images.explain_unused = lambda _run, labels: f"{labels[0]} has a reason"
    await check(harness, '- run: test -e /usr/bin/env -a -z "$FLAVOR"', {"other": "id"})
    assert "##[notice]This job uses the machine's tools: any has a reason." in harness.log.lines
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
    reason = (await harness.run(make_task(harness, "- run: docker info"), 180)).reason
    assert reason.endswith("no container engine of its own: jobs from forks and Dependabot get no container engine.")


async def test_a_job_never_falls_back_to_the_machines_tools(tmp_path: Path) -> None:
    harness = await make_harness(tmp_path, [build_layer(file("no-shell"))])
    with pytest.raises(DeniedByPolicy, match="does not have the job's image"):
        await harness.run(make_task(harness, "- run: 'true'", {"any": "another"}))
    with harness.jobs.job_images.use("it") as image, pytest.raises(UserError, match="jobs cannot start in the image"):
        await probe_image(harness.jobs, image)


async def test_javascript_falls_back_to_the_machines_node(tmp_path: Path) -> None:
    (node := tmp_path / "machine/bin/node").parent.mkdir(parents=True)
    node.write_text(script := "#!/bin/sh\necho v20.1.0\n")
    node.chmod(0o755)
    variables = {"NODEJS_ORG_MIRROR": f"{NO_MIRROR}/node", "npm_config_registry": f"{NO_MIRROR}/npm"}
    harness = await make_harness(tmp_path, PATH=f"{node.parent}:{os.environ['PATH']}", **variables)
    await check(harness, f"{JAVASCRIPT}\n- run: '! command -v node && ! sudo sh -c \"echo >>/.coterie/node\"'")
    assert "runs on the machine's Node.js v20.1.0" in harness.log.text
    assert node.read_text() == script

    node.write_text("#!/lib/missing-loader\n")
    reason = (await harness.run(make_task(harness, JAVASCRIPT), 180)).reason
    for text in ("not found in the job's image", f"{NO_MIRROR}/node", f"{NO_MIRROR}/npm", "Add Node.js to the image"):
        assert text in reason


@pytest.mark.nightly
@pytest.mark.needs_tool("npm")
async def test_an_image_needs_neither_node_nor_npm(tmp_path: Path) -> None:
    layer = build_system(programs=("env",), libraries_of=("node",))
    registry = (
        (await trio.run_process(["npm", "config", "get", "registry"], capture_stdout=True)).stdout.decode().strip()
    )
    harness = await make_harness(tmp_path, [layer], NODEJS_ORG_MIRROR=NO_MIRROR, npm_config_registry=registry)
    await check(harness, f"{JAVASCRIPT}\n- {{uses: actions/setup-node@v4, with: {{node-version: 20}}}}\n- run: npm -v")
    assert "run by v20." in harness.log.text
    assert "machine's Node.js" not in harness.log.text


async def test_reuse_predicts_versions_from_the_image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (node := tmp_path / "machine/bin/node").parent.mkdir(parents=True)
    node.write_text("#!/bin/sh\necho v98.2.0\n")
    node.chmod(0o755)
    layer = build_layer(file("opt/tools/node", "#!/bin/sh\necho v98.1.0\n", mode=0o755))
    harness = await make_harness(tmp_path, [build_system(), layer])
    inputs = dict[str, object]()
    monkeypatch.setattr(JobTrace, "record_input", lambda _, name, value: inputs.update({name: value}))
    await check(harness, "- {uses: actions/setup-node@v4, with: {node-version: 98}}")
    [(name, selected)] = (item for item in inputs.items() if item[0].startswith("tool "))
    kind, request, options = json.loads(name.removeprefix("tool "))

    def predict(options: dict[str, str]) -> str | None:
        return tool_setup.predict(kind, "", str(tmp_path / "tools"), options, request, [], False).get("version")

    monkeypatch.setenv("PATH", str(node.parent))
    assert predict(options) == selected == "98.1.0"
    assert (predict({}), predict({"image": ""})) == ("98.2.0", None)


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
