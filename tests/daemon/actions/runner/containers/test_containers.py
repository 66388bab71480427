"""Tests job containers, service containers and container actions with a real engine, if one is available."""

import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.containers.engine import Engine
from coterie.actions.runner.containers.factory import build_env_options
from coterie.actions.runner.containers.podman_limits import Limit
from coterie.actions.runner.jobs.package_mirrors import PackageMirrors
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.isolation import IsolationSettings, Level, ResourceLimits
from coterie.system.machine import get_architecture
from coterie_protocols.scheduling.tasks.step_records import decode_steps_untrusted
from coterie_protocols.stimuli import TaskResult
from support.container_engine import IMAGE, require_container_engine
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

pytestmark = pytest.mark.system

TIMEOUT_S = 60


@pytest.fixture
def engine(monkeypatch: pytest.MonkeyPatch) -> Engine:
    """The real engine, probed only once, because `podman info` takes as long as a job."""
    found = require_container_engine()
    monkeypatch.setattr("coterie.actions.runner.containers.engines.find_engine", lambda _: found)
    return found


def make_harness(directory: Path, level: Level = "host", **limits: int) -> RunnerHarness:
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=IsolationSettings(level),
        job_limits=ResourceLimits(**limits),
    )
    return RunnerHarness(directory, settings)


@pytest.fixture
def harness(tmp_path: Path, engine: Engine) -> RunnerHarness:
    return make_harness(tmp_path)


async def run(harness: RunnerHarness, steps: str, job: str = "") -> TaskResult:
    return await harness.run(harness.make_task(make_single_job_workflow(steps, job=job)), TIMEOUT_S)


def list_leftovers(engine: Engine, pid: int | None = None) -> list[str]:
    """List the containers and networks left by the jobs of one process (default: this one).

    Other test processes may be running jobs at the same time.
    """
    output = ""
    for arguments in (("ps", "--all", "--format", "{{.Labels}}"), ("network", "ls", "--format", "{{.Name}}")):
        output += subprocess.run([engine.program, *arguments], capture_output=True, text=True, check=True).stdout
    return [line for line in output.splitlines() if "coterie-" in line and f"-{pid or os.getpid()}." in line]


async def test_the_steps_of_a_job_run_in_its_container(harness: RunnerHarness, engine: Engine) -> None:
    steps = """
- id: first
  run: |
    test "$PWD" = /__w/it/it && test "$GITHUB_WORKSPACE" = /__w/it/it && test "$HOME" = /github/home
    test "$OWN" = "own value" && test ! -e /usr/lib/os-release && test -e "$GITHUB_EVENT_PATH"
    test -d "${{ github.workspace }}" && test -d "$RUNNER_TEMP" && test -z "$TMPDIR"
    echo "x=$0" >>$GITHUB_OUTPUT; echo "LATER=a b" >>$GITHUB_ENV; echo /added >>$GITHUB_PATH; echo here >file
- run: echo "[$LATER] [$PATH] [$(cat file)] [${{ steps.first.outputs.x }}]"
- run: echo "$SEVERAL"
  env: {SEVERAL: "one\\ntwo"}
- run: pwd
  working-directory: /tmp
- run: exit 3
"""
    job = f"container: {{image: {IMAGE}, env: {{OWN: own value}}}}"
    result = await run(harness, steps, job)
    assert (result.status, result.reason) == ("failure", "step 'Run exit 3': Process completed with exit code 3.")
    [line] = [line for line in harness.log.lines if line.startswith("[a b]")]
    assert line.startswith("[a b] [/added:/")
    assert "[here] [/github/workflow/script_" in line
    assert {"one", "two", "/tmp"} <= set(harness.log.lines)
    assert f"##[group]Starting job container {IMAGE} ({engine})" in harness.log.lines
    assert not list_leftovers(engine)
    assert not list(harness.work_dir.iterdir())


async def test_job_directories_are_writable_for_any_container_user(harness: RunnerHarness) -> None:
    steps = "- run: touch file ~/file $RUNNER_TEMP/file; echo ok=$(id -u) >>$GITHUB_OUTPUT\n  id: it"
    job = f"container: {{image: {IMAGE}, options: --user 1234}}\noutputs: {{who: '${{{{ steps.it.outputs.ok }}}}'}}"
    result = await run(harness, steps, job)
    assert (result.status, result.outputs) == ("success", {"who": "1234"}), harness.log.text


async def test_containers_get_mirrors_and_a_read_only_tool_cache(
    tmp_path: Path, engine: Engine, request: pytest.FixtureRequest
) -> None:
    installation = tmp_path / "tools/node/99.0.0" / get_architecture()
    (installation / "bin").mkdir(parents=True)
    (installation / "bin/node").write_text("#!/bin/sh\necho v99.0.0")
    (installation / "bin/node").chmod(0o755)
    installation.with_suffix(".complete").touch()
    request.addfinalizer(partial(os.umask, os.umask(0o077)))  # as in the systemd service
    mirrors = PackageMirrors(
        {"PIP_INDEX_URL": "https://pip.invalid", "GOPROXY": "https://go.invalid", "UV_INDEX": "http://localhost:1/"},
        {".npmrc": "registry=https://npm.invalid\n", ".config/go/env": "GOSUMDB=off\n", ".pip/pip.conf": "file:///x"},
    )
    settings = RunnerSettings(
        env=filter_environment({**os.environ, "TEAM": "core"}, ["TEAM"]),
        mirrors=mirrors,
        grace=SHORT_GRACE,
        isolation=IsolationSettings("host", tool_caches=(tmp_path / "tools",)),
    )
    (tmp_path / "harness").mkdir()
    harness = RunnerHarness(tmp_path / "harness", settings)
    check = 'test "$PIP_INDEX_URL $TEAM $UV_INDEX" = "https://pip.invalid core " && grep npm $NPM_CONFIG_GLOBALCONFIG'
    steps = f"""
- run: {check}
- run: test $GOPROXY = off && grep GOSUMDB ~/.config/go/env && test ! -e ~/.pip && touch ~/.config/new
- run: cd $RUNNER_TOOL_CACHE/node && 99.0.0/*/bin/node && mkdir 98.0.0 && ! touch 99.0.0/{installation.name}/new
- {{uses: actions/setup-node@v4, with: {{node-version: 99}}}}
- run: node | grep v99
- uses: docker://{IMAGE}
  with:
    entrypoint: sh
    args: -c '{check}'
"""
    installation.chmod(0o777)
    result = await run(harness, steps, f"container: {{image: {IMAGE}, options: --user 1234, env: {{GOPROXY: 'off'}}}}")
    assert result.status == "success", harness.log.text


FAKE_DOCKER = """#!/bin/sh
case $1 in
    info) echo '{"ServerVersion": "0"}' ;;
    create) printf '%064d\\n' 1 ;;
    inspect) echo '[{"Id": "it", "Config": {}, "State": {"Running": true}, "NetworkSettings": {}}]' ;;
    exec) while [ "$1" != --env-file ]; do shift; done; grep ^PATH= "$2" ;;
esac
"""


async def test_default_path_is_used_if_the_image_sets_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fake docker, like the real one, does not report its default PATH."""
    (program := tmp_path / "docker").write_text(FAKE_DOCKER)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, containers="docker")
    (tmp_path / "harness").mkdir()
    harness = RunnerHarness(tmp_path / "harness", settings)
    result = await run(harness, "- run: 'true'", "container: it")
    assert result.status == "success", harness.log.text
    assert "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" in harness.log.lines


SERVICE = f"""
services:
  web:
    image: {IMAGE}
    ports: [80]
    entrypoint: /bin/httpd -f
    command: -v -p 80 -h /bin
    options: --health-cmd "wget -q -O /dev/null http://localhost/true" --health-interval 1s
"""


async def test_service_is_reachable_by_port(harness: RunnerHarness, engine: Engine) -> None:
    steps = """
- run: |
    exec 3<>"/dev/tcp/localhost/${{ job.services.web.ports['80'] }}"
    printf 'GET /true HTTP/1.0\\r\\n\\r\\n' >&3; head -1 <&3
  shell: bash
"""
    result = await run(harness, steps, SERVICE)
    assert result.status == "success", harness.log.text
    assert "HTTP/1.1 200 OK" in harness.log.text
    assert harness.log.text.rpartition("##[group]Logs of service web")[2].count("response:200")
    assert not list_leftovers(engine)


async def test_service_is_reachable_by_name_from_the_job_container(harness: RunnerHarness) -> None:
    result = await run(harness, "- run: wget -q -O - http://web/true | wc -c", f"container: {IMAGE}\n{SERVICE}")
    assert result.status == "success", harness.log.text


async def test_unhealthy_service_fails_the_job_before_any_step_runs(harness: RunnerHarness) -> None:
    options = '--health-cmd "false" --health-interval 1s --health-retries 1'
    service = (
        f"services: {{db: {{image: {IMAGE}, command: 'sh -c \"echo disk full; sleep 60\"', options: '{options}'}}}}"
    )
    result = await run(harness, "- run: echo ran", service)
    assert (result.status, result.reason) == ("failure", f"service db ({IMAGE}) did not become healthy")
    assert "disk full" in harness.log.lines
    assert "ran" not in harness.log.lines


ACTION = {
    "act/action.yml": """
inputs: {who: {default: you}}
runs:
  using: docker
  image: Dockerfile
  args: ["${{ inputs.who }}", "b  c", ""]
  env: {GREETING: "hello ${{ inputs.who }}", GITHUB_JOB: not this}
  post-entrypoint: /post.sh
""",
    "act/Dockerfile": f'FROM {IMAGE}\nCOPY *.sh /\nENTRYPOINT ["/bin/sh", "/main.sh"]\n',
    "act/main.sh": """
echo "$GREETING $GITHUB_JOB $# [$1] [$2] [$INPUT_WHO] $PWD $HOME"
echo kept=state >>$GITHUB_STATE; echo said=$GREETING >>$GITHUB_OUTPUT; touch made
echo "::warning file=a.c,line=3::look"
""",
    "act/post.sh": "#!/bin/sh\necho after $STATE_kept\n",
}


@pytest.mark.parametrize("level", ["host", "bwrap"])
async def test_runs_a_dockerfile_action(tmp_path: Path, engine: Engine, level: Level) -> None:
    harness = make_harness(tmp_path, level)
    steps = """
- run: chmod +x act/*.sh
- uses: ./act
  id: act
  with: {who: me}
- run: ls made; echo "[${{ steps.act.outputs.said }}]"
"""
    source = harness.store_tree(ACTION)
    result = await harness.run(
        harness.make_task(make_single_job_workflow("- uses: actions/checkout@v5" + steps), source=source), TIMEOUT_S
    )
    assert result.status == "success", harness.log.text
    lines = harness.log.lines
    assert "hello me it 3 [me] [b  c] [me] /github/workspace /github/home" in lines
    assert {"[hello me]", "after state", "##[warning]a.c:3: look"} <= set(lines)
    assert not list_leftovers(engine)


async def test_runs_a_docker_image_step(harness: RunnerHarness) -> None:
    steps = f"""
- uses: docker://{IMAGE}
  with:
    entrypoint: /bin/sh
    args: -c "echo [$INPUT_MORE] [$0]" 'a b'
    more: m
- uses: docker://{IMAGE}
  with: {{args: sh -c 'exit 7'}}
"""
    result = await run(harness, steps)
    assert (result.status, result.reason.rpartition(": ")[2]) == ("failure", "Process completed with exit code 7.")
    assert "[m] [a b]" in harness.log.lines


async def test_action_image_with_a_custom_user_can_write_job_files(harness: RunnerHarness) -> None:
    script = "id -u; touch here ~/here; echo made=here >>$GITHUB_OUTPUT"
    files = {
        "act/action.yml": "runs: {using: docker, image: Dockerfile}",
        "act/Dockerfile": f'FROM {IMAGE}\nUSER 1234\nENTRYPOINT ["sh", "-c", "{script}"]\n',
    }
    result = await harness.run_with_files(files, "- uses: ./act\n  id: it\n- run: rm ${{ steps.it.outputs.made }}")
    assert result.status == "success", harness.log.text
    assert "1234" in harness.log.lines


@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_a_dockerfile_and_its_base_image_cannot_be_hidden_files(
    tmp_path: Path, engine: Engine, level: Level, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At `landlock`, the machine's Podman builds, which Coterie allows only for later versions than this may be."""
    monkeypatch.setattr("coterie.actions.runner.images.builds.UNCONFINED_BUILDS", Limit(()))
    hidden = tmp_path / "hidden"
    hidden.mkdir(mode=0o700)
    (hidden / "key").write_text("RUN echo hidden-$((40 + 2))\n")
    (hidden / "Dockerfile").write_text(f"FROM {IMAGE}\nRUN echo hidden-$((40 + 2))\n")
    await trio.run_process(["tar", "-cf", "backup.tar", "key"], cwd=hidden)
    files = {
        "plain/Dockerfile": f"FROM {IMAGE} AS a\nRUN echo built-plain >/f\nFROM a\nCOPY --from=a /f /g\nCMD cat /g",
        "archive/Dockerfile": f"FROM tarball:{hidden}/backup.tar AS a\nFROM {IMAGE}\nCOPY --from=a /key /",
        "include/action.yml": "runs: {using: docker, image: Dockerfile.in}",
        "include/Dockerfile.in": f'FROM {IMAGE}\n#include "{hidden}/key"\nCMD ["echo", "built-include"]\n',
        **{f"{name}/action.yml": "runs: {using: docker, image: Dockerfile}" for name in ("link", "inner")},
    }
    steps = f"- run: ln -s {hidden}/Dockerfile link; ln -s ../plain/Dockerfile inner\n" + "".join(
        f"- {{uses: ./{name}, id: {name}, continue-on-error: true}}\n"
        for name in ("archive", "link", "include", "inner")
    )
    harness = make_harness(tmp_path / "runner", level)
    steps = (
        "- uses: actions/checkout@v5\n" + steps + "- run: echo ${{ steps.archive.outcome }} ${{ steps.link.outcome }}"
    )
    await harness.run(harness.make_task(make_single_job_workflow(steps), source=harness.store_tree(files)), TIMEOUT_S)
    assert "hidden-42" not in harness.log.text
    assert {"failure failure", "built-include", "built-plain"} <= set(harness.log.lines), harness.log.text
    if level == "landlock":
        assert "rejected by policy" in harness.log.text


@pytest.mark.parametrize("in_job", [True, False])
async def test_cancellation_signals_reach_the_container(harness: RunnerHarness, engine: Engine, in_job: bool) -> None:
    script = "trap 'echo interrupted; exit 1' INT; echo started; while :; do sleep 0.1; done"
    if in_job:
        steps, job = f"- run: |\n    {script}\n- if: always()\n  run: ps; echo last", f"container: {IMAGE}"
    else:
        steps, job = f'- uses: docker://{IMAGE}\n  with:\n    args: |\n      sh -c "{script}"\n', ""
    task = harness.make_task(make_single_job_workflow(steps, job=job))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run, task, TIMEOUT_S)
        with trio.fail_after(TIMEOUT_S):
            while "started" not in harness.log.lines:  # noqa: ASYNC110
                await trio.sleep(0.05)
        assert harness.runner.interrupt(task.claim, "enough")
    assert "interrupted" in harness.log.lines
    assert ("last" in harness.log.lines) == in_job
    assert not [line for line in harness.log.lines if "sleep 0.1" in line and "root" in line]
    assert not list_leftovers(engine)


@pytest.mark.parametrize("in_job", [True, False])
async def test_a_killed_job_sends_no_signals_and_leaves_no_container(
    harness: RunnerHarness, engine: Engine, in_job: bool
) -> None:
    script = "trap 'echo signalled' INT TERM; echo started; while :; do sleep 0.1; done"
    if in_job:
        steps, job = f"- run: |\n    {script}\n- if: always()\n  run: echo last", f"container: {IMAGE}"
    else:
        steps, job = f'- uses: docker://{IMAGE}\n  with:\n    args: |\n      sh -c "{script}"\n', ""
    task = harness.make_task(make_single_job_workflow(steps, job=job))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run, task, TIMEOUT_S)
        with trio.fail_after(TIMEOUT_S):
            while "started" not in harness.log.lines:  # noqa: ASYNC110
                await trio.sleep(0.05)
        harness.runner.skip_grace(task.claim)
        nursery.cancel_scope.cancel()
    assert {"signalled", "last"}.isdisjoint(harness.log.lines)
    assert not list_leftovers(engine)


async def test_the_machines_engine_starts_no_privileged_container_for_a_sandboxed_job(
    tmp_path: Path, engine: Engine
) -> None:
    job = f"container: {{image: {IMAGE}, options: --privileged}}"
    result = await run(make_harness(tmp_path, "landlock"), "- run: echo ran", job)
    assert result.status == "failure"
    assert result.reason.startswith("container option '--privileged' is not allowed because jobs are isolated")


@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_volumes_belong_to_one_job(tmp_path: Path, engine: Engine, level: Level) -> None:
    harness = make_harness(tmp_path, level)
    volumes = "['data:/data', '${{ github.workspace }}/sub:/sub']"
    job = f"container: {{image: {IMAGE}, volumes: {volumes}}}"
    for _ in range(2):
        result = await run(harness, "- run: test ! -e /data/file && touch /data/file /sub/file && ls sub/file", job)
        assert result.status == "success", harness.log.text


async def test_next_daemon_removes_containers_of_a_killed_daemon(tmp_path: Path, engine: Engine) -> None:
    code = f"""
import sys, trio
from pathlib import Path
sys.path.insert(0, {str(Path(__file__).parents[4])!r})
from support.runner_harness import RunnerHarness, make_single_job_workflow
async def main():
    harness = RunnerHarness(Path({str(tmp_path)!r}))
    harness.log.handle_line = lambda text: print(text, flush=True)
    workflow = make_single_job_workflow("- run: echo started; sleep 60", job="container: {IMAGE}")
    await harness.run(harness.make_task(workflow), 60)
trio.run(main)
"""
    killed = await trio.lowlevel.open_process([sys.executable, "-c", code], stdout=subprocess.PIPE)
    assert killed.stdout is not None
    output = b""
    with trio.fail_after(TIMEOUT_S):
        while b"\nstarted\n" not in output:
            chunk = await killed.stdout.receive_some()
            assert chunk, output.decode()
            output += chunk
    killed.send_signal(signal.SIGKILL)
    await killed.wait()
    assert list_leftovers(engine, killed.pid)
    async with make_harness(tmp_path).jobs.prepare():
        with trio.fail_after(TIMEOUT_S):
            while list_leftovers(engine, killed.pid):  # noqa: ASYNC110
                await trio.sleep(0.1)


async def test_container_jobs_fail_without_an_engine(tmp_path: Path) -> None:
    harness = RunnerHarness(
        tmp_path, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, containers="none")
    )
    for job in ("container: node:20", "services: {db: {image: postgres}}"):
        result = await run(harness, "- run: echo ran", job)
        assert result.status == "failure"
        assert result.reason.startswith("no container engine is available on this machine (container_engine is none)")
    assert "ran" not in harness.log.lines


@pytest.mark.nightly
async def test_the_report_of_a_container_job_is_found(tmp_path: Path, engine: Engine) -> None:
    harness, steps = make_harness(tmp_path), "- run: echo '<testsuite><testcase/></testsuite>' > junit.xml"
    result = await run(harness, steps, f"container: {IMAGE}")
    assert result.steps is not None
    assert decode_steps_untrusted(harness.blobs.read_bytes(result.steps))[0].tests.passed == 1


@pytest.mark.parametrize(("name", "value"), [("*", "a\nb"), ("GH_*", "a\nb"), (" GH_TOKEN", "a"), ("\tGH_TOKEN", "a")])
def test_the_name_of_a_variable_cannot_select_those_of_the_daemon(tmp_path: Path, name: str, value: str) -> None:
    with pytest.raises(JobStepFailed, match="rename it"):
        build_env_options({name: value}, tmp_path / "env")
    options, client_env = build_env_options({"INPUT_A-B": "a\nb"}, tmp_path / "env")
    assert (options[2:], client_env) == (["--env", "INPUT_A-B"], {"INPUT_A-B": "a\nb"})
