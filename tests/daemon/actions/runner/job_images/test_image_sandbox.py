"""Runs jobs in an image that has BusyBox, but neither Python nor bash."""

import json
import os
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.job_helpers.setup import tool_setup
from coterie.actions.runner.job_images.probe import probe_image
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.actions.runner.reuse.job_inputs import describe_machine
from coterie.actions.runner.runner import LocalRunner
from coterie.actions.runner.spares import BLOB_BYTES_MIN
from coterie.formats.debug_protocol import Data, Exited, OpenShell, ShellOpened
from coterie.source.tree import pack_for_run
from coterie_protocols.errors import UserError
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.scheduling.images import list_required_images
from coterie_protocols.workflow.model import RunOptions
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.task_specs import build_job_tasks
from protocols.builders import key
from support.container_engine import IMAGE, require_container_engine
from support.debug_harness import ON_FAILURE, DebugHarness, read_until
from support.git_repository import WorkTree
from support.image_harness import DIGEST, add_image, check, make_harness, make_task, pin
from support.job_engine import NEEDS_JOB_ENGINE
from support.job_images import build_layer, build_system, file
from support.runner_harness import NO_SERVICES, get_wall_ms, make_single_job_workflow
from support.spare_harness import SpareHarness

pytestmark = pytest.mark.needs_tool("busybox")

JAVASCRIPT = "- uses: actions/checkout@v5\n- uses: ./"
NO_MIRROR = "file:///nonexistent"


async def test_a_job_sees_the_image_instead_of_the_machine(tmp_path: Path) -> None:
    harness = await make_harness(tmp_path, PIP_INDEX_URL=NO_MIRROR)
    await check(
        harness,
        f"""
- uses: actions/checkout@v5
- run: |
    set -x
    test "$(tool) $FLAVOR $USER $HOME $(cat file)" = "tool 1 image runner /home/runner checked out"
    test "$(id -u runner)" = "$(id -u)" -a -e {tmp_path}/shown/file
    test ! -e /usr/bin/env -a ! -e /etc/os-release -a ! -e {tmp_path}/job-images
    test -s /etc/ssl/certs/ca-certificates.crt -a "$PIP_INDEX_URL" = {NO_MIRROR}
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


async def test_a_job_in_an_image_gets_a_warm_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = SpareHarness(tmp_path)
    await add_image(harness, [build_system(programs=("git",))])
    work = WorkTree.create(tmp_path / "repository")
    work.commit({"files/0": "checked out\n", "files/large": os.urandom(BLOB_BYTES_MIN).hex()})
    pack_for_run(work.directory, tmp_path / "source.tar", [], for_others=True)
    run, source = harness.run, harness.blobs.put_file(tmp_path / "source.tar")
    monkeypatch.setattr(harness, "run", lambda task, seconds: run(pin(harness, task), seconds))
    cache = "- {uses: actions/cache/%s@v4, with: {path: deps, key: it}}"
    await harness.run_job(
        f"- run: mkdir deps; tool >deps/file; head -c {BLOB_BYTES_MIN} /dev/urandom >deps/large\n{cache % 'save'}"
    )
    steps = f"""
- uses: actions/checkout@v5
{cache % "restore"}
- run: test "$(cat files/0 deps/file | xargs)" = "checked out $(tool)" && rm -r files deps
"""
    cold = await harness.run_job(steps, source=source)
    await harness.preparer.prepare_all()
    warm = await harness.run_job(steps, source=source)
    assert [sum(line.startswith("Using a spare copy") for line in log) for log in (cold, warm)] == [0, 2], warm


async def test_a_debug_shell_is_in_the_image(tmp_path: Path) -> None:
    harness, debugger = await make_harness(tmp_path), DebugHarness(tmp_path, ON_FAILURE)
    services = replace(NO_SERVICES, create_debugger=lambda *_: debugger)
    harness.runner = LocalRunner(harness.jobs, harness.blobs, get_wall_ms, None, services)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(check, harness, "- run: test -e /usr/fixed")
        client = await debugger.wait_for_pause()
        async with client.open_request(OpenShell(30, 100, "xterm")) as channel:
            await channel.expect(ShellOpened)
            await read_until(channel, "$ ")
            await channel.send(Data(b"sudo touch /usr/fixed; echo $(tool) $FLAVOR $USER $(tty)\r"))
            await read_until(channel, "tool 1 image runner /dev/pts/")
            await channel.send(Data(b"retry\r"))
            while not isinstance(frame := await channel.receive(), Exited):
                pass
        assert frame == Exited(0, "retry")
        await client.resume("retry")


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


class TestEngine:
    pytestmark = NEEDS_JOB_ENGINE

    async def test_services_are_on_localhost(self, tmp_path: Path) -> None:
        require_container_engine()
        harness = await make_harness(tmp_path)
        options = "--entrypoint /bin/httpd --health-cmd 'wget -qO/dev/null localhost/true' --health-interval 1s"
        job = f"""services: {{web: {{image: {IMAGE}, command: -f -h /bin, ports: [80], options: "{options}"}}}}"""
        steps = "- run: tool && wget -qO/dev/null localhost:${{ job.services.web.ports[80] }}/true"
        result = await harness.run(pin(harness, harness.make_task(make_single_job_workflow(steps, job=job))), 180)
        assert result.status == "success", harness.log.text

    @pytest.mark.nightly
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


async def test_an_image_keeps_its_zone_its_authorities_and_its_name(tmp_path: Path) -> None:
    layer = build_layer(
        file("etc/os-release", 'ID=ubuntu\nVERSION_ID="24.04"\n'),
        file("etc/localtime", await trio.Path("/usr/share/zoneinfo/Asia/Seoul").read_bytes()),
        file("etc/ssl/certs/ca-certificates.crt", "own authority"),
    )
    harness = await make_harness(tmp_path, [build_system(), layer])
    steps = """
- run: test "$ImageOS $(date +%z)" = "ubuntu24 +0900"
- run: cd /etc/ssl/certs && grep -x 'own authority' ca-certificates.crt && grep -q BEGIN ca-certificates.crt
"""
    await check(harness, steps)


@pytest.mark.needs_tool("slirp4netns")
async def test_a_job_has_what_the_image_prepared_for_runner_and_its_changes_are_discarded(tmp_path: Path) -> None:
    owner = {"uid": 1001, "gid": 1001, "mode": 0o700}
    prepared = build_layer(
        file("etc/passwd", "root:x:0:0::/root:/bin/sh\nrunner:x:1001:1001::/home/runner:/bin/sh\n"),
        *(file(path, type=tarfile.DIRTYPE, **owner) for path in ("home/runner", "opt/rustup")),
        file("home/runner/.local/bin/crawl", "#!/bin/sh\n", **owner),
        file("home/runner/.bashrc", "own", **owner),
        file("home/runner/work/it/it/stale"),
        file("opt/hostedtoolcache/go/1.0/x64.complete"),
        file("usr/bin/sudo", "#!/bin/sh\nexit 1", mode=0o4755),
        file("usr/share/zoneinfo/Asia/Tokyo", "zone"),
    )
    harness = await make_harness(tmp_path, [build_system(), prepared])
    steps = """
- run: |
    set -x
    crawl
    test "$(cat ~/.bashrc)" = own -a ! -e stale -a -O /opt/rustup
    mkdir /opt/rustup/new
    mv ~/.bashrc ~/.local
    rm ~/.local/bin/crawl "$RUNNER_TOOL_CACHE/go/1.0/x64.complete"
    /usr/bin/sudo timedatectl set-timezone Asia/Tokyo
    grep zone /etc/localtime
    "$COTERIE_PYTHON" -c 'from socket import *; socket(AF_INET, SOCK_DGRAM, IPPROTO_ICMP)'
"""
    for _ in range(2):
        await check(harness, steps)


def test_a_job_with_a_container_does_not_wait_for_the_image() -> None:
    job = {"runs-on": "any", "steps": [{"run": "true"}]}
    plan = plan_workflow(
        "a.yml", json.dumps({"on": "workflow_dispatch", "jobs": {"a": job, "b": {**job, "container": "c"}}})
    )
    tasks = build_job_tasks(plan.jobs, {}, RunOptions(images={"any": "id"}))
    assert [task.id for task in tasks if list_required_images(task.labels)] == ["a"]
