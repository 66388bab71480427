"""Tests what a job with a private network can and cannot reach."""

import json
import os
import select
import shutil
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import (
    Isolation,
    IsolationFailed,
    IsolationSettings,
    ResourceLimits,
    build_confinement,
)
from coterie.sandbox.isolation.job_processes import CannotStart, Grace, JobCommand, job_processes
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.network.private_network import build_resolv_conf
from coterie.sandbox.workspace import Workspace, make_workspace
from namespaces.lab import Lab, require_lab
from support.greeting_server import GREETING, enter_network, serve_greeting
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

PYTHON = "/usr/bin/python3"

needs_tun = pytest.mark.skipif(not os.access("/dev/net/tun", os.R_OK | os.W_OK), reason="needs /dev/net/tun")


def make_harness(directory: Path, level: str = "bwrap", network: bool | str = "own", **settings) -> RunnerHarness:
    """Return a runner harness that gives each job a private network."""
    directory.mkdir(exist_ok=True)
    isolation = IsolationSettings(level, network=network)
    return RunnerHarness(
        directory,
        RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation, **settings),
    )


def make_client_command(address: str, port: int) -> str:
    """Return a command that prints what a server sends."""
    return f"{PYTHON} -c 'import socket; print(socket.create_connection((\"{address}\", {port}), 5).recv(99))'"


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_external_hosts_are_reachable(tmp_path: Path) -> None:
    require_lab()
    with Lab() as lab:
        switch = lab.switch("outside", "198.51.100.0/24")
        local, remote = lab.machine("here", switch), lab.machine("there", switch)
        with enter_network(remote):
            listener = socket.create_server((str(remote.address), 0))
        with serve_greeting(listener), enter_network(local):
            harness = make_harness(tmp_path)
            result = await harness.run_steps(f"- run: {make_client_command(*listener.getsockname())}")
    assert result.status == "success", harness.log.text
    assert GREETING in harness.log.text
    assert "Network: private to the job, with outbound access through slirp4netns" in harness.log.lines


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_host_loopback_and_abstract_sockets_are_unreachable(tmp_path: Path) -> None:
    """slirp4netns would expose the host as 10.0.2.2 by default. Its name server is 10.0.2.3."""
    listener, abstract = socket.create_server(("127.0.0.1", 0)), socket.socket(socket.AF_UNIX)
    abstract.bind(name := f"\0coterie-test-{os.getpid()}")
    abstract.listen()
    port = listener.getsockname()[1]
    connect = f"import socket; socket.socket(socket.AF_UNIX).connect(chr(0) + '{name[1:]}')"
    commands = [make_client_command(host, port) for host in ("127.0.0.1", "10.0.2.2", "10.0.2.3")] + [
        f'{PYTHON} -c "{connect}"'
    ]
    script = "\n".join(f"    if {command}; then exit 1; fi" for command in commands)
    harness = make_harness(tmp_path)
    with serve_greeting(listener), abstract:
        result = await harness.run_steps(f"- run: |\n{script}")
    assert result.status == "success", harness.log.text
    assert GREETING not in harness.log.text
    assert harness.log.lines[-1] == "ConnectionRefusedError: [Errno 111] Connection refused"


BOUND_SCRIPT = """
import socket, sys
for address in ("127.0.0.1", "127.0.0.53", "::1"):
    for kind, port in zip((socket.SOCK_DGRAM, socket.SOCK_STREAM), sys.argv[1:]):
        client = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"tap0")
        client.settimeout(0.2)
        if client.connect_ex((address, int(port))) == 0:
            client.send(address.encode())
    with socket.create_server((address, 0), family=client.family) as own:  # the job's own loopback still works
        socket.create_connection(own.getsockname()[:2], 5)
"""


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_a_socket_that_is_bound_to_the_jobs_interface_cannot_reach_the_hosts_loopback(tmp_path: Path) -> None:
    """The kernel then sends loopback addresses to slirp4netns, which would forward them."""
    require_lab()
    with Lab() as lab, enter_network(lab.machine("here", lab.switch("outside", "198.51.100.0/24"))):
        udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        with udp, socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as tcp:
            udp.bind(("::", 0))
            harness = make_harness(tmp_path)
            command = f"{PYTHON} - {udp.getsockname()[1]} {tcp.getsockname()[1]} <<END{BOUND_SCRIPT}END"
            result = await harness.run_steps(f"- run: {json.dumps(command)}")
            assert result.status == "success", harness.log.text
            assert select.select([udp, tcp], [], [], 0)[0] == []


LOCALHOST_SCRIPT = """
import socket, sys
shared, free = map(int, sys.argv[1:])
def ask(address, port):
    try:
        return socket.create_connection((address, port), 5).makefile().read()
    except ConnectionError as error:
        return type(error).__name__
print("machine:", ask("127.0.0.1", shared), ask("::1", shared))
print("free:", ask("127.0.0.1", free))
own = socket.create_server(("127.0.0.1", shared))
socket.create_connection(("127.0.0.1", shared), 5).sendall(b"own")
print("job:", own.accept()[0].recv(99).decode())
print("other address:", ask("::1", shared))
"""


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
@pytest.mark.needs_tool("nft")
async def test_by_default_localhost_has_the_servers_of_the_job_and_then_those_of_the_machine(tmp_path: Path) -> None:
    """The machine's server starts after the job's network has been prepared."""
    harness = make_harness(tmp_path, network=True)
    async with harness.jobs.prepare():
        await harness.run_steps("- run: 'true'")
        with socket.socket() as free, serve_greeting(listener := socket.create_server(("127.0.0.1", 0))):
            free.bind(("127.0.0.1", 0))
            ports = f"{listener.getsockname()[1]} {free.getsockname()[1]}"
            result = await harness.run_with_files({"it.py": LOCALHOST_SCRIPT}, f"- run: {PYTHON} it.py {ports}")
    assert result.status == "success", harness.log.text
    machine, free_port, job, other_address = harness.log.lines[-4:]
    assert (machine, free_port, job) == (f"machine: {GREETING} {GREETING}", "free: ConnectionRefusedError", "job: own")
    assert other_address.startswith("other address: Connection")


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
@pytest.mark.needs_tool("nft")
async def test_a_server_that_the_machine_starts_during_a_job_becomes_reachable(tmp_path: Path) -> None:
    harness, listener = make_harness(tmp_path, network=True), socket.socket()
    listener.bind(("127.0.0.1", 0))
    client = make_client_command(*listener.getsockname())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run_steps, f"- run: |\n    until {client}; do :; done")
        await harness.log.wait_for("ConnectionRefusedError")
        listener.listen()
        with serve_greeting(listener):
            await harness.log.wait_for(GREETING)


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
@pytest.mark.parametrize("network", ["own", True, False])
async def test_two_jobs_listen_on_the_same_port(tmp_path: Path, network: bool | str) -> None:
    """The port is below 1024, which must work for any user."""
    serve = "import socket, time; listener = socket.create_server(('127.0.0.1', 80)); "
    serve += "print('listening', flush=True); time.sleep(60)"
    harnesses = [make_harness(tmp_path / name, network=network) for name in ("one", "other")]

    async def run(harness: RunnerHarness) -> None:
        await harness.run_steps(f'- run: {PYTHON} -c "{serve}"')

    async with trio.open_nursery() as nursery:
        for harness in harnesses:
            nursery.start_soon(run, harness)
        for harness in harnesses:
            await harness.log.wait_for("listening")
        nursery.cancel_scope.cancel()


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_opened_port_is_forwarded_to_the_host(tmp_path: Path) -> None:
    """Service containers are exposed in the same way."""
    make_workspace(workspace := Workspace(tmp_path / "job"))
    confinement = build_confinement(IsolationSettings(network="own"), tmp_path, os.environ["PATH"])
    confinement = Isolation(replace(confinement, level="bwrap")).build_job_confinement(
        workspace, ResourceLimits(), network=True
    )
    listener, output = socket.create_server(("127.0.0.1", 0)), list[str]()
    port = listener.getsockname()[1]
    command = JobCommand(("/bin/sh", "-c", make_client_command("127.0.0.1", port)), {}, workspace.source)
    with serve_greeting(listener):
        async with job_processes(Supervisors("test"), Grace(), confinement) as processes:
            assert not (await processes.run(command, output.append)).ok
            await processes.open_port(port)
            assert (await processes.run(command, output.append)).ok
            with pytest.raises(CannotStart, match="Address already in use"):
                await processes.open_port(port)
    assert GREETING in output[-1]


ENGINE = """#!/bin/sh
case $1 in
    info) echo '{"ServerVersion": "0"}' ;;
    create) printf '%064d\\n' 1 ;;
    inspect) echo '[{"Id": "web", "Config": {}, "State": {"Running": true},
                     "NetworkSettings": {"Ports": {"80/tcp": [{"HostPort": "PORT"}]}}}]' ;;
esac
"""


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_a_job_reaches_its_services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A script fakes the machine's Docker, and this process acts as the service."""
    listener = socket.create_server(("127.0.0.1", 0))
    (engine := tmp_path / "docker").write_text(ENGINE.replace("PORT", str(listener.getsockname()[1])))
    engine.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    harness = make_harness(tmp_path / "harness", containers="docker")
    steps = f"- run: {make_client_command('127.0.0.1', 4711)}".replace("4711", "${{ job.services.web.ports['80'] }}")
    with serve_greeting(listener):
        result = await harness.run(
            harness.make_task(make_single_job_workflow(steps, job="services: {web: {image: web, ports: [80]}}"))
        )
    assert result.status == "success", harness.log.text
    assert GREETING in harness.log.text


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_actions_can_reach_the_toolkit_service(tmp_path: Path) -> None:
    action = "name: client\nruns: {using: node20, main: index.mjs}\n"
    script = "console.log('answered', (await fetch(process.env.ACTIONS_RESULTS_URL)).status)"
    harness = make_harness(tmp_path)
    result = await harness.run_with_files({"client/action.yml": action, "client/index.mjs": script}, "- uses: ./client")
    assert result.status == "success", harness.log.text
    assert harness.log.lines[-1] == "answered 401"


MOUNTS = """
mount --make-rshared /
mount -t tmpfs outer $PWD
mkdir $PWD/below
mount -t tmpfs inner $PWD/below
$PYTHON - <<'END'
import shutil
from coterie.sandbox.network.private_network import PrivateNetwork
from coterie.sandbox.processes.system_calls import unshare
from coterie.sandbox.processes.system_calls import CLONE_NEWNET
network = PrivateNetwork(shutil.which("slirp4netns"), [], [])
unshare(CLONE_NEWNET)
network.connect()
network.activate()
network.wait_until_active()
END
mountpoint $PWD/below
"""


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting requires root")
def test_network_helper_preserves_host_mounts(tmp_path: Path) -> None:
    """As root, the sandbox of slirp4netns unmounts shared mounts. The test uses a copy of the mount namespace."""
    command = ["unshare", "--mount", "sh", "-e", "-c", f"cd {tmp_path}; {MOUNTS}"]
    subprocess.run(command, env={**os.environ, "PYTHON": sys.executable}, check=True)


UNPRIVILEGED_SCRIPT = """
import os, socket, sys
from coterie.sandbox.network.private_network import PrivateNetwork
from coterie.sandbox.processes.namespaces import enter_network, enter_sandbox
program, directory = sys.argv[1:]
enter_network(network := PrivateNetwork(program, [], [directory]))
network.activate()
own, layers = f"{directory}/own", f"{directory}/layers"
enter_sandbox(own, f"{own}/tmp", [], [directory], network=True, private_network=network, layers_dir=layers)
print(os.geteuid(), *(name for _, name in socket.if_nameindex()))
"""


def run_unprivileged(program: str, directory: Path) -> str:
    """Run a sandboxed process with `program` as its network helper and return its output.

    The process runs as the current user, mapped to UID 1000.
    """
    (directory / "own" / "tmp").mkdir(parents=True)
    command = [
        "unshare",
        "--map-user=1000",
        "--map-group=1000",
        sys.executable,
        "-c",
        UNPRIVILEGED_SCRIPT,
        program,
        str(directory),
    ]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
def test_private_network_works_for_an_unprivileged_user(tmp_path: Path) -> None:
    assert run_unprivileged(shutil.which("slirp4netns"), tmp_path).split() == ["1000", "lo", "tap0"]


@pytest.mark.needs_sandbox
def test_network_helper_cannot_read_hidden_files(tmp_path: Path) -> None:
    (hidden := tmp_path / "hidden").mkdir()
    (hidden / "key").write_text("the key")
    program = tmp_path / "program"
    program.write_text(f"#!/bin/sh\ncat {hidden}/key >&2\n")
    program.chmod(0o755)
    output = run_unprivileged(str(program), hidden)
    assert "Permission denied" in output
    assert "the key" not in output


@pytest.mark.needs_sandbox
@pytest.mark.parametrize("level", ["auto", "bwrap", "landlock", "host"])
async def test_missing_network_helper_never_falls_back_to_the_host_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, level: str
) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.SLIRP_PROGRAM", "no-such-program")
    with pytest.raises(IsolationFailed) as raised:
        async with make_harness(tmp_path, level).jobs.prepare():
            raise AssertionError("expected IsolationFailed")
    assert "apt install slirp4netns" in raised.value.hint


@pytest.mark.needs_sandbox
async def test_walled_declines_jobs_without_the_network_helper(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.SLIRP_PROGRAM", "no-such-program")
    async with make_harness(tmp_path, "walled").jobs.prepare() as isolation:
        assert not isolation.accepts_jobs
        assert "`job_network: own` requires slirp4netns, which is not installed" in isolation.problem
        assert isolation.remedy.removeprefix("sudo ").startswith("apt install slirp4netns; then restart the daemon")


def test_loopback_name_servers_are_replaced_by_the_gateway() -> None:
    text = "search example.org\nnameserver 127.0.0.53\nnameserver 192.0.2.53\n"
    assert build_resolv_conf(text) == "nameserver 10.0.2.3\nsearch example.org\nnameserver 192.0.2.53\n"


@needs_tun
@pytest.mark.needs_tool("slirp4netns")
async def test_the_address_of_dockers_bridge_is_the_jobs_unless_it_is_the_machines_gateway(tmp_path: Path) -> None:
    require_lab()
    bind = f"- run: {PYTHON} -c 'import socket; socket.socket().bind((\"172.17.0.1\", 0))'"
    with Lab() as lab, enter_network(lab.machine("here", lab.switch("docker", "172.17.0.0/24"))):
        assert (await make_harness(tmp_path / "first").run_steps(bind)).status == "success"
        subprocess.run(["ip", "route", "add", "198.51.100.0/24", "via", "172.17.0.1"], check=True)  # noqa: ASYNC221
        harness = make_harness(tmp_path / "second")
        await harness.run_steps(bind)
    assert "Cannot assign requested address" in harness.log.text


DEVICE_SCRIPT = """
import os, sys
from coterie.sandbox.processes.namespaces import enter_sandbox
enter_sandbox(sys.argv[1] + "/own", sys.argv[1] + "/own/tmp", [], [], network=False, layers_dir=sys.argv[1] + "/layers")
print(open("/dev/zero", "rb").read(1), bool(os.statvfs("/dev/zero").f_flag & os.ST_RDONLY), flush=True)
"""


@pytest.mark.needs_sandbox
def test_a_root_that_cannot_create_devices_gets_the_machines_read_only(tmp_path: Path) -> None:
    (tmp_path / "own/tmp").mkdir(parents=True)
    command = ["unshare", "--map-root-user", sys.executable, "-c", DEVICE_SCRIPT, tmp_path]
    assert subprocess.check_output(command, text=True).split() == [repr(b"\0"), "True"]
