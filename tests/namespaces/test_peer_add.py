"""`peer add`, `peer upgrade` and a client without a daemon, against real SSH servers in network namespaces."""

import json
import os
import signal
import subprocess
import sys
from itertools import count
from pathlib import Path

import psutil
import pytest
from hatchling.builders.wheel import WheelBuilder

from bench.installations import RELEASE_COMMITS
from namespaces.ssh_hosts import COMMAND_S_MAX, HOST_PYTHON, ROOT, Office, open_office
from support.real_daemon import until

pytestmark = [pytest.mark.slow, pytest.mark.daemons, pytest.mark.needs_tool("sshd"), pytest.mark.timeout(2400)]

ON_HOST = ".local/bin/coterie"
MCP_SESSION = """
import anyio, os
from mcp import Client, StdioServerParameters

async def main():
    server = StdioServerParameters(command="coterie", args=["mcp", "--socket", "ssh://box1"], env=dict(os.environ))
    async with Client(server) as client:
        print((await client.call_tool("get_status", {})).content[0].text)

anyio.run(main)
"""


@pytest.fixture(scope="module")
def mac():
    """A client whose coterie is the host box1."""
    with open_office() as office:
        office.is_mac = True
        office.box = office.add_host("box1")
        office.output = office.run("coterie peer add box1 --label fast")
        yield office


def run_remotely(office: Office, script: str, code: int = 0) -> str:
    return office.run(f"set -e; cd $(mktemp -d -p ~); export COTERIE_SOCKET=ssh://box1; {script}", code)


def test_the_first_host_founds_the_coterie(mac) -> None:
    assert "founded the coterie, and has run a job" in mac.output
    assert "export COTERIE_SOCKET=ssh://box1" in mac.output
    assert "does not start at boot" in mac.output
    assert "box1 is up" in mac.run(next(line for line in mac.output.splitlines() if line.endswith("coterie status")))
    assert "was a member" in mac.run("coterie peer add box1")
    assert "fast" in mac.list_members("--socket ssh://box1")["box1"]["labels"]


def test_commands_use_one_connection_and_return_files_changes_and_state(mac) -> None:
    log = mac.box.home.with_name("log")
    logins = log.read_text().count("Accepted publickey")
    script = "echo 1 >a.in; echo 2 >b.in; coterie exec --each-file '*.in' --output out -- cp {} out/{.}"
    assert run_remotely(mac, f"{script}; cat out/a out/b").endswith("1\n2\n")
    assert log.read_text().count("Accepted publickey") == logins + 1
    assert run_remotely(mac, "echo old >f; coterie exec --apply -- sh -c 'echo new >f'; cat f").endswith("new\n")
    script = "coterie exec --name n --state s -- sh -c 'echo kept >s/f'; coterie state download n got; cat got/f"
    assert run_remotely(mac, script).endswith("kept\n")
    assert run_remotely(mac, "seq 2 | coterie exec --each - --done d -- echo {} >>o; cat o").endswith("1\n2\n")
    reads = ("status", "list", "status last", "logs last", "explain last", "peer list", "state list", "secret list")
    run_remotely(mac, "; ".join(f"coterie {command}" for command in (*reads, "output last", "help --all")))


def test_python_and_mcp_reach_the_daemon(mac) -> None:
    program = "from coterie import Client; print(list(Client('ssh://box1').map(abs, [-1, -2])))"
    assert mac.run(f'{sys.executable} -c "{program}"') == "[1, 2]\n"
    (mac.home / "session.py").write_text(MCP_SESSION)
    assert "box1" in mac.run(f"{sys.executable} ~/session.py")


def test_the_dashboard_is_forwarded(mac) -> None:
    with mac.start("exec coterie dashboard --no-browser --socket ssh://box1") as process:
        try:
            url = process.stdout.readline().strip()
            assert "<title>" in mac.run(f"curl -sf --noproxy '*' '{url}'")
        finally:
            process.terminate()


def test_commands_for_the_local_daemon_refuse(mac) -> None:
    for command in ("down", "stop", "up -d", "doctor", "config set slots 2", "peer renew", "backup x", "leave --yes"):
        assert "but the daemon is on box1" in run_remotely(mac, f"coterie {command}", 2)
    hint = mac.run("coterie config get slots --socket ssh://box1", 2).partition("run it there: ")[2]
    assert mac.run(hint).split()[-1].endswith("1")
    assert "but the daemon is on box1" in run_remotely(mac, "echo v | coterie secret set K --repository .", 2)
    assert "needs Linux" in mac.run("coterie run ci.yml", 2)


@pytest.mark.parametrize("is_ctrl_c", [False, True])
def test_a_lost_connection_is_named_and_ctrl_c_still_cancels(mac, is_ctrl_c: bool) -> None:
    script = "exec coterie exec --socket ssh://box1 -- sh -c 'echo started >&2; exec sleep 1000'"
    with mac.start(script) as process:
        next(line for line in process.stdout if line == "started\n")
        if is_ctrl_c:
            os.killpg(process.pid, signal.SIGINT)
        else:
            [ssh] = psutil.Process(process.pid).children()
            (mac.top / "ssh_config").rename(mac.top / "away")
            ssh.kill()
            notice = next(line for line in process.stdout if "for the daemon to return" in line)
            os.killpg(process.pid, signal.SIGINT)
        output = process.stdout.read()
    if is_ctrl_c:
        assert "cancelled" in output
    else:
        (mac.top / "away").rename(mac.top / "ssh_config")
        assert "SSH" in notice
        assert "the run continues; for its output: coterie output" in output
        run_remotely(mac, "coterie cancel last")


def test_unsuitable_hosts_are_left_unchanged_and_stop_no_other(mac) -> None:
    hosts = {"bare": mac.add_host("bare", has_python=False), "offline": mac.add_host("offline")}
    hosts["walled"] = mac.add_host("walled")
    hosts["walled"].machine.run("ip", "route", "add", "prohibit", str(mac.box.machine.address))
    (hosts["offline"].home / ".bashrc").write_text("unset PIP_FIND_LINKS\n")
    hosts["foreign"] = mac.add_host("foreign")
    mac.is_mac = False
    mac.run(f"coterie init --data-dir {hosts['foreign'].home}/.local/state/coterie")
    mac.is_mac = True
    subprocess.run(["chown", "-R", "--reference", mac.box.home, hosts["foreign"].home], check=True)
    before = {name: host.list_files() for name, host in hosts.items()}
    output = run_remotely(mac, f"coterie peer add --json {' '.join(hosts)} nowhere box1", 1)
    reports = {report["host"]: report for report in json.loads(output)["hosts"]}
    assert reports["box1"]["is_ok"]
    assert "no Python 3.11 to 3.14" in reports["bare"]["error"]
    assert "cannot install the dependencies" in reports["offline"]["error"]
    assert "cannot connect to any machine" in reports["walled"]["error"]
    assert "another coterie" in reports["foreign"]["error"]
    assert "cannot connect with SSH" in reports["nowhere"]["error"]
    assert {name: host.list_files() for name, host in hosts.items()} == before


def test_a_drain_that_is_kept_survives_an_upgrade(mac) -> None:
    run_remotely(mac, f"coterie peer drain --keep; ssh box1 rm {ON_HOST}")  # as if it had another release
    try:
        assert "upgraded" in run_remotely(mac, "coterie peer upgrade box1")
        assert "drained until" in run_remotely(mac, "coterie peer add box1")
    finally:
        run_remotely(mac, "coterie peer drain --end")


def test_a_new_host_joins_the_coterie_of_a_later_one_and_its_check_is_not_the_last_output(mac) -> None:
    mac.add_host("fresh")
    run_remotely(mac, "touch file; coterie exec echo mine")
    assert "fresh    joined" in mac.run("coterie peer add nowhere fresh box1", 1)
    assert run_remotely(mac, "coterie output").endswith("mine\n")


@pytest.fixture
def office():
    with open_office() as office:
        yield office


@pytest.mark.nightly
def test_three_hosts_join_although_the_command_is_interrupted_at_each_step(office) -> None:
    inside = office.lab.switch("inside", "10.2.0.0/24")
    gate = office.add_host("gate")
    router = office.lab.router("router", outside=office.network, inside=inside, nat="none")
    gate.machine.run("ip", "route", "add", "10.2.0.0/24", "via", str(router.address))
    router.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-o", "wan", "-j", "MASQUERADE")
    office.add_host("far", switch=inside, jump="gate")
    office.add_host("near")
    office.run("coterie up -d")
    wrapper = office.top / "bin/ssh"
    original = wrapper.read_text()
    for lines in count(1):  # each request is one line, after those of the script that starts Python
        wrapper.write_text(
            original.replace("exec ", f"exec < <(sed -u {lines}q); exec ").replace("/bin/sh", "/bin/bash")
        )
        output = office.run("coterie peer add near --server --label big", None)
        if "has run a job" in output:
            break
        assert "SSH" in output
    assert lines > 10
    wrapper.write_text(original)
    with office.start("exec coterie peer add gate far near") as process:
        until(lambda: list(gate.home.glob(".local/lib/coterie/*/bin")), bool, COMMAND_S_MAX)
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait() == 130
    assert office.run("coterie peer add gate far near").count("has run a job") == 3
    members = office.list_members()
    assert len(members) == 4
    assert "server" in members["near"]["roles"]
    assert "big" in members["near"]["labels"]

    office.run(f"ssh gate {ON_HOST} down; coterie peer remove gate far --yes")
    assert office.run("coterie peer add gate far --temporary").count("joined") == 2
    assert office.list_members()["far"]["roles"] == ["work"]


def install_release(office: Office, directory: Path) -> Path:
    source = office.top / "source"
    source.mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASE_COMMITS["0.7.0"]])
    subprocess.run(["tar", "-xC", source], input=archive, check=True)
    [wheel] = WheelBuilder(str(source)).build(directory=str(source), versions=["standard"])
    subprocess.run([HOST_PYTHON, "-m", "venv", "--without-pip", directory], check=True)
    pip = [sys.executable, "-m", "pip", "--python", directory, "install", "-qq", "--no-deps"]
    subprocess.run([*pip, "--find-links", office.top / "packages", "-r", source / "requirements.lock"], check=True)
    subprocess.run([*pip, wheel], check=True)
    return directory / "bin/coterie"


@pytest.mark.nightly
def test_three_hosts_are_upgraded_from_the_last_release_while_a_list_runs(office) -> None:
    old = install_release(office, office.top / "old")
    hosts = {name: office.add_host(name) for name in ("a", "b", "c")}
    office.run(f"ssh a {old} up -d --name a --label kept")
    for name in "bc":
        office.run(f"coterie invite --socket ssh://a 2>/dev/null | ssh {name} {old} join -d --name {name} -")

    (hosts["b"].home / ".bashrc").write_text("unset PIP_FIND_LINKS\n")
    assert "c  not upgraded" in office.run("coterie peer upgrade a b c", 1)
    assert [member["version"] for member in office.list_members("--socket ssh://b").values()].count("0.7") == 2
    assert "b and c" in office.run(f"ssh a {ON_HOST} doctor", None)
    (hosts["b"].home / ".bashrc").write_text("")

    script = "seq 240 | coterie exec --socket ssh://a --each - -- sh -c 'sleep 1; echo $0' {}"
    with office.start(script, stderr=subprocess.PIPE) as listing:
        assert listing.stdout.readline() == "1\n"
        assert office.run("coterie peer upgrade a b c").count("upgraded from 0.7.0") == 2
        assert listing.poll() is None
        output, errors = listing.stdout.read(), listing.stderr.read()
    assert output.split() == list(map(str, range(2, 241))), errors
    members = office.list_members("--socket ssh://a")
    assert {member["version"] for member in members.values()} == {"0.8"}
    assert "kept" in members["a"]["labels"]
