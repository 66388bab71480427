"""Jobs in containers, services, and actions that are images, in a real engine where there is one."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from coterie.runner.containers.engine import Engine
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings, Level, ResourceLimits
from coterie_protocols.stimuli import TaskResult
from support.container_engine import IMAGE, require_container_engine
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

SECONDS = 60


@pytest.fixture(scope="module")
def engine() -> Engine:
    return require_container_engine()


def bench_of(folder: Path, level: Level = "host", **limits: int) -> RunnerHarness:
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=IsolationSettings(level),
        job_limits=ResourceLimits(**limits),
    )
    return RunnerHarness(folder, settings)


@pytest.fixture
def bench(tmp_path: Path, engine: Engine) -> RunnerHarness:
    return bench_of(tmp_path)


async def run(bench: RunnerHarness, steps: str, job: str = "") -> TaskResult:
    return await bench.run(bench.make_task(make_single_job_workflow(steps, job=job)), SECONDS)


def left_in(engine: Engine, pid: int | None = None) -> list[str]:
    """Lists what jobs of a process left behind, by default of this one: other tests run jobs, too."""
    told = ""
    for words in (("ps", "--all", "--format", "{{.Labels}}"), ("network", "ls", "--format", "{{.Name}}")):
        told += subprocess.run([engine.program, *words], capture_output=True, text=True, check=True).stdout
    return [line for line in told.splitlines() if "coterie-" in line and f"-{pid or os.getpid()}." in line]


async def test_the_steps_of_a_job_run_in_its_container(bench: RunnerHarness, engine: Engine) -> None:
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
    result = await run(bench, steps, job)
    assert (result.status, result.reason) == ("failure", "step 'Run exit 3': Process completed with exit code 3.")
    [line] = [line for line in bench.log.lines if line.startswith("[a b]")]
    assert line.startswith("[a b] [/added:/")
    assert "[here] [/github/workflow/script_" in line
    assert {"one", "two", "/tmp"} <= set(bench.log.lines)
    assert f"##[group]Starting the job's container {IMAGE} ({engine})" in bench.log.lines
    assert not left_in(engine)
    assert not list(bench.work_dir.iterdir())


async def test_whoever_a_step_is_in_its_container_it_can_work(bench: RunnerHarness) -> None:
    steps = "- run: touch file ~/file $RUNNER_TEMP/file; echo ok=$(id -u) >>$GITHUB_OUTPUT\n  id: it"
    job = f"container: {{image: {IMAGE}, options: --user 1234}}\noutputs: {{who: '${{{{ steps.it.outputs.ok }}}}'}}"
    result = await run(bench, steps, job)
    assert (result.status, result.outputs) == ("success", {"who": "1234"}), bench.log.text


async def test_a_tool_that_only_the_machine_has_is_told_of(bench: RunnerHarness) -> None:
    result = await run(bench, "- uses: actions/setup-python@v6\n- run: '! python3 --version'", f"container: {IMAGE}")
    assert result.status == "success", bench.log.text
    assert "which the job's container does not see" in bench.log.text


DOCKER = """#!/bin/sh
case $1 in
    info) echo '{"ServerVersion": "0"}' ;;
    create) while [ "$1" != --cidfile ]; do shift; done; echo it >"$2" ;;
    inspect) echo '[{"Id": "it", "Config": {}, "State": {"Running": true}, "NetworkSettings": {}}]' ;;
    exec) while [ "$1" != --env-file ]; do shift; done; grep ^PATH= "$2" ;;
esac
"""


async def test_programs_are_found_where_the_image_names_no_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A script plays docker, which does not tell the PATH that it has by itself."""
    (program := tmp_path / "docker").write_text(DOCKER)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, containers="docker")
    (tmp_path / "bench").mkdir()
    bench = RunnerHarness(tmp_path / "bench", settings)
    result = await run(bench, "- run: 'true'", "container: it")
    assert result.status == "success", bench.log.text
    assert "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" in bench.log.lines


SERVICE = f"""
services:
  web:
    image: {IMAGE}
    ports: [80]
    entrypoint: /bin/httpd -f
    command: -v -p 80 -h /bin
    options: --health-cmd "wget -q -O /dev/null http://localhost/true" --health-interval 1s
"""


async def test_a_service_is_reached_by_its_port(bench: RunnerHarness, engine: Engine) -> None:
    steps = """
- run: |
    exec 3<>"/dev/tcp/localhost/${{ job.services.web.ports['80'] }}"
    printf 'GET /true HTTP/1.0\\r\\n\\r\\n' >&3; head -1 <&3
  shell: bash
"""
    result = await run(bench, steps, SERVICE)
    assert result.status == "success", bench.log.text
    assert "HTTP/1.1 200 OK" in bench.log.text
    assert bench.log.text.rpartition("##[group]What the service web said")[2].count("response:200")
    assert not left_in(engine)


async def test_a_job_in_a_container_reaches_a_service_by_its_name(bench: RunnerHarness) -> None:
    result = await run(bench, "- run: wget -q -O - http://web/true | wc -c", f"container: {IMAGE}\n{SERVICE}")
    assert result.status == "success", bench.log.text


async def test_a_service_that_is_not_healthy_fails_the_job_before_its_steps(bench: RunnerHarness) -> None:
    options = '--health-cmd "false" --health-interval 1s --health-retries 1'
    service = f"services: {{db: {{image: {IMAGE}, command: 'sh -c \"echo no room; sleep 60\"', options: '{options}'}}}}"
    result = await run(bench, "- run: echo ran", service)
    assert (result.status, result.reason) == ("failure", f"The service db ({IMAGE}) does not become healthy")
    assert "no room" in bench.log.lines
    assert "ran" not in bench.log.lines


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


async def test_an_action_with_a_dockerfile(bench: RunnerHarness, engine: Engine) -> None:
    (bench.directory / "x").touch()
    steps = """
- run: chmod +x act/*.sh
- uses: ./act
  id: act
  with: {who: me}
- run: ls made; echo "[${{ steps.act.outputs.said }}]"
"""
    source = bench.store_tree(ACTION)
    result = await bench.run(
        bench.make_task(make_single_job_workflow("- uses: actions/checkout@v5" + steps), source=source), SECONDS
    )
    assert result.status == "success", bench.log.text
    lines = bench.log.lines
    assert "hello me it 3 [me] [b  c] [me] /github/workspace /github/home" in lines
    assert {"[hello me]", "after state", "##[warning]a.c:3: look"} <= set(lines)
    assert not left_in(engine)


async def test_a_step_that_is_an_image(bench: RunnerHarness) -> None:
    steps = f"""
- uses: docker://{IMAGE}
  with:
    entrypoint: /bin/sh
    args: -c "echo [$INPUT_MORE] [$0]" 'a b'
    more: m
- uses: docker://{IMAGE}
  with: {{args: sh -c 'exit 7'}}
"""
    result = await run(bench, steps)
    assert (result.status, result.reason.rpartition(": ")[2]) == ("failure", "Process completed with exit code 7.")
    assert "[m] [a b]" in bench.log.lines


async def test_an_action_whose_image_has_a_user_of_its_own_can_work(bench: RunnerHarness) -> None:
    script = "id -u; touch here ~/here; echo made=here >>$GITHUB_OUTPUT"
    files = {
        "act/action.yml": "runs: {using: docker, image: Dockerfile}",
        "act/Dockerfile": f'FROM {IMAGE}\nUSER 1234\nENTRYPOINT ["sh", "-c", "{script}"]\n',
    }
    result = await bench.run_with_files(files, "- uses: ./act\n  id: it\n- run: rm ${{ steps.it.outputs.made }}")
    assert result.status == "success", bench.log.text
    assert "1234" in bench.log.lines


@pytest.mark.parametrize("in_job", [True, False])
async def test_a_cancelled_step_gets_its_signals_in_the_container(
    bench: RunnerHarness, engine: Engine, in_job: bool
) -> None:
    script = "trap 'echo told; exit 1' INT; echo begun; while :; do sleep 0.1; done"
    if in_job:
        steps, job = f"- run: |\n    {script}\n- if: always()\n  run: ps; echo last", f"container: {IMAGE}"
    else:
        steps, job = f'- uses: docker://{IMAGE}\n  with:\n    args: |\n      sh -c "{script}"\n', ""
    task = bench.make_task(make_single_job_workflow(steps, job=job))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.run, task, SECONDS)
        with trio.fail_after(SECONDS):
            while "begun" not in bench.log.lines:  # noqa: ASYNC110
                await trio.sleep(0.05)
        assert bench.runner.interrupt(task.claim, "enough")
    assert "told" in bench.log.lines
    assert ("last" in bench.log.lines) == in_job
    assert not [line for line in bench.log.lines if "sleep 0.1" in line and "root" in line]
    assert not left_in(engine)


async def test_a_container_is_no_way_out_of_an_isolated_job(tmp_path: Path, engine: Engine) -> None:
    job = f"container: {{image: {IMAGE}, options: --privileged}}"
    result = await run(bench_of(tmp_path, "bwrap"), "- run: echo ran", job)
    assert result.status == "failure"
    assert result.reason.startswith("The container option '--privileged' is not allowed here")


async def test_volumes_belong_to_one_job(tmp_path: Path, engine: Engine) -> None:
    bench = bench_of(tmp_path, "bwrap")
    volumes = "['data:/data', '${{ github.workspace }}/sub:/sub']"
    job = f"container: {{image: {IMAGE}, volumes: {volumes}}}"
    for _ in range(2):
        result = await run(bench, "- run: test ! -e /data/file && touch /data/file /sub/file && ls sub/file", job)
        assert result.status == "success", bench.log.text


async def test_what_a_killed_daemon_left_is_removed_by_the_next_one(tmp_path: Path, engine: Engine) -> None:
    code = f"""
import sys, trio
from pathlib import Path
sys.path.insert(0, {str(Path(__file__).parent.parent.parent)!r})
from support.runner_harness import Bench, one_job
async def main():
    bench = Bench(Path({str(tmp_path)!r}))
    bench.log.line = lambda text: print(text, flush=True)
    await bench.run(bench.task(one_job("- run: echo begun; sleep 60", job="container: {IMAGE}")), 60)
trio.run(main)
"""
    killed = await trio.lowlevel.open_process([sys.executable, "-c", code], stdout=subprocess.PIPE)
    assert killed.stdout is not None
    said = b""
    with trio.fail_after(SECONDS):
        while b"\nbegun\n" not in said:
            heard = await killed.stdout.receive_some()
            assert heard, said.decode()
            said += heard
    killed.send_signal(signal.SIGKILL)
    await killed.wait()
    assert left_in(engine, killed.pid)
    async with bench_of(tmp_path).runner.ready():
        with trio.fail_after(SECONDS):
            while left_in(engine, killed.pid):  # noqa: ASYNC110
                await trio.sleep(0.1)


async def test_without_an_engine_nothing_runs(tmp_path: Path) -> None:
    bench = RunnerHarness(
        tmp_path, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, containers="none")
    )
    for job in ("container: node:20", "services: {db: {image: postgres}}"):
        result = await run(bench, "- run: echo ran", job)
        assert result.status == "failure"
        assert result.reason.startswith("This machine has no container engine (container_engine is none)")
    assert "ran" not in bench.log.lines
