"""Tests that a job can hand worker tasks to the coterie, and can do nothing else with its credential."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from coterie.p2p import P2PTask, P2PWorkflowScheduler
from support.cli_runner import run_command
from support.real_daemon import DaemonProcess
from support.user_scripts import run_offline_daemon

pytestmark = pytest.mark.daemons

REQUEST = """
import http.client, os, socket
def request(method, path, token=os.environ["COTERIE_JOB_TOKEN"], body="{}"):
    connection = http.client.HTTPConnection("job")
    connection.sock = socket.socket(socket.AF_UNIX)
    directory, name = os.path.split(os.environ["COTERIE_JOB_SOCKET"])
    os.chdir(directory)
    connection.sock.connect(name)
    connection.request(method, path, body, {"Authorization": f"Bearer {token}", "Content-Type": "application/json"})
    response = connection.getresponse()
    return response.status, response.read().decode()
"""
CHECKS = """
import json
assert [task["name"] for task in json.loads(request("GET", "/v1/tasks")[1])["tasks"]] == ["Later"]
assert request("GET", "/v1/tasks/p2p-task:later")[0] == 200
assert request("GET", "/v1/tasks", token="wrong")[0] == 403
assert request("GET", "/v1/tasks/p2p-task:private")[0] == request("GET", "/v1/tasks/PRIVATE_ID")[0] == 404
status, text = request("POST", "/v1/tasks", body=json.dumps({"name": "x", "key": "p2p-task:private"}))
assert status == 400 and "Private" not in text
assert request("POST", "/v1/tasks", body=json.dumps({"name": "x", "input": os.environ["SECRET"]}))[0] == 403
for route in ("GET /v1/status", "GET /v1/secrets", "POST /v1/workflows", "POST /v1/tasks/next", "POST /v1/stop",
              "POST /v1/tasks/p2p-task:later/cancel"):
    assert request(*route.split())[0] == 403, route
print("token", os.environ["COTERIE_JOB_TOKEN"])
"""
SUBMIT = {"run": "coterie p2p-workflow submit --task-id later --name Later --tags p2p-only"}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonProcess]:
    with run_offline_daemon(tmp_path_factory.mktemp("jobs")) as running:
        yield running


def run_steps(daemon: DaemonProcess, *steps: object, event: str = "push", **request: object) -> tuple[dict, str]:
    """Run a job to its end, and return the run and the job's log."""
    text = yaml.safe_dump({"on": event, "jobs": {"job": {"runs-on": "ubuntu-latest", "steps": list(steps)}}})
    id = daemon.client.submit({"file": "ci.yml", "text": text, "event": event, **request})["run"]
    return daemon.wait_until_finished(id, 120), daemon.run_command("logs", id, "job").stdout


def test_job_submits_tasks_and_reads_only_those_of_its_run(daemon: DaemonProcess) -> None:
    scheduler = P2PWorkflowScheduler("worker", socket=daemon.socket)
    scheduler.submit_task(P2PTask("private", name="Private", priority=1))
    script = REQUEST + CHECKS.replace("PRIVATE_ID", daemon.client.task("p2p-task:private")["task"])
    check = {"run": script, "shell": "python3 {0}", "env": {"SECRET": "${{ secrets.KEY }}"}}
    run, log = run_steps(daemon, SUBMIT, check, secrets={"KEY": "correct-horse-battery"})
    assert run["status"] == "success", log
    assert "token ***" in log
    task = daemon.client.task("p2p-task:later")
    assert (task["parent_run"], task["submitter"]) == (run["run"], run["submitter"])
    assert scheduler.get_next_task().name == "Later"


def test_job_from_a_fork_fails_instead_of_losing_the_task(daemon: DaemonProcess) -> None:
    sides = {"head": {"repo": {"full_name": "someone/app"}}, "base": {"repo": {"full_name": "acme/app"}}}
    no_token = {"run": 'test -z "$COTERIE_JOB_TOKEN" -a ! -e "$COTERIE_JOB_SOCKET"'}
    run, log = run_steps(daemon, no_token, SUBMIT, event="pull_request", payload={"pull_request": sides})
    assert run["status"] == "failure"
    assert "jobs from forks" in log


def test_command_in_a_job_without_a_credential_fails(tmp_path: Path, monkeypatch, capsys) -> None:
    for name in ("COTERIE_SOCKET", "P2P_DATA_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("COTERIE_JOB_SOCKET", str(tmp_path / "none"))
    assert run_command(capsys, "p2p-workflow", "submit", "--task-id", "t").code == 69
    (tmp_path / "ci.yml").write_text("on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n")
    assert run_command(capsys, "p2p", "workflow", "submit", str(tmp_path / "ci.yml")).code == 69
    with pytest.warns(UserWarning, match="kept only in this job"):
        assert P2PWorkflowScheduler("program").submit_task(P2PTask("t"))
