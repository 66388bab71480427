"""Calls every documented signature of `coterie.p2p`, by position and by keyword, with and without a daemon."""

import pytest

from support.user_scripts import run_offline_daemon, run_scripts

HEAD = """
import asyncio, os, socket, time, warnings
from pathlib import Path
import coterie
from coterie.p2p import *

warnings.simplefilter("ignore", UserWarning)
HAS_DAEMON = os.path.exists(os.environ["COTERIE_SOCKET"])
WORKFLOW = "# P2P: p2p-only\\nname: CI\\non: push\\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\\n"

def call(function, /, **arguments):
    '''Pass the arguments by keyword or, in the order given, by position.'''
    return function(**arguments) if BY_KEYWORD else function(*arguments.values())

def run(awaitable):
    '''Use `asyncio.run` in one variant and `await` in the other.'''
    async def wait():
        return await awaitable
    return asyncio.run(awaitable if BY_KEYWORD else wait())

def raises(kind, function, *args):
    try:
        function(*args)
    except kind as error:
        return str(error)
    raise AssertionError(f"no {kind.__name__}")

def make_context(**variables):
    return call(ExecutionContext, workflow_id="w", execution_id="e", user_id="u", step_data={},
                global_variables=variables, execution_metadata={})
"""

SCRIPTS = {
    "coordinator": """
coordinator = call(P2PWorkflowCoordinator, peer_id="me", data_dir="state", enable_auto_sync=True)
id = call(coordinator.submit_workflow, workflow_file="train", name="Train", inputs={"n": 1}, priority=2.0)
assert coordinator.workflow_queue.size() == 1 and coordinator.data_dir == Path("state")
assert coordinator.assign_workflows() == [id] and coordinator.assign_workflows() == []
assert list(call(coordinator.get_workflow_status, id=id)) == (
    "workflow_id name workflow_file inputs priority tags status assigned_peer created_at started_at completed_at "
    "result error").split()
assert [each["workflow_id"] for each in call(coordinator.list_workflows, status="assigned", peer_id="me")] == [id]
assert [each.to_dict()["name"] for each in coordinator.get_my_workflows()] == ["Train"]
assert call(coordinator.update_workflow_status, id=id, status=WorkflowStatus.COMPLETED, result=1, error=None)
assert coordinator.update_workflow_status("unknown", WorkflowStatus.FAILED) is False
call(coordinator.add_peer, name="other")
assert coordinator.peer_list == ["me", "other"] and call(coordinator.remove_peer, name="other")
stats = coordinator.get_stats()
assert stats["my_workflows"] == 1 and coordinator.merkle_clock.verify_chain()
assert list(stats["status_counts"]) == "pending assigned in_progress completed failed cancelled".split()
Path("ci.yml").write_text(WORKFLOW)
metadata = call(coordinator.parse_workflow_file, path="ci.yml")
assert metadata == {"name": "CI", "tags": ["p2p-only"], "jobs": ["a"], "triggers": ["push"]}
assert call(coordinator.is_p2p_workflow, metadata=metadata)
""",
    "a coordinator is not given the runs of the coterie": """
submitter, other = P2PWorkflowCoordinator("submitter", "one"), P2PWorkflowCoordinator("other", "two")
id = submitter.submit_workflow(WORKFLOW)
deadline = time.monotonic() + 60
while HAS_DAEMON and submitter.get_workflow_status(id)["status"] != "completed":
    assert time.monotonic() < deadline
    time.sleep(0.05)
assert [each.workflow_id for each in submitter.get_my_workflows()] == ([] if HAS_DAEMON else [id])
assert other.get_my_workflows() == other.list_workflows(peer_id="other") == []
assert other.get_stats()["my_workflows"] == 0
""",
    "clock, ownership and queues": """
clock, other = call(MerkleClock, peer_id="a"), MerkleClock(node_id="b")
node = call(clock.append, data={"n": 1})
assert (node.peer_id, node.data, node.hash) == ("a", {"n": 1}, clock.head_hash) and clock.get_head() == node
assert node.timestamp > 0 and node.logical_clock == clock.logical_clock and node.parent_hash != node.hash
other.tick()
call(clock.merge, other=other)
call(other.update, other=clock)
assert clock.verify_chain() and other.get_hash() and call(other.compare, other=other) == 0
assert len(call(MerkleClock.from_dict, value=clock.to_dict()).nodes) == len(clock.nodes)
task_hash = call(create_task_hash, mapping={"id": 1})
assert call(hamming_distance, a=task_hash, b=task_hash) == 0
assert call(select_task_owner, head=clock.head_hash, task_hash=task_hash, peer_ids=["a"])[0] == "a"
heap, second = FibonacciHeap(), FibonacciHeap()
late = call(heap.insert, key=5, value="late")
second.insert(3, "soon")
call(heap.merge, other=second)
assert heap.find_min() == "soon"
call(heap.decrease_key, node=late, new_key=1)
assert heap.extract_min() == "late"
queue = WorkflowPriorityQueue()
call(queue.add_workflow, workflow_id="a", priority=5.0, workflow_data={"n": "a"})
queue.add_workflow("b", 3.0, {"n": "b"})
call(queue.update_priority, id="a", new_priority=1.0)
assert queue.size() == 2 and queue.peek_next() == queue.get_next_workflow() and "'a'" not in str(queue.peek_next())
""",
    "scheduler": """
scheduler = call(P2PWorkflowScheduler, peer_id="worker", bootstrap_peers=["other"])
task = call(P2PTask, task_id=f"t{BY_KEYWORD}", workflow_id="w", name="T", tags=[WorkflowTag.P2P_ONLY], priority=8,
            created_at=1.0)
assert call(scheduler.submit_task, task=task) is True and scheduler.submit_task(task) is False
assert scheduler.pending_tasks[task.task_id].assigned_peer is None
assert scheduler.get_next_task().assigned_peer == "worker"
assert call(scheduler.mark_task_complete, task_id=task.task_id) is True
assert call(scheduler.should_bypass_github, tags=task.tags) and call(scheduler.is_p2p_only, tags=task.tags)
assert call(scheduler.determine_task_owner, task=task) in ("worker", "other")
call(scheduler.update_peer_state, peer_id="other", clock=MerkleClock(node_id="other"))
assert call(scheduler.check_peer_failure, peer_id="other", timeout_seconds=300) is False
assert list(scheduler.get_status()) == (
    "peer_id merkle_clock pending_tasks assigned_tasks completed_tasks queue_size known_peers".split())
assert P2PWorkflowDiscoveryService(owner="acme", scheduler=scheduler).scheduler is scheduler
""",
    "tools": """
tools = call(P2PWorkflowTools, coordinator=P2PWorkflowCoordinator("agent", "state"))
assert len(MCP_TOOLS) == 17 and all(callable(getattr(tools, each["name"])) for each in MCP_TOOLS)
assert call(tools.p2p_check_workflow_tags, tags=["p2p-only"])["is_p2p_only"] is True
assert call(tools.parse_workflow_tags, workflow_file=WORKFLOW)["is_p2p"] is True
assert call(tools.get_p2p_workflow_status, workflow_id="unknown")["success"] is False
""",
    "tasks and workflows are current while they run": """
engine = call(WorkflowEngine, max_concurrent_tasks=10)
call(engine.register_function, name="first", func=lambda: [1, 2])
flow = call(engine.create_workflow, workflow_id="pair", name="Pair")
first = flow.add_task(call(Task, task_id="first", name="First", function="first"))
def second():
    return first.result, first.status, first.end_time >= first.start_time > 0, flow.status, flow.tasks["second"].result
flow.add_task(Task("second", "Second", second, dependencies=["first"], max_retries=0, timeout=60))
assert flow.status is WorkflowStatus.CREATED and flow.validate_dag()
assert call(flow.get_ready_tasks, completed=set()) == [first]
for _ in range(2):
    assert run(call(engine.execute_workflow, workflow_id="pair"))["status"] == "completed"
    assert flow.tasks["second"].result == ([1, 2], TaskStatus.COMPLETED, True, WorkflowStatus.RUNNING, None)
assert flow.status is WorkflowStatus.COMPLETED
assert run(call(engine.cancel_workflow, id="pair")) is False
assert call(engine.get_workflow_status, id="pair")["completed_tasks"] == 2
broken = call(Workflow, workflow_id="b", name="B", tasks={"t": Task("t", function=lambda: 1 / 0)},
              status=WorkflowStatus.CREATED)
engine.workflows["b"] = broken
assert run(engine.execute_workflow("b"))["failed_tasks"] == 1 and broken.status is WorkflowStatus.FAILED
described = Workflow("d", "D", "text", {"key": 1})
assert (described.description, described.metadata, described.tasks) == ("text", {"key": 1}, {})
""",
    "bootstrap": """
assert PublicIPDetector.DEFAULT_SERVICES[0].startswith("https://")
services, PublicIPDetector.DEFAULT_SERVICES = PublicIPDetector.DEFAULT_SERVICES, []  # never contact the real ones
assert BootstrapSystem.DEFAULT_IPFS_BOOTSTRAP[0].startswith("/dnsaddr/")
assert run(call(PublicIPDetector().get_public_ip, prefer_ipv6=False, force_refresh=False)) is None
assert run(NATHelper.detect_nat_type()) == "unknown"
mapping = call(NATHelper.request_port_mapping, internal_port=1, external_port=1, protocol="tcp", lifetime=3600)
assert not mapping and run(mapping) is False
assert get_peer_discovery_coordinator() is get_peer_discovery_coordinator()
assert run(get_peer_discovery_coordinator().discover_peers()) == []
system, expected = call(BootstrapSystem, max_concurrent_attempts=3), {}
with socket.create_server(("127.0.0.1", 0)) as silent:
    address = f"/ip4/127.0.0.1/tcp/{silent.getsockname()[1]}"
    call(system.add_custom_server, multiaddr=address, priority=3, timeout=0.1)
    result = run(call(system.bootstrap, max_nodes=5, timeout=30.0))
assert (result["success"], result["successful_nodes"], result["total_attempts"]) == (False, 0, 1)
assert [(each["multiaddr"], each["status"]) for each in system.get_bootstrap_history()] == [(address, "timeout")]
if HAS_DAEMON:
    status = coterie.Client().calls.status()
    address = next(each for each in status["addresses"] if "/tcp/" in each).partition("/p2p/")[0]
    impostor = BootstrapSystem.DEFAULT_IPFS_BOOTSTRAP[-1].rpartition("/")[2]
    for peer, is_found in ((status["peer"], True), (impostor, False)):
        system = BootstrapSystem()
        call(system.add_bootstrap_node, node=BootstrapNode(f"{address}/p2p/{peer}"))
        assert run(system.bootstrap())["success"] is is_found, system.get_bootstrap_history()
PublicIPDetector.DEFAULT_SERVICES = services
""",
    "plans and batches": """
class Add(BaseStepExecutor):
    async def execute(self, context):
        needed = [context.step_data[id] for id in context.get_step_dependencies(context.step_id)]
        return StepExecutionResult(success=True, output=self.config["n"] + sum(needed))

call(StepExecutorFactory.register, step_type="add", executor_class=Add)
nodes = [call(WorkflowNode, id="a", type="add", config={"n": 1}), WorkflowNode("b", "add", {"n": 2}),
         WorkflowNode("broken", "add"), WorkflowNode("c", "process", {"expression": "needs.b.result"}),
         WorkflowNode("blocked", "add", {"n": 0})]
edges = [call(WorkflowEdge, source="a", target="b"), WorkflowEdge("b", "c"), WorkflowEdge("broken", "blocked")]
executor, context = TopologicalExecutor(), make_context()
plan = run(call(executor.create_execution_plan, workflow_data=call(WorkflowData, nodes=nodes, edges=edges)))
assert type(plan) is ExecutionPlan and plan.execution_order == [["a", "broken"], ["b", "blocked"], ["c"]]
context.execution_plan = plan
assert call(context.is_step_ready, step_id="a") and not context.is_step_ready("b")
assert call(context.get_step_dependencies, step_id="b") == ["a"]
results = {}
for batch in plan.execution_order:
    results |= run(call(executor.execute_batch, step_batch=batch, context=context))
assert context.step_data == {"a": 1, "b": 3, "c": 3}, results
assert results["c"].output == 3 and not results["broken"].success and "did not run" in results["blocked"].error
assert [(type(each), each.step_id) for each in context.error_history] == [
    (ExecutionError, "broken"), (ExecutionError, "blocked")]
assert call(ExecutionPlan, execution_order=[], dependencies={}, has_cycles=False).cycle_nodes is None
assert executor.create_execution_plan(steps={"a": []}).execution_order == [["a"]]
""",
    "a custom step type runs in workflows": """
class Double(BaseStepExecutor):
    seen = []
    def validate_config(self):
        return "of" in self.config
    async def execute(self, context):
        if not context.error_history:
            raise TemporaryFailure("busy")
        return StepExecutionResult(True, 2 * context.step_data[self.config["of"]])
    async def post_execute(self, result):
        self.seen.append(result.output)

StepExecutorFactory.register("double", executor=Double)
engine = coterie.WorkflowEngine()
flow = engine.create_workflow("w")
flow.add_task(coterie.Task("n", lambda: 21))
retry = RetryConfig(base_delay=0, retryable_errors={TemporaryFailure})
flow.add_task(coterie.Task("twice", type="double", config={"of": "n"}, dependencies=["n"], retry=retry))
assert run(engine.execute_workflow("w")).results["twice"] == 42 and Double.seen == [42]
engine = WorkflowEngine()
engine.create_workflow("w").add_task(Task("twice", type="double"))
assert "invalid config" in run(engine.execute_workflow("w"))["error"]
""",
    "built-in executors use the context and reject an invalid config": """
def execute(step_type, **config):
    context = make_context(name="Ada", lock=socket.socket)
    context.step_data["fetch"] = {"rows": 3}
    return run(call(call(StepExecutorFactory.create, step_type=step_type, config=config).execute, context=context))

assert execute("input", fields=[{"name": "name"}]).output == {"name": "Ada"}
assert not execute("input", fields=[{"name": "age", "required": True}]).success
assert execute("process", expression="steps.fetch.result.rows").output == 3
assert execute("output", values={"by": "${{ vars.name }}"}).output == {"by": "Ada"}
assert execute("conditional", branches=[{"name": "few", "if": "steps.fetch.result.rows < 5"}]).output == "few"
invalid = execute("data_validation", data="${{ steps.fetch.result }}", schema={"type": "array"})
assert not invalid.success and not RetryManager().is_retryable_error(invalid.exception, RetryConfig())
with socket.socket() as closed:
    closed.bind(("127.0.0.1", 0))
    refused = execute("http", url=f"http://127.0.0.1:{closed.getsockname()[1]}/${{{{ vars.name }}}}")
assert ErrorClassifier().classify(refused.exception) == "connection", refused
for step_type in ("input", "process", "output", "conditional", "data_validation", "http", "ai", "unknown"):
    assert step_type in raises(ValueError, StepExecutorFactory.create, step_type, {})
""",
    "retries": """
assert RetryConfig() == call(RetryConfig, max_attempts=3, base_delay=1.0, max_delay=60.0, exponential_base=2.0,
                             jitter=True, retryable_errors=None)
manager, lookups = RetryManager(), RetryConfig(base_delay=0, retryable_errors={LookupError})
assert call(manager.is_retryable_error, error=KeyError(), config=lookups)
assert not manager.is_retryable_error(ConnectionError(), lookups)
assert call(manager.calculate_delay, attempt=2, config=RetryConfig(jitter=False)) == 2.0
assert ErrorClassifier.RETRYABLE_ERRORS == {ConnectionError, TimeoutError, HTTPServerError, TemporaryFailure}
permanent = {ValidationError, AuthenticationError, PermissionError, ConfigurationError}
assert ErrorClassifier.NON_RETRYABLE_ERRORS == permanent
for kind in ErrorClassifier.RETRYABLE_ERRORS | permanent:
    assert manager.is_retryable_error(kind("x"), RetryConfig()) is (kind not in permanent)

class Flaky(BaseStepExecutor):
    async def execute(self, context):
        if context.retry_count == 0:
            raise KeyError("x")
        return StepExecutionResult(context.retry_count == 2, "done", "not yet")

context, step, config = make_context(), call(Flaky, config={}), RetryConfig(base_delay=0)
assert run(call(manager.execute_with_retry, step_executor=step, context=context, retry_config=config)).success
assert [(each.attempt, each.message) for each in context.error_history] == [(1, "'x'"), (2, "not yet")]
assert not run(manager.execute_with_retry(executor=step, context=context, config=lookups)).success
assert run(call(step.pre_execute, context=context)) is run(call(step.post_execute, result=None)) is None
""",
    "metrics": """
metrics = WorkflowMetrics()
async def measure():
    async with call(metrics.measure_execution, step_id="s", workflow_id="w"):
        pass
run(measure())
assert run(call(metrics.record_step_duration, step_id="s", workflow_id="w", duration=1.0)) is None
run(call(metrics.record_retry_attempt, step_id="s", attempt=1, error="boom"))
run(call(metrics.record_retry_attempt, step_id="s", attempt=2, error=OSError("boom")))
run(call(metrics.record_parallel_efficiency, batch_size=4, actual_duration=2.0, sequential_estimate=6.0))
for line in ('workflow_step_seconds_count{step="s",workflow="w"} 2.0', 'workflow_parallel_efficiency{workflow=""} 3.0',
             'workflow_step_retries_total{step="s",workflow=""} 2.0'):
    assert line in str(metrics), str(metrics)
""",
}
CASES = {
    f"{name}, by {'keyword' if by_keyword else 'position'}": f"BY_KEYWORD = {by_keyword}{HEAD}{text}"
    for name, text in SCRIPTS.items()
    for by_keyword in (False, True)
}


def format_errors(errors: dict[str, str]) -> str:
    return "\n".join(f"{name}: {error}" for name, error in errors.items() if error)


@pytest.fixture(scope="module")
def errors_without_daemon(tmp_path_factory):
    directory = tmp_path_factory.mktemp("alone")
    return run_scripts(CASES, directory / "scripts", directory / "none")


@pytest.fixture(scope="module")
def errors_with_daemon(tmp_path_factory):
    directory = tmp_path_factory.mktemp("daemon")
    with run_offline_daemon(directory) as daemon:
        return run_scripts(CASES, directory / "scripts", daemon.socket)


@pytest.mark.slow
def test_signatures_without_a_daemon(errors_without_daemon) -> None:
    assert not any(errors_without_daemon.values()), format_errors(errors_without_daemon)


@pytest.mark.daemons
def test_signatures_with_a_daemon(errors_with_daemon) -> None:
    assert not any(errors_with_daemon.values()), format_errors(errors_with_daemon)
