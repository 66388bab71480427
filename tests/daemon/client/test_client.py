"""Tests for the requests that `coterie.Client` sends, and for the handles that it returns."""

import importlib
import json
import subprocess
import sys
import tarfile
import threading
from collections.abc import Generator
from io import BytesIO
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from coterie import Client, Execution, Result, Task, Workflow, WorkflowFailed, task, workflow
from coterie.client.calls.connection import DaemonNotRunning, RequestRejected, StreamEnded
from coterie.client.request import find_import_root, needs_source, prepare
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie_protocols.errors import UserError
from support.fake_execution_api import (
    EX,
    EX_2,
    FORM,
    PEER,
    RUN,
    FakeExecutionApi,
    make_execution_document,
    make_job_document,
    make_step_document,
    serve_fake_execution_api,
)
from support.fake_execution_api import make_run_document as coterie_run

MODULE = """
def fetch(day):
    return [day]

def total(numbers):
    return len(numbers)
"""
FILE = """
coterie: 1
id: nightly
steps:
  fetch: {type: process, function: "jobs:fetch", args: [1]}
"""


@pytest.fixture
def api() -> FakeExecutionApi:
    return FakeExecutionApi()


@pytest.fixture
def client(api: FakeExecutionApi, tmp_path: Path) -> Generator[Client]:
    with serve_fake_execution_api(api, tmp_path) as path:
        yield Client(path)


@pytest.fixture
def jobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[ModuleType]:
    """Import a module of task functions from a separate source tree."""
    directory = tmp_path / "tree"
    directory.mkdir()
    (directory / "jobs_of_a_test.py").write_text(MODULE)
    monkeypatch.setattr(sys, "path", [str(directory), *sys.path])
    yield importlib.import_module("jobs_of_a_test")
    del sys.modules["jobs_of_a_test"]


def build_workflow(jobs: ModuleType) -> Workflow:
    etl = Workflow("etl")
    etl.add_task(Task("fetch", jobs.fetch, args=[1], compensate=jobs.total))
    etl.add_task(Task("total", jobs.total, dependencies=["fetch"]))
    return etl


def get_submission(api: FakeExecutionApi) -> Any:
    """Return the body of the only submission."""
    [(target, body)] = api.commands
    assert target == "/v1/executions"
    return body


def list_tar_names(tar: bytes) -> list[str]:
    with tarfile.open(fileobj=BytesIO(tar)) as file:
        return sorted(file.getnames())


# --- submitting ---


def test_a_workflow_is_sent_with_import_paths_and_its_tree(
    client: Client, api: FakeExecutionApi, jobs: ModuleType
) -> None:
    run = client.submit(build_workflow(jobs), {"day": 1}, key="nightly", priority=2.0)
    assert isinstance(run, Execution)
    assert (run.id, run.workflow, run.status, run.done) == (EX, "etl", "completed", True)
    body = get_submission(api)
    assert (body["inputs"], body["key"], body["priority"], body["source"]) == ({"day": 1}, "nightly", 2.0, "tree-1")
    steps = body["document"]["steps"]
    assert steps[0]["config"] == {"function": "jobs_of_a_test:fetch", "args": [1]}
    assert steps[0]["compensate"]["config"]["function"] == "jobs_of_a_test:total"
    assert steps[1]["config"] == {"function": "jobs_of_a_test:total"}
    assert "jobs_of_a_test.py" in list_tar_names(api.uploads[0])


def test_decorated_workflow_includes_its_mapped_functions(
    client: Client, api: FakeExecutionApi, jobs: ModuleType
) -> None:
    fetch, total = task(jobs.fetch), task(name="sum-up")(jobs.total)

    @workflow
    def etl(days: list[int]) -> Any:
        return total(fetch.map(days))

    client.submit(etl.build([1, 2]), source=False)
    body = get_submission(api)
    assert "source" not in body
    mapped = body["document"]["steps"][0]
    assert mapped["config"]["step"]["config"]["function"] == "jobs_of_a_test:fetch"
    assert api.uploads == []
    with pytest.raises(UserError, match="with its arguments") as error:
        client.submit(etl)
    assert "etl.build(...)" in error.value.hint


def test_a_workflow_is_registered_for_this_machine_and_this_interpreter(
    client: Client, api: FakeExecutionApi, jobs: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COTERIE_SOCKET", str(client.calls.path))

    @workflow
    def nightly(day: str = "monday") -> Any:
        return task(jobs.fetch)(day)

    assert nightly.register("every-night", cron="0 3 * * *", missed="skip")["name"] == "every-night"
    client.register("on-gpus", nightly.build("friday"), cron=["0 4 * * *"], runs_on="gpu", source=False)
    local, remote = [body for target, body in api.commands if target == "/v1/registrations"]
    assert (local["name"], local["missed"], local["overlap"]) == ("every-night", "skip", "allow")
    assert (local["submit"]["source"], "source" in remote["submit"]) == ("tree-1", False)
    files = [json.loads(body["submit"]["text"]) for body in (local, remote)]
    assert [file["jobs"]["workflow"]["runs-on"][1] for file in files] == [PEER, "gpu"]
    scripts = [file["jobs"]["workflow"]["steps"][-1]["run"] for file in files]
    assert [f'"python":"{sys.executable}"' in script for script in scripts] == [True, False]
    assert ["monday" in scripts[0], "friday" in scripts[1]] == [True, True]


def test_registration_error_does_not_mention_the_generated_file(
    client: Client, jobs: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(request: dict[str, Any]) -> None:
        lines = request["submit"]["text"].splitlines()
        (line,) = (number for number, text in enumerate(lines, 1) if "secret.X" in text)
        raise RequestRejected({"detail": f"etl.yml:{line}:17: Unrecognized named-value: 'secret'", "exit_code": 65})

    monkeypatch.setattr(client.calls, "register", refuse)
    with pytest.raises(RequestRejected) as caught:
        client.register("nightly", build_workflow(jobs), cron="0 3 * * *", env={"PASSWORD": "${{ secret.X }}"})
    assert caught.value.message == """register: "PASSWORD": "${{ secret.X }}": Unrecognized named-value: 'secret'"""
    assert caught.value.exit_code == 65


def test_registering_requires_the_workflow_arguments() -> None:
    @workflow
    def etl(day: str) -> None:
        pass

    with pytest.raises(UserError, match="missing a required argument: 'day'") as caught:
        etl.register("nightly", cron="0 3 * * *")
    assert "etl.build(...), cron=" in caught.value.hint


def test_a_spec_without_files_needs_no_tree(client: Client, api: FakeExecutionApi) -> None:
    client.submit(WorkflowSpec("pause", steps=(StepSpec("nap", "wait", config={"seconds": 1}),)))
    assert "source" not in get_submission(api)


def test_a_file_is_sent_with_the_tree_around_it(client: Client, api: FakeExecutionApi, tmp_path: Path) -> None:
    file = tmp_path / "flow" / "nightly.yaml"
    file.parent.mkdir()
    file.write_text(FILE)
    (file.parent / "jobs.py").write_text(MODULE)
    client.submit(str(file))
    assert get_submission(api)["document"]["id"] == "nightly"
    assert list_tar_names(api.uploads[0]) == ["jobs.py", "nightly.yaml"]


def test_source_option_selects_the_tree(
    client: Client, api: FakeExecutionApi, jobs: ModuleType, tmp_path: Path
) -> None:
    other = tmp_path / "other"
    other.mkdir()
    (other / "data.txt").write_text("x")
    client.submit(build_workflow(jobs), source=other)
    assert list_tar_names(api.uploads[0]) == ["data.txt"]


def test_warns_about_files_omitted_from_the_tree(client: Client, jobs: ModuleType, tmp_path: Path) -> None:
    (tmp_path / "tree" / "away").symlink_to("/etc/hostname")
    with pytest.warns(UserWarning, match="excluded from the source tree: away"):
        client.submit(build_workflow(jobs))


def test_import_root_of_a_src_layout_is_the_work_tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = tmp_path / "src" / "shop_of_a_test"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("def here(): ...\n")
    (package / "flows.py").write_text("def fetch(): ...\n")
    monkeypatch.setattr(sys, "path", [str(tmp_path / "src"), *sys.path])
    flows = importlib.import_module("shop_of_a_test.flows")
    assert find_import_root([flows.fetch]) == tmp_path / "src"
    subprocess.run(["git", "init", "-q", str(tmp_path)], check=True)
    assert find_import_root([flows.fetch, sys.modules["shop_of_a_test"].here]) == tmp_path
    for name in ("shop_of_a_test", "shop_of_a_test.flows"):
        del sys.modules[name]


def test_file_in_a_subdirectory_finds_its_modules(tmp_path: Path) -> None:
    directory = tmp_path / "flows"
    directory.mkdir()
    (directory / "nightly.yaml").write_text(FILE)
    subprocess.run(["git", "init", "-q", str(tmp_path)], check=True)
    assert prepare(directory / "nightly.yaml").root == tmp_path
    (directory / "jobs.py").write_text(MODULE)
    assert prepare(directory / "nightly.yaml").root == directory
    (tmp_path / "src" / "jobs").mkdir(parents=True)
    assert prepare(directory / "nightly.yaml").root == tmp_path
    assert prepare(directory / "nightly.yaml", directory).root == directory


def make_nested_function() -> Any:
    def inner() -> None: ...

    return inner


@pytest.mark.parametrize(
    ("function", "words"),
    [
        (lambda: 1, "it is a lambda"),
        (make_nested_function(), "it is a nested function"),
        ("fetch", "unknown function 'fetch'"),
    ],
)
def test_rejects_functions_that_cannot_be_imported(client: Client, function: Any, words: str) -> None:
    etl = Workflow("etl")
    etl.add_task(Task("fetch", function))
    with pytest.raises(UserError, match=words) as error:
        client.submit(etl, source=False)
    assert error.value.hint


def test_rejects_functions_from_two_source_trees(client: Client, jobs: ModuleType) -> None:
    etl = build_workflow(jobs)
    etl.add_task(Task("mine", get_submission))
    with pytest.raises(UserError, match="only one source tree can be uploaded"):
        client.submit(etl)


def test_rejects_features_that_distributed_runs_lack(client: Client, jobs: ModuleType) -> None:
    with pytest.raises(UserError, match="has a compensation"):
        client.submit(build_workflow(jobs), placement="job")
    with pytest.raises(UserError, match="`key` is only supported with local placement"):
        client.submit(build_workflow(jobs), key="once", placement="job")


def test_rejects_an_object_that_is_not_a_workflow(client: Client, tmp_path: Path) -> None:
    with pytest.raises(UserError, match="cannot submit an object of type int"):
        client.submit(7)
    with pytest.raises(UserError, match="cannot read"):
        client.submit(tmp_path / "none.yaml")
    (tmp_path / "ci.yml").write_text("on: push\njobs: {}\n")
    with pytest.raises(UserError):
        client.submit(tmp_path / "ci.yml")


def test_missing_daemon_is_reported_before_packing_the_tree(tmp_path: Path, jobs: ModuleType) -> None:
    with pytest.raises(DaemonNotRunning):
        Client(tmp_path / "none.sock").submit(build_workflow(jobs))


@pytest.mark.parametrize(
    ("type_", "config", "needed"),
    [
        ("process", {"function": "a:b"}, True),
        ("process", {"expression": "1"}, False),
        ("shell", {"run": "make"}, True),
        ("http", {"url": "http://x"}, False),
        ("data_validation", {"model": "a:B"}, True),
        ("data_validation", {"schema": {}}, False),
        ("their_own", {}, True),
        ("map", {"step": {"type": "shell", "config": {"run": "x"}}}, True),
        ("map", {"step": {"type": "http", "config": {}}}, False),
        ("workflow", {"document": {"id": "w", "steps": [{"id": "s", "type": "shell"}]}}, True),
        ("workflow", {"id": "w"}, False),
    ],
)
def test_which_steps_need_the_source_tree(type_: str, config: dict[str, Any], needed: bool) -> None:
    assert needs_source({"steps": [{"id": "s", "type": type_, "config": config}]}) is needed


def test_results_and_plain_values_are_encoded_distinctly(jobs: ModuleType) -> None:
    etl = Workflow("etl")
    etl.add_task(Task("a", jobs.fetch, args=[{"function": "x"}]))
    etl.add_task(Task("b", jobs.total, dependencies=["a"], kwargs={"numbers": Result("a")}))
    steps = prepare(etl).document["steps"]
    assert steps[0]["config"]["args"] == [{"function": "x"}]
    assert steps[1]["config"]["kwargs"] == {"numbers": {"$result": "a"}}


# --- handles ---


def test_handle_caches_its_state_until_refreshed(client: Client, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running", counts={"running": 1}, asks=[{"step": "a", "form": FORM}])
    run = client.execution("@last")
    assert (run.status, run.done, run.counts, run.reason) == ("running", False, {"running": 1}, "")
    assert [ask["step"] for ask in run.asks] == ["a"]
    assert repr(run) == f"<Execution {EX} of etl: running>"
    api.executions[EX] = make_execution_document("completed", outputs={"total": 3})
    assert run.status == "running"
    assert run.refresh().status == "completed"
    assert run.outputs == {"total": 3}
    assert [item.id for item in client.executions()] == [EX]


def test_wait_returns_the_result(client: Client, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running")
    run = client.execution(EX)
    api.events = [
        ("execution", make_execution_document("running")),
        ("execution", make_execution_document(outputs={"total": 3})),
    ]
    result = run.wait()
    assert (result.ok, result.outputs, result.execution_time) == (True, {"total": 3}, 3.25)
    assert dict(result.results) == {"fetch": [1, 2], "process": {"sum": 3}}
    assert len(result.results) == 2
    with pytest.raises(KeyError):
        result.results["nope"]
    request_count = len(api.requests)
    assert run.wait(0).ok
    assert len(api.requests) == request_count


def test_result_is_the_return_value_of_the_workflow_function(
    client: Client, api: FakeExecutionApi, jobs: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch, process = task(jobs.fetch), task(name="process")(jobs.total)

    @workflow
    def etl(day: int) -> Any:
        return {"day": day, "sum": process(fetch(day))}

    monkeypatch.setattr("coterie.client.client.find_client", lambda _: client.calls)
    run = etl.submit(7)
    assert run.result() == {"day": 7, "sum": {"sum": 3}}
    with pytest.raises(UserError, match="the return value is only available for"):
        client.execution(EX).result()


def test_wait_raises_for_a_failed_execution(client: Client, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("failed", counts={"completed": 1, "failed": 1})
    api.steps[1] = make_step_document("process", 1, "failed", reason="no such table")
    failed = {"kind": "failed", "detail": 'File "etl.py", line 3, in process'}
    api.explanations = [{"step": "process", "state": "failed", "why": "", "history": [failed]}]
    with pytest.raises(WorkflowFailed, match="process: no such table") as error:
        client.execution(EX).wait()
    assert "line 3, in process" in error.value.__notes__[0]
    assert error.value.result.errors == {"process": "no such table"}


def test_wait_times_out(client: Client, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running")
    api.stream_released.clear()
    with pytest.raises(TimeoutError, match=r"is running after 0\.05 s"):
        client.execution(EX).wait(0.05)
    with pytest.raises(TimeoutError):
        client.execution(EX).wait(0)


def test_wait_raises_if_the_daemon_disconnects(client: Client, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running")
    with pytest.raises(StreamEnded):
        client.execution(EX).wait(5)


def test_steps_results_and_logs(client: Client, api: FakeExecutionApi) -> None:
    api.page_size = 1
    api.logs["fetch"] = b"one\ntwo"
    run = client.execution(EX)
    assert [item["id"] for item in run.steps()] == ["fetch", "process"]
    assert run.result("process") == {"sum": 3}
    with pytest.raises(RequestRejected):
        run.result("nope")
    assert list(run.logs("fetch", follow=True)) == ["one", "two"]
    api.explanations = [{"step": "fetch", "state": "failed", "why": "x", "attempt": 1, "history": []}]
    assert run.explain("fetch")[0]["why"] == "x"
    assert run.explain("process") == []
    api.metrics = {"steps": 2}
    assert run.metrics() == {"steps": 2}
    assert [event for event, _ in run.events()] == ["execution"]


def test_every_command_is_sent(client: Client, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running")
    run = client.execution(EX)
    assert run.pause().status == "paused"
    assert run.status == "paused"
    assert run.resume() is run
    run.retry().retry("fetch").skip("fetch", "by hand").signal("go", {"by": "ada"}).answer("ask", {"ok": True})
    again = run.rerun(step="fetch")
    assert (again.id, again.document["origin"]) == (EX_2, EX)
    run.rerun(failed=True)
    assert run.cancel("wrong").status == "cancelled"
    assert [(target.removeprefix(f"/v1/executions/{EX}/"), body) for target, body in api.commands] == [
        ("pause", {}),
        ("resume", {}),
        ("retry", {}),
        ("retry", {"step": "fetch"}),
        ("skip", {"step": "fetch", "reason": "by hand"}),
        ("signal", {"name": "go", "data": {"by": "ada"}}),
        ("answer", {"step": "ask", "value": {"ok": True}}),
        ("rerun", {"failed": False, "step": "fetch"}),
        ("rerun", {"failed": True}),
        ("cancel", {"reason": "wrong"}),
    ]


def test_reruns_a_cluster_run(client: Client, api: FakeExecutionApi) -> None:
    api.runs = [coterie_run([make_job_document("build") | {"outputs": {"made": "app"}}], "failure")]
    again = client.rerun(RUN[:5], failed=True, secrets={"A": "b"})
    assert (again.id, again.outputs) == (RUN, {"build": {"made": "app"}})
    assert repr(again) == f"<Run {RUN} of ci.yml: failure>"
    again.rerun(job="build")
    assert api.commands == [
        (f"/v1/workflows/{RUN}/rerun", {"failed": True, "job": None, "secrets": {"A": "b"}}),
        (f"/v1/workflows/{RUN}/rerun", {"failed": False, "job": "build", "secrets": {}}),
    ]


def test_one_client_serves_several_threads(client: Client) -> None:
    seen: list[str] = []
    threads = [threading.Thread(target=lambda: seen.append(client.execution(EX).id)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert seen == [EX] * 4
