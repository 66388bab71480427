"""Tests that workers and agents written for earlier libraries need only a new import line."""

import pytest

from support.user_scripts import run_scripts, run_scripts_with_daemon

pytestmark = pytest.mark.slow

HEAD = """
import json, time
from coterie.p2p import *
scheduler = P2PWorkflowScheduler(peer_id="worker-1", bootstrap_peers=["worker-2"])

def task(id, priority=5, tags=(WorkflowTag.P2P_ELIGIBLE,)):
    return P2PTask(
        task_id=id, workflow_id="w", name=f"Task {id}", tags=list(tags), priority=priority, created_at=time.time()
    )
"""

SCRIPTS = {
    "a worker takes the most urgent task and completes it": """
for id, priority in (("low", 2), ("high", 9), ("middle", 5)):
    assert scheduler.submit_task(task(id, priority)) is True
assert scheduler.submit_task(task("high")) is False
assert list(scheduler.pending_tasks) == ["low", "high", "middle"]
assert scheduler.task_queue.size() == 3
done = []
while (found := scheduler.get_next_task()) is not None:
    assert found.task_id in scheduler.assigned_tasks
    assert scheduler.mark_task_complete(found.task_id) is True
    done.append((found.task_id, found.priority, found.tags))
assert done == [(id, priority, ["p2p-eligible"]) for id, priority in (("high", 9), ("middle", 5), ("low", 2))]
assert done[0][2][0] is WorkflowTag.P2P_ELIGIBLE
assert scheduler.mark_task_complete("high") is False
assert scheduler.mark_task_complete("none") is False
assert list(scheduler.completed_tasks) == ["low", "high", "middle"] and not scheduler.assigned_tasks
""",
    "every form of a clock is accepted as a peer's state": """
other = P2PWorkflowScheduler("worker-3")
other.merkle_clock.append("entry")
status = json.loads(json.dumps(other.get_status()))
for clock, missing in ((status["merkle_clock"], 1), (status, 1), (other.merkle_clock.to_dict(), 0), (status, 0)):
    assert p2p_update_peer_state("worker-3", clock) == dict(success=True, peer_id="worker-3", missing_entries=missing)
assert p2p_update_peer_state("self", p2p_scheduler_status()["merkle_clock"])["success"]
for wrong in ({"colour": "red"}, {"merkle_clock": None}, "text", [1]):
    assert "not a clock" in p2p_update_peer_state("worker-3", wrong)["error"]
scheduler.update_peer_state("worker-3", status["merkle_clock"])
assert not scheduler.check_peer_failure("worker-3")
assert not MerkleClock.from_dict(status["merkle_clock"]).verify_chain()
""",
    "the state directory may be text": """
for directory in ("kept", "~/kept"):
    P2PWorkflowScheduler("keeper", data_dir=directory).merkle_clock.append(directory)
    assert P2PWorkflowScheduler("keeper", data_dir=directory).merkle_clock.get_head().data == directory
import os
assert os.listdir() == ["kept"]
""",
    "tags say where a workflow runs": """
for tags, bypass, only in (
    ([WorkflowTag.P2P_ONLY], True, True),
    (["p2p-workflow", "web-scraping"], True, True),
    (["offline-workflow"], True, True),
    ([WorkflowTag.P2P_ELIGIBLE], True, False),
    ([WorkflowTag.GITHUB_API], False, False),
    ([WorkflowTag.UNIT_TEST], False, False),
    ([WorkflowTag.CODE_GENERATION, "unheard-of"], False, False),
    ([], False, False),
    (None, False, False),
):
    assert (scheduler.should_bypass_github(tags), scheduler.is_p2p_only(tags)) == (bypass, only), tags
""",
    "peers share tasks through their clocks, and failed peers are detected": """
other = P2PWorkflowScheduler("worker-2")
other.submit_task(task("theirs"))
scheduler.update_peer_state("worker-2", other.merkle_clock)
assert scheduler.known_peers["worker-2"]["clock"] is other.merkle_clock
assert scheduler.get_next_task().task_id == "theirs"
other.submit_task(task("busy", priority=9))
assert other.get_next_task().task_id == "busy"
scheduler.update_peer_state("worker-2", other.merkle_clock)
assert "busy" in scheduler.assigned_tasks and scheduler.mark_task_complete("busy") is False
owners = {scheduler.determine_task_owner(task(str(number))) for number in range(40)}
assert owners == {"worker-1", "worker-2"}
assert not scheduler.check_peer_failure("worker-2", timeout_seconds=300)
assert scheduler.check_peer_failure("worker-2", timeout_seconds=-1)
assert scheduler.check_peer_failure("unknown")
""",
    "the status counts tasks": """
scheduler.submit_task(task("a"))
scheduler.submit_task(task("b"))
scheduler.get_next_task()
status = scheduler.get_status()
assert status["merkle_clock"]["node_id"] == status["peer_id"] == "worker-1"
counts = [status[name] for name in "pending_tasks assigned_tasks completed_tasks queue_size known_peers".split()]
assert counts == [1, 1, 0, 1, 1]
assert json.dumps(status)
""",
    "malformed tasks are tolerated": """
assert scheduler.submit_task(None) is False
assert scheduler.submit_task(P2PTask(7, None, None, None, "urgent", None)) is True
found = scheduler.get_next_task()
assert (found.task_id, found.tags, found.priority) == (7, [], "urgent")
assert scheduler.mark_task_complete(7) is True
assert sorted([task("a", 2), task("b", 9)])[0].task_id == "b"
assert task("a", 1).task_hash == task("a", 2).task_hash
""",
    "agents submit and follow workflows": """
tools = P2PWorkflowTools(P2PWorkflowCoordinator("agent", data_dir="state", enable_auto_sync=False))
answer = tools.submit_p2p_workflow(workflow_file="on: push\\nlabels: [p2p-only]\\njobs: {}\\n", name="Mine", priority=2)
assert answer["success"], answer
id = answer["workflow_id"]
assigned = tools.assign_p2p_workflows()
assert (assigned["count"], assigned["workflows"], assigned["workflow_ids"]) == (1, [id], [id])
assert tools.get_my_p2p_workflows()["workflows"][0]["status"] == "assigned"
assert tools.update_p2p_workflow_status(id, "completed", result={"ok": 1})["success"]
assert tools.get_p2p_workflow_status(id)["result"] == {"ok": 1}
assert tools.list_p2p_workflows(status="completed")["count"] == 1
assert tools.parse_workflow_tags("on: push\\nlabels: [p2p-only]\\n")["is_p2p"] is True
assert "coterie join" in tools.add_p2p_peer("peer-2")["message"] and tools.remove_p2p_peer("peer-2")["success"]
assert tools.get_p2p_stats()["total_workflows"] == 1
for refused in (
    tools.get_p2p_workflow_status("none"),
    tools.update_p2p_workflow_status(id, "failed"),
    tools.remove_p2p_peer("none"),
    tools.submit_p2p_workflow(),
    tools.parse_workflow_tags("none.yml"),
):
    assert refused["success"] is False and refused["error"], refused
""",
    "agents work on tasks": """
assert p2p_submit_task("t", "w", "Task", ["p2p-only"], 9) == {"success": True, "task_id": "t"}
assert p2p_submit_task("t", "w", "Task")["success"] is False
assert p2p_get_next_task()["task"]["name"] == "Task"
assert p2p_get_next_task() == {"success": True, "task": None}
assert p2p_mark_task_complete("t")["success"] and not p2p_mark_task_complete("t")["success"]
assert p2p_check_workflow_tags(["p2p-eligible"]) == {
    "success": True, "tags": ["p2p-eligible"], "should_bypass_github": True, "is_p2p_only": False
}
clock = json.loads(json.dumps(p2p_get_merkle_clock()))
assert clock["success"] and clock["node_id"] == "mcp-peer"
assert p2p_update_peer_state("peer", clock)["success"]
assert p2p_update_peer_state("peer", {"node_id": "peer"})["success"] is False
assert p2p_scheduler_status()["completed_tasks"] == 1
""",
    "every tool is described": """
described = {tool["name"]: tool for tool in MCP_TOOLS}
assert len(described) == 17
assert described["submit_p2p_workflow"]["inputSchema"]["required"] == ["workflow_file"]
assert all(hasattr(P2PWorkflowTools, name) or name in globals() for name in described)
assert all(tool["description"] and tool["inputSchema"]["type"] == "object" for tool in MCP_TOOLS)
""",
}

SHARED = {
    "two workers share the tasks, each done by one": """
other = P2PWorkflowScheduler("worker-2")
ids = [f"shared/{number} é" for number in range(5)] + ["very " * 100]
assert all(scheduler.submit_task(task(id)) for id in ids)
assert other.submit_task(task(ids[0])) is False
done = []
while len(done) < len(ids):
    for worker, colleague in ((scheduler, other), (other, scheduler)):
        found = worker.get_next_task()
        if found is not None:
            assert colleague.mark_task_complete(found.task_id) is False
            assert worker.mark_task_complete(found.task_id) is True
            done.append(found.task_id)
assert sorted(done) == ids
assert set(ids) <= set(other.completed_tasks)
""",
    "a task goes to another worker when its own dies": """
import os, subprocess, sys
assert scheduler.submit_task(task("orphan"))
program = "from coterie.p2p import *; print(P2PWorkflowScheduler('dies').get_next_task().task_id)"
done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
assert done.stdout == "orphan\\n"
until = time.monotonic() + 30
while (found := scheduler.get_next_task()) is None:
    assert time.monotonic() < until
assert found.task_id == "orphan" and scheduler.mark_task_complete("orphan")
""",
    "programs share the workflows that the coterie can't run": """
import warnings
warnings.simplefilter("ignore")
one, other = (P2PWorkflowCoordinator(name, data_dir="state") for name in ("one", "other"))
ids = [one.submit_workflow("train the model", name="Train") for _ in range(2)]
assert one.assign_workflows() == ids[:1] and other.assign_workflows() == ids[1:]
for coordinator, id in ((one, ids[0]), (other, ids[1])):
    mine = [each.workflow_id for each in coordinator.get_my_workflows() if each.status == WorkflowStatus.ASSIGNED]
    assert mine == [id], (mine, ids)
    assert coordinator.update_workflow_status(id, WorkflowStatus.IN_PROGRESS)
assert other.update_workflow_status(ids[0], WorkflowStatus.COMPLETED) is False
assert one.update_workflow_status(ids[0], WorkflowStatus.COMPLETED, result={"loss": 0.1})
assert other.get_workflow_status(ids[0])["result"] == {"loss": 0.1}
assert other.update_workflow_status(ids[1], WorkflowStatus.CANCELLED, error="why " * 200)
assert one.get_workflow_status(ids[1])["status"] == "cancelled"
""",
}


@pytest.fixture(scope="module")
def errors_without_daemon(tmp_path_factory):
    directory = tmp_path_factory.mktemp("alone")
    return run_scripts({name: HEAD + text for name, text in SCRIPTS.items()}, directory / "scripts", directory / "none")


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_runs_without_a_daemon(name, errors_without_daemon) -> None:
    assert not errors_without_daemon[name], errors_without_daemon[name]


@pytest.fixture(scope="module")
def errors_with_daemon(tmp_path_factory):
    scripts = {name: HEAD + text for name, text in SHARED.items()}
    return run_scripts_with_daemon(scripts, tmp_path_factory.mktemp("beside"))


@pytest.mark.daemons
@pytest.mark.parametrize("name", SHARED)
def test_scripts_share_tasks_through_a_daemon(name, errors_with_daemon) -> None:
    assert not errors_with_daemon[name], errors_with_daemon[name]
