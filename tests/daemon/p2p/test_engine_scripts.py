"""Tests that scripts for the engine, step and bootstrap APIs of earlier libraries need only a new import line."""

import pytest

from support.user_scripts import run_scripts

pytestmark = pytest.mark.slow

HEAD = """
import asyncio
from coterie.p2p import *
"""

SCRIPTS = {
    "tasks run in the order of their dependencies, with their own arguments": """
async def main():
    engine = get_workflow_engine()
    assert engine is get_workflow_engine()
    ran = []
    async def fetch(last, first):
        ran.append("fetch")
        return [first, last]
    engine.register_function("fetch_data", fetch)
    engine.register_function("process", lambda: ran.append("process"))
    workflow = engine.create_workflow(workflow_id="etl workflow", name="ETL Pipeline")
    workflow.add_task(Task(task_id="process", name="P", function="process", dependencies=["fetch"], max_retries=3))
    fetching = workflow.add_task(Task("fetch", "Fetch Data", "fetch_data", [2], {"first": 1}, [], timeout=60.0))
    assert workflow.validate_dag()
    assert [task.task_id for task in workflow.get_ready_tasks(set())] == ["fetch"]
    assert [task.task_id for task in workflow.get_ready_tasks({"fetch"})] == ["process"]
    result = await engine.execute_workflow("etl workflow")
    assert result.pop("execution_time") >= 0
    assert result == {
        "workflow_id": "etl workflow", "status": "completed", "completed_tasks": 2, "failed_tasks": 0, "total_tasks": 2
    }
    assert ran == ["fetch", "process"]
    assert (fetching.status, fetching.result, fetching.retry_count) == (TaskStatus.COMPLETED, [1, 2], 0)
    assert engine.get_workflow_status("etl workflow")["tasks"] == {"process": "completed", "fetch": "completed"}

asyncio.run(main())
asyncio.run(main())
""",
    "a failed task is retried and reports its retry count": """
async def main():
    engine = WorkflowEngine(max_concurrent_tasks=2)
    tries = []
    def flaky():
        tries.append(1)
        if len(tries) == 1:
            raise OSError("busy")
        return "done"
    workflow = engine.create_workflow("w")
    task = workflow.add_task(Task("a task", function=flaky, max_retries=1))
    broken = workflow.add_task(Task("broken", function=lambda: 1 / 0, dependencies=["a task"]))
    after = workflow.add_task(Task("after", function=flaky, dependencies=["broken"]))
    result = await engine.execute_workflow("w")
    assert (result["status"], result["completed_tasks"], result["failed_tasks"]) == ("failed", 1, 1)
    assert (task.status, task.result, task.retry_count) == ("completed", "done", 1)
    assert (broken.status, after.status) == ("failed", "skipped")
    assert "division by zero" in broken.error and "broken: " in result["error"]

asyncio.run(main())
""",
    "a workflow can be cancelled": """
async def main():
    engine = WorkflowEngine()
    started = asyncio.Event()
    async def long():
        started.set()
        await asyncio.sleep(600)
    engine.create_workflow("w").add_task(Task("long", function=long))
    running = asyncio.create_task(engine.execute_workflow("w"))
    await started.wait()
    assert engine.get_workflow_status("w")["tasks"] == {"long": "running"}
    assert await engine.cancel_workflow("w") is True
    assert (await running)["status"] == "cancelled"
    assert await engine.cancel_workflow("w") is False

asyncio.run(main())
""",
    "invalid workflows return a failure instead of raising": """
async def main():
    engine = WorkflowEngine()
    assert engine.get_workflow_status("none") is None
    assert await engine.cancel_workflow("none") is False
    assert (await engine.execute_workflow("none"))["status"] == "failed"
    cycle = engine.create_workflow("cycle")
    cycle.add_task(Task("a", function="none", dependencies=["b"]))
    cycle.add_task(Task("b", function="none", dependencies=["a"]))
    try:
        cycle.validate_dag()
    except ValueError as error:
        assert "dependency cycle" in str(error)
    else:
        raise AssertionError
    assert (await engine.execute_workflow("cycle"))["status"] == "failed"
    unknown = engine.create_workflow("unknown")
    unknown.add_task(Task("a", function="unregistered function"))
    assert "unregistered function" in (await engine.execute_workflow("unknown"))["error"]

asyncio.run(main())
""",
    "concurrent workflows share the task slots": """
async def main():
    engine, running, peaks = WorkflowEngine(max_concurrent_tasks=2), [], []
    async def work():
        running.append(1)
        peaks.append(len(running))
        for _ in range(50):
            await asyncio.sleep(0)
        running.pop()
    for id in "abc":
        workflow = engine.create_workflow(id)
        for number in range(3):
            workflow.add_task(Task(f"t{number}", function=work))
    results = await asyncio.gather(*map(engine.execute_workflow, "abc"))
    assert [result["completed_tasks"] for result in results] == [3, 3, 3] and max(peaks) == 2

asyncio.run(main())
""",
    "repeated runs keep no earlier results": """
import gc, weakref
class Rows: ...
engine, references = WorkflowEngine(), []
task = engine.create_workflow("w").add_task(Task("rows", function=Rows))
for _ in range(3):
    asyncio.run(engine.execute_workflow("w"))
    references.append(weakref.ref(task.result))
gc.collect()
assert [reference() for reference in references] == [None, None, task.result]
""",
    "the execution order is planned and cycles are reported": """
plan = TopologicalExecutor().create_execution_plan({"a": [], "b": ["a"], "c": ["a"], "d": ["b", "c"]})
assert plan == ExecutionPlan([["a"], ["b", "c"], ["d"]], {"a": [], "b": ["a"], "c": ["a"], "d": ["b", "c"]}, False, [])
steps = [{"id": id, "depends_on": needs} for id, needs in (("a", ["b"]), ("b", ["a"]), ("c", []), ("d", ["a"]))]
plan = TopologicalExecutor().create_execution_plan(steps)
assert (plan.execution_order, plan.has_cycles, plan.cycle_nodes) == ([["c"]], True, ["a", "b"])
assert TopologicalExecutor().create_execution_plan([Task("x")]).execution_order == [["x"]]
try:
    TopologicalExecutor().create_execution_plan({"a": ["z"]})
except ValueError as error:
    assert "'z'" in str(error)
else:
    raise AssertionError
""",
    "custom steps are created by type and retried": """
class Flaky(BaseStepExecutor):
    calls = []

    def validate_config(self):
        return "url" in self.config

    async def pre_execute(self, context):
        self.calls.append("pre")

    async def execute(self, context):
        self.calls.append(context["n"])
        if len(self.calls) < 4:
            raise ConnectionError("reset")
        return self.config["url"]

    async def post_execute(self, context, result):
        self.calls.append(result)

StepExecutorFactory.register("flaky", Flaky)
step = StepExecutorFactory.create("flaky", {"url": "x"})
config = RetryConfig(max_attempts=3, base_delay=0.01)
assert asyncio.run(RetryManager().execute_with_retry(step, {"n": 1}, config)) == "x"
assert Flaky.calls == ["pre", 1, "pre", 1, "x"]
for type_, given, kind in (("flaky", {}, ValueError), ("nonsense", {}, Exception)):
    try:
        StepExecutorFactory.create(type_, given)
    except kind as error:
        assert type_ in str(error)
    else:
        raise AssertionError(type_)
shell = StepExecutorFactory.create("shell", {"run": "echo 5"})
assert "5" in str(asyncio.run(shell.execute({})))
""",
    "delays grow, and errors have classes": """
manager, config = RetryManager(), RetryConfig(max_attempts=5, base_delay=1.0, max_delay=3.0, jitter=False)
assert [manager.calculate_delay(attempt, config) for attempt in (0, 1, 2, 3)] == [1.0, 1.0, 2.0, 3.0]
assert manager.is_retryable_error(ConnectionError("x"), config)
assert not manager.is_retryable_error(ImportError("x"), config)
assert ErrorClassifier().classify(TimeoutError()) == "timeout"
""",
    "the status repeats the duration and the error of the latest execution": """
engine = WorkflowEngine()
workflow = engine.create_workflow("timed")
workflow.add_task(Task("look", function=lambda: engine.get_workflow_status("timed")["execution_time"]))
workflow.add_task(Task("fail", function=lambda: 1 / 0, dependencies=["look"]))
assert engine.get_workflow_status("timed")["execution_time"] == 0.0
result = asyncio.run(engine.execute_workflow("timed"))
assert 0.0 < workflow.tasks["look"].result < result["execution_time"] and "division" in result["error"]
assert result.items() <= engine.get_workflow_status("timed").items()
del workflow.tasks["fail"]
asyncio.run(engine.execute_workflow("timed"))
assert "error" not in engine.get_workflow_status("timed")
""",
    "steps are measured": """
metrics = WorkflowMetrics()
with metrics.measure_execution("fetch", "etl"):
    pass
metrics.record_step_duration("fetch", "etl", 2.0)
metrics.record_step_duration("fetch", 3.0, workflow_id="etl")
metrics.record_retry_attempt("fetch", "etl", 2)
metrics.record_parallel_efficiency("etl", 0.5)
exposition = str(metrics)
assert 'workflow_step_seconds_count{step="fetch",workflow="etl"} 3.0' in exposition, exposition
assert 'workflow_step_retries_total{step="fetch",workflow="etl"} 1.0' in exposition
assert 'workflow_parallel_efficiency{workflow="etl"} 0.5' in exposition
""",
    "configured nodes are tried and the attempts are recorded": """
PublicIPDetector.DEFAULT_SERVICES = []  # tests must not contact the real services

async def main():
    server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    bootstrap = BootstrapSystem(max_concurrent_attempts=3)
    assert get_bootstrap_system() is get_bootstrap_system()
    bootstrap.add_custom_server(multiaddr=f"/ip4/127.0.0.1/tcp/{port}/p2p/QmX", priority=1)
    bootstrap.add_bootstrap_node(BootstrapNode("nonsense", BootstrapMethod.RELAY, priority=9))
    result = await bootstrap.bootstrap(max_nodes=5, timeout=30.0)
    assert (result["success"], result["successful_nodes"], result["total_attempts"]) == (False, 0, 2)
    assert (result["public_ip"], result["nat_type"]) == (None, "unknown")
    history = bootstrap.get_bootstrap_history()
    assert {each["multiaddr"][-3:]: each["status"] for each in history} == {"QmX": "failed", "nse": "failed"}
    assert all(each["duration"] >= 0 for each in history)
    server.close()
    assert await PublicIPDetector().get_public_ip(prefer_ipv6=False, force_refresh=True) is None
    assert await NATHelper.detect_nat_type() == NATHelper.detect_nat_type() == "unknown"
    assert not NATHelper.request_port_mapping(4001, 4001, protocol="tcp", lifetime=3600)

asyncio.run(main())
""",
}


@pytest.fixture(scope="module")
def errors(tmp_path_factory):
    directory = tmp_path_factory.mktemp("engine")
    return run_scripts({name: HEAD + text for name, text in SCRIPTS.items()}, directory / "scripts", directory / "none")


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_runs(name, errors) -> None:
    assert not errors[name], errors[name]
