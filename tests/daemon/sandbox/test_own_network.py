"""Jobs with a network of their own: what they reach there, and what they do not."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from threading import Thread

import pytest
import trio

from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import (
    Isolation,
    IsolationFailed,
    IsolationSettings,
    ResourceLimits,
    build_confinement,
)
from coterie.sandbox.isolation.job_processes import CannotStart, Grace, JobCommand, job_processes
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.processes.private_network import build_resolv_conf
from coterie.sandbox.processes.system_calls import CLONE_NEWNET, LIBC
from coterie.sandbox.workspace import Workspace, make_workspace
from namespaces.lab import Lab, Machine, require_lab
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

GREETING = "hello"
PYTHON = "/usr/bin/python3"

needs_tun = pytest.mark.skipif(not os.access("/dev/net/tun", os.R_OK | os.W_OK), reason="needs /dev/net/tun")


def bench_of(folder: Path, level: str = "bwrap") -> RunnerHarness:
    """A runner that gives each job a network of its own."""
    folder.mkdir(exist_ok=True)
    isolation = IsolationSettings(level, network="own")
    return RunnerHarness(
        folder, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation)
    )


def client(address: str, port: int) -> str:
    """A command that prints what a server says."""
    return f"{PYTHON} -c 'import socket; print(socket.create_connection((\"{address}\", {port}), 5).recv(99))'"


@contextmanager
def greeting(listener: socket.socket) -> Generator[None]:
    """Greets whoever connects, for a while."""
    with listener:
        Thread(target=greet, args=(listener,), daemon=True).start()
        yield
        listener.shutdown(socket.SHUT_RDWR)


def greet(listener: socket.socket) -> None:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection:
            connection.sendall(GREETING.encode())


@contextmanager
def network_of(machine: Machine) -> Generator[None]:
    """Takes this thread, and what it starts, into a network namespace for a while."""
    with open("/proc/thread-self/ns/net") as before, open(f"/run/netns/{machine.namespace.name}") as there:
        assert LIBC.setns(there.fileno(), CLONE_NEWNET) == 0
        try:
            yield
        finally:
            assert LIBC.setns(before.fileno(), CLONE_NEWNET) == 0


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_the_outside_is_reached(tmp_path: Path) -> None:
    require_lab()
    with Lab() as lab:
        switch = lab.switch("outside", "198.51.100.0/24")
        here, there = lab.machine("here", switch), lab.machine("there", switch)
        with network_of(there):
            listener = socket.create_server((str(there.address), 0))
        with greeting(listener), network_of(here):
            bench = bench_of(tmp_path)
            result = await bench.run_steps(f"- run: {client(*listener.getsockname())}")
    assert result.status == "success", bench.log.text
    assert GREETING in bench.log.text
    assert "Network: the job's own, with a way out by slirp4netns" in bench.log.lines


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_neither_loopback_nor_abstract_sockets_of_the_machine_are_reached(tmp_path: Path) -> None:
    """The machine would be 10.0.2.2, if slirp4netns were let, and its name server is 10.0.2.3."""
    listener, abstract = socket.create_server(("127.0.0.1", 0)), socket.socket(socket.AF_UNIX)
    abstract.bind(name := f"\0coterie-test-{os.getpid()}")
    abstract.listen()
    port = listener.getsockname()[1]
    connect = f"import socket; socket.socket(socket.AF_UNIX).connect(chr(0) + '{name[1:]}')"
    commands = [client(host, port) for host in ("127.0.0.1", "10.0.2.2", "10.0.2.3")] + [f'{PYTHON} -c "{connect}"']
    script = "\n".join(f"    if {command}; then exit 1; fi" for command in commands)
    bench = bench_of(tmp_path)
    with greeting(listener), abstract:
        result = await bench.run_steps(f"- run: |\n{script}")
    assert result.status == "success", bench.log.text
    assert GREETING not in bench.log.text
    assert bench.log.lines[-1] == "ConnectionRefusedError: [Errno 111] Connection refused"


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_two_jobs_listen_on_the_same_port(tmp_path: Path) -> None:
    """Also on one below 1024, as any user."""
    serve = "import socket, time; listener = socket.create_server(('127.0.0.1', 80)); "
    serve += "print('listening', flush=True); time.sleep(60)"
    benches = [bench_of(tmp_path / name) for name in ("one", "other")]

    async def run(bench: RunnerHarness) -> None:
        await bench.run_steps(f'- run: {PYTHON} -c "{serve}"')

    async with trio.open_nursery() as nursery:
        for bench in benches:
            nursery.start_soon(run, bench)
        for bench in benches:
            await bench.log.wait_for("listening")
        nursery.cancel_scope.cancel()


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_a_port_that_the_job_is_given_is_that_of_the_machine(tmp_path: Path) -> None:
    """As those of its services are."""
    make_workspace(workspace := Workspace(tmp_path / "job"))
    confinement = build_confinement(IsolationSettings(network="own"), tmp_path, os.environ["PATH"])
    confinement = Isolation(replace(confinement, level="bwrap")).build_job_confinement(
        workspace, ResourceLimits(), network=True
    )
    listener, said = socket.create_server(("127.0.0.1", 0)), list[str]()
    port = listener.getsockname()[1]
    command = JobCommand(("/bin/sh", "-c", client("127.0.0.1", port)), {}, workspace.source)
    with greeting(listener):
        async with job_processes(Supervisors("test"), Grace(), confinement) as processes:
            assert not (await processes.run(command, said.append)).ok
            await processes.open_port(port)
            assert (await processes.run(command, said.append)).ok
            with pytest.raises(CannotStart, match="Address already in use"):
                await processes.open_port(port)
    assert GREETING in said[-1]


ENGINE = """#!/bin/sh
case $1 in
    info) echo '{"host": {"security": {"rootless": true}}, "version": {"Version": "0"}}' ;;
    create) while [ "$1" != --cidfile ]; do shift; done; echo web >"$2" ;;
    inspect) echo '[{"Id": "web", "Config": {}, "State": {"Running": true},
                     "NetworkSettings": {"Ports": {"80/tcp": [{"HostPort": "PORT"}]}}}]' ;;
esac
"""


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_a_job_reaches_its_services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A script plays the container engine, and this process the service."""
    listener = socket.create_server(("127.0.0.1", 0))
    (engine := tmp_path / "podman").write_text(ENGINE.replace("PORT", str(listener.getsockname()[1])))
    engine.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    bench = bench_of(tmp_path / "bench")
    steps = f"- run: {client('127.0.0.1', 4711)}".replace("4711", "${{ job.services.web.ports['80'] }}")
    with greeting(listener):
        result = await bench.run(
            bench.make_task(make_single_job_workflow(steps, job="services: {web: {image: web, ports: [80]}}"))
        )
    assert result.status == "success", bench.log.text
    assert GREETING in bench.log.text


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_actions_reach_what_coterie_serves_them(tmp_path: Path) -> None:
    action = "name: client\nruns: {using: node20, main: index.mjs}\n"
    script = "console.log('answered', (await fetch(process.env.ACTIONS_RESULTS_URL)).status)"
    bench = bench_of(tmp_path)
    result = await bench.run_with_files({"client/action.yml": action, "client/index.mjs": script}, "- uses: ./client")
    assert result.status == "success", bench.log.text
    assert bench.log.lines[-1] == "answered 401"


MOUNTS = """
mount --make-rshared /
mount -t tmpfs outer $PWD
mkdir $PWD/below
mount -t tmpfs inner $PWD/below
$PYTHON - <<'END'
import shutil
from coterie.sandbox.processes.private_network import NetworkGateway
from coterie.sandbox.processes.system_calls import unshare
from coterie.sandbox.processes.system_calls import CLONE_NEWNET
gateway = NetworkGateway(shutil.which("slirp4netns"), [], [])
unshare(CLONE_NEWNET)
gateway.connect()
END
mountpoint $PWD/below
"""


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make mounts")
def test_the_machine_keeps_its_mounts(tmp_path: Path) -> None:
    """The sandbox of slirp4netns takes them from root, where they are shared. Here that is a copy of them."""
    command = ["unshare", "--mount", "sh", "-e", "-c", f"cd {tmp_path}; {MOUNTS}"]
    subprocess.run(command, env={**os.environ, "PYTHON": sys.executable}, check=True)


ORDINARY = """
import os, socket, sys
from coterie.sandbox.processes.private_network import NetworkGateway
from coterie.sandbox.processes.namespaces import wall_in
program, folder = sys.argv[1:]
gateway = NetworkGateway(program, [], [folder])
wall_in(f"{folder}/own", f"{folder}/own/tmp", [], [folder], network=True, gateway=gateway)
print(os.geteuid(), *(name for _, name in socket.if_nameindex()))
"""


def said_by_ordinary_user(program: str, folder: Path) -> str:
    """The output of a process behind walls, whose network `program` connects. Its user is root by another number."""
    (folder / "own" / "tmp").mkdir(parents=True)
    command = ["unshare", "--map-user=1000", "--map-group=1000", sys.executable, "-c", ORDINARY, program, str(folder)]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
def test_an_ordinary_user_can_give_it_too(tmp_path: Path) -> None:
    assert said_by_ordinary_user(shutil.which("slirp4netns"), tmp_path).split() == ["1000", "lo", "tap0"]


def test_the_program_that_steps_speak_to_sees_no_more_than_they_do(tmp_path: Path) -> None:
    (hidden := tmp_path / "hidden").mkdir()
    (hidden / "key").write_text("the key")
    program = tmp_path / "program"
    program.write_text(f"#!/bin/sh\ncat {hidden}/key >&2\n")
    program.chmod(0o755)
    said = said_by_ordinary_user(str(program), hidden)
    assert "Permission denied" in said
    assert "the key" not in said


@pytest.mark.parametrize("level", ["auto", "bwrap", "landlock", "host"])
async def test_no_job_gets_the_network_of_the_machine_instead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, level: str
) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.SLIRP_PROGRAM", "no-such-program")
    with pytest.raises(IsolationFailed) as refusal:
        async with bench_of(tmp_path, level).runner.ready():
            raise AssertionError("it works")
    assert "apt install slirp4netns" in refusal.value.hint


async def test_walled_takes_no_jobs_without_the_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.SLIRP_PROGRAM", "no-such-program")
    async with bench_of(tmp_path, "walled").runner.ready() as isolation:
        assert not isolation.accepts_jobs
        assert "`job_network: own` needs slirp4netns, which is not installed" in isolation.problem
        assert isolation.suggest_remedy.startswith("apt install slirp4netns; then restart the daemon")


def test_name_servers_on_loopback_are_asked_by_way_of_the_gateway() -> None:
    text = "search example.org\nnameserver 127.0.0.53\nnameserver 192.0.2.53\n"
    assert build_resolv_conf(text) == "nameserver 10.0.2.3\nsearch example.org\nnameserver 192.0.2.53\n"
