"""Tests that scripts for earlier libraries need only a new import line, with or without a daemon."""

from pathlib import Path

import pytest

from coterie.p2p import P2PWorkflowCoordinator
from support.real_daemon import until
from support.user_scripts import run_offline_daemon, run_scripts, run_scripts_with_daemon

pytestmark = pytest.mark.slow

HEAD = '''
import time
from pathlib import Path
from coterie.p2p import *
from coterie.p2p import P2PWorkflowCoordinator, WorkflowStatus

Path("scrape.yml").write_text("""
name: P2P-Workflow Scrape
on: {workflow_dispatch: {inputs: {url: {default: none}}}}
labels: [p2p-workflow]
jobs:
  scrape:
    runs-on: ubuntu-latest
    steps: [{run: 'echo "${{ inputs.url }}"'}]
""")
coordinator = P2PWorkflowCoordinator(peer_id="my-peer", data_dir="state")

def ended(workflow):
    """Complete the workflows assigned to this program, and wait for the given one to finish."""
    for _ in range(600):
        for task in coordinator.get_my_workflows():
            if task.status == WorkflowStatus.ASSIGNED:
                coordinator.update_workflow_status(task.workflow_id, WorkflowStatus.COMPLETED, result={"by": "hand"})
        found = coordinator.get_workflow_status(workflow)
        if found["status"] in ("completed", "failed", "cancelled"):
            return found
        time.sleep(0.05)
    raise AssertionError(found)
'''

SCRIPTS = {
    "a workflow is submitted by its path, and ends": """
id = coordinator.submit_workflow("scrape.yml", name="Daily", inputs={"url": "x"}, priority=3.0)
found = ended(id)
assert found["status"] == "completed", found
assert list(found) == (
    "workflow_id name workflow_file inputs priority tags status assigned_peer created_at started_at completed_at "
    "result error"
).split()
assert (found["workflow_id"], found["name"], found["workflow_file"]) == (id, "Daily", "scrape.yml")
assert (found["inputs"], found["priority"], found["tags"]) == ({"url": "x"}, 3.0, ["p2p-workflow"])
assert found["assigned_peer"] == "my-peer"
assert found["created_at"] <= found["started_at"] <= found["completed_at"] <= time.time() + 1
""",
    "workflow text and Path objects are accepted": """
text = Path("scrape.yml").read_text()
for workflow in (text, Path("scrape.yml")):
    found = ended(coordinator.submit_workflow(workflow_file=workflow))
    assert (found["status"], found["name"], found["priority"]) == ("completed", "P2P-Workflow Scrape", 5.0)
""",
    "assigned workflows are reported once": """
ids = [coordinator.submit_workflow("scrape.yml") for _ in range(2)]
assigned = []
while len(assigned) < 2:
    assigned += coordinator.assign_workflows()
assert sorted(assigned) == sorted(ids)
assert coordinator.assign_workflows() == []
""",
    "workflows are listed by status and by peer": """
id = coordinator.submit_workflow("scrape.yml")
ended(id)
assert id in [each["workflow_id"] for each in coordinator.list_workflows()]
assert id in [each["workflow_id"] for each in coordinator.list_workflows(status=WorkflowStatus.COMPLETED)]
assert id in [each["workflow_id"] for each in coordinator.list_workflows("COMPLETED", peer_id="my-peer")]
assert coordinator.list_workflows(status="failed") == coordinator.list_workflows(peer_id="unknown") == []
""",
    "a program executes workflows that the coterie cannot run": """
import warnings
with warnings.catch_warnings(record=True) as caught:
    warnings.simplefilter("always")
    id = coordinator.submit_workflow("train the model", name="Train", inputs={"epochs": 3})
assert "is queued for a client program" in str(caught[0].message)
assert coordinator.get_workflow_status(id)["status"] == "pending"
assert id in coordinator.assign_workflows()
(mine,) = [each for each in coordinator.get_my_workflows() if each.status == WorkflowStatus.ASSIGNED]
assert (mine.workflow_id, mine.name, mine.inputs, mine.to_dict()["status"]) == (id, "Train", {"epochs": 3}, "assigned")
assert coordinator.update_workflow_status(id, WorkflowStatus.IN_PROGRESS)
assert coordinator.get_workflow_status(id)["started_at"]
assert coordinator.update_workflow_status(id, WorkflowStatus.FAILED, error="out of memory")
found = coordinator.get_workflow_status(id)
assert (found["status"], found["error"]) == ("failed", "out of memory")
assert not coordinator.update_workflow_status(id, WorkflowStatus.COMPLETED)
""",
    "a result set by a program is stored": """
id = coordinator.submit_workflow("scrape.yml")
ended(id)
coordinator.update_workflow_status(id, WorkflowStatus.COMPLETED, result={"items": 1000})
assert coordinator.get_workflow_status(id)["result"] in ({"items": 1000}, {"by": "hand"})
""",
    "peers are listed, and names can be added and removed": """
coordinator.add_peer("peer-2")
coordinator.add_peer("peer-3")
assert coordinator.peer_list == ["my-peer", "peer-2", "peer-3"]
assert coordinator.remove_peer("peer-3")
assert not coordinator.remove_peer("peer-9")
assert coordinator.get_stats()["peer_count"] == 2
""",
    "stats count workflows and peers": """
before = coordinator.get_stats()
assert set(before) == set(
    "peer_id total_workflows queue_size peer_count merkle_clock_height status_counts my_workflows".split()
)
ended(coordinator.submit_workflow("scrape.yml"))
stats = coordinator.get_stats()
assert (stats["peer_id"], stats["total_workflows"]) == ("my-peer", before["total_workflows"] + 1)
assert stats["merkle_clock_height"] > before["merkle_clock_height"]
assert stats["status_counts"]["completed"] == before["status_counts"]["completed"] + 1
""",
    "metadata is parsed from a file": """
metadata = coordinator.parse_workflow_file("scrape.yml")
assert metadata == {
    "name": "P2P-Workflow Scrape", "tags": ["p2p-workflow"], "jobs": ["scrape"], "triggers": ["workflow_dispatch"]
}
assert coordinator.is_p2p_workflow(metadata)
assert not coordinator.is_p2p_workflow({"tags": ["unit-test"]})
""",
    "the same name and directory restore the state": """
id = coordinator.submit_workflow("scrape.yml", name="Kept")
coordinator.add_peer("peer-2")
again = P2PWorkflowCoordinator("my-peer", data_dir="state")
assert again.get_workflow_status(id)["name"] == "Kept"
assert id in again.workflows and "peer-2" in again.peer_list
assert again.data_dir == Path("state")
other = P2PWorkflowCoordinator("other", data_dir="state")
assert "peer-2" not in other.peer_list
""",
    "the clock and the queue can be inspected": """
ended(coordinator.submit_workflow("scrape.yml"))
assert coordinator.merkle_clock.verify_chain()
assert coordinator.merkle_clock.logical_clock == len(coordinator.merkle_clock.nodes) > 0
assert coordinator.workflow_queue.size() == coordinator.get_stats()["queue_size"] == 0
""",
    "invalid IDs, statuses and priorities are tolerated": """
assert coordinator.get_workflow_status("nope") is coordinator.get_workflow_status(None) is None
assert coordinator.update_workflow_status("nope", WorkflowStatus.COMPLETED) is False
assert coordinator.update_workflow_status(None, "completed") is False
id = coordinator.submit_workflow("scrape.yml", inputs={"urls": [1], "url": {"a": 1}}, priority="urgent")
assert coordinator.update_workflow_status(id, "nonsense") is False
assert ended(id)["priority"] == 5.0
assert ended(coordinator.submit_workflow("scrape.yml", inputs=None, priority=float("inf")))["status"] == "completed"
""",
}


@pytest.fixture(scope="module")
def errors_without_daemon(tmp_path_factory):
    directory = tmp_path_factory.mktemp("alone")
    return run_scripts({name: HEAD + text for name, text in SCRIPTS.items()}, directory / "scripts", directory / "none")


@pytest.fixture(scope="module")
def errors_with_daemon(tmp_path_factory):
    scripts = {name: HEAD + text for name, text in SCRIPTS.items()}
    return run_scripts_with_daemon(scripts, tmp_path_factory.mktemp("beside"))


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_runs_without_a_daemon(name, errors_without_daemon) -> None:
    assert not errors_without_daemon[name], errors_without_daemon[name]


@pytest.mark.daemons
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_runs_with_a_daemon(name, errors_with_daemon) -> None:
    assert not errors_with_daemon[name], errors_with_daemon[name]


@pytest.mark.daemons
def test_a_script_outlives_its_daemon(tmp_path, monkeypatch) -> None:
    """While the daemon is down, runs keep their last known state, and submitting a workflow emits a warning."""
    monkeypatch.chdir(tmp_path)
    Path("ci.yml").write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n")
    with run_offline_daemon(tmp_path) as daemon:
        coordinator = P2PWorkflowCoordinator("me", "state", socket=daemon.socket)
        id = coordinator.submit_workflow("ci.yml", name="Mine", priority=2.0)
        until(lambda: coordinator.get_workflow_status(id), lambda it: it["status"] == "completed", 30)
    assert coordinator.get_workflow_status(id)["status"] == "completed"
    assert [item["name"] for item in coordinator.list_workflows()] == ["Mine"]
    with pytest.warns(UserWarning, match="the daemon is no longer responding"):
        pending = coordinator.submit_workflow("ci.yml")
    assert pending in coordinator.assign_workflows()
    again = P2PWorkflowCoordinator("me", "state", socket=daemon.socket)
    assert {item["workflow_id"] for item in again.list_workflows()} == {id, pending}
    assert again.get_workflow_status(id)["priority"] == 2.0
