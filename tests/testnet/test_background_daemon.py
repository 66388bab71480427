"""Sets up two machines with `up -d`, `join -d`, `config set` and `restart`, as a new team would."""

import json
import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.daemons

SETTINGS = """\
listen: [/ip4/127.0.0.1/tcp/0]
public_network: false
local_discovery: false
port_mapping: false
isolation: host
container_engine: none
"""


@pytest.fixture
def create_machine(tmp_path_factory):
    machines = []

    def create():
        home = tmp_path_factory.mktemp("m")
        (home / "coterie.yaml").write_text(f"{SETTINGS}data_dir: {home}/data\nsocket: {home}/s\n")
        environment = {"PATH": os.environ["PATH"], "HOME": str(home), "COTERIE_CONFIG": str(home / "coterie.yaml")}
        # Otherwise `down` would stop the system's service whenever this machine's daemon is not running.
        environment["COTERIE_SOCKET"] = str(home / "s")

        def run(*arguments, code=0):
            command = [sys.executable, "-m", "coterie", *arguments]
            result = subprocess.run(command, env=environment, cwd=home, capture_output=True, text=True, check=False)
            assert code in (None, result.returncode), result.stderr
            return result

        machines.append(run)
        return run

    yield create
    for run in machines:
        run("down", code=None)


def test_background_daemon_reloads_and_restarts(create_machine):
    run = create_machine()
    assert "created the coterie home" in run("up", "-d", "--label", "gpu").stderr
    assert "already running" in run("up", "-d").stderr

    assert "needs no restart" in run("config", "set", "notify", "http://127.0.0.1:9/hook").stderr
    assert len(json.loads(run("notify", "list", "--json").stdout)["targets"]) == 1

    assert "needs no restart" in run("config", "set", "slots", "7").stderr
    assert json.loads(run("status", "--json").stdout)["slots"] == 7

    assert "coterie restart" in run("config", "set", "policy.allow", "acme/app").stderr
    assert "coterie restart" in run("config", "set", "name", "garage").stderr
    assert "(name, policy.allow), run: coterie restart" in run("status").stderr
    status = json.loads(run("restart", "--json").stdout)
    assert (status["name"], status["slots"], "gpu" in status["labels"]) == ("garage", 7, True)
    assert run("status").stderr == ""


def test_failed_start_shows_the_error_of_the_daemon(create_machine):
    run = create_machine()
    run("config", "set", "socket_group", "no-such-group")
    *_, error, hint = run("up", "-d", code=2).stderr.splitlines()
    assert error == "error: `socket_group`: the group no-such-group does not exist"
    assert hint.startswith("hint: create it: sudo groupadd no-such-group; ")


@pytest.mark.nightly
def test_join_starts_the_daemon(create_machine):
    first, second = create_machine(), create_machine()
    first("up", "-d")
    second("join", "-d", first("invite").stdout)
    assert json.loads(second("status", "--json").stdout)["members"] == 2
