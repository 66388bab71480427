"""Tests for every execution route, over a real Unix socket."""

import getpass
import json
import os
import socket
from collections.abc import Callable, Generator
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any

import pytest

from coterie.api import connections, server
from coterie.api.routes.executions import build_run_plan
from coterie.client.calls.client import Client, RequestRejected
from coterie.engine.service import views
from coterie.source.tree import pack_source
from support.executions_harness import make_shell_step, make_step, make_workflow_document, serve_executions
from support.fake_daemon import RUN, FakeDaemon, make_job_view, make_run_view

TIMEOUT_S = 60.0
JSON = "Content-Type: application/json"


@pytest.fixture
def path(tmp_path: Path) -> Generator[Path]:
    with serve_executions(tmp_path) as path:
        yield path


@pytest.fixture
def client(path: Path) -> Client:
    return Client(path)


def wait_for_end(client: Client, id_: str) -> dict[str, Any]:
    """Wait for the execution to end and return its final state."""
    last: dict[str, Any] = {}
    for event, document in client.execution_events(id_, TIMEOUT_S):
        last = document if event == "execution" else last
    return last


def wait_until(client: Client, id_: str, predicate: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
    """Wait until the execution satisfies `predicate` and return it."""
    for event, document in client.execution_events(id_, TIMEOUT_S):
        if event == "execution" and predicate(document):
            return document
    pytest.fail("the execution ended before the condition was met")


def execute(client: Client, *steps: dict[str, Any], **head: Any) -> dict[str, Any]:
    return client.execute({"document": make_workflow_document(*steps, **head)})


def exchange(connection: socket.socket, *headers: str, body: bytes, line: str = "POST /v1/executions HTTP/1.1") -> Any:
    """Send one request on a keep-alive connection and return the status and JSON body."""
    lines = [line, "Host: x", JSON, f"Content-Length: {len(body)}", *headers]
    connection.sendall("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
    response = b""
    while True:
        response += connection.recv(65536)
        head, end, content = response.partition(b"\r\n\r\n")
        lengths = [header for header in head.lower().split(b"\r\n") if header.startswith(b"content-length:")]
        if end and len(content) == int(lengths[0].split(b":")[1]):
            return int(head.split()[1]), json.loads(content)


@pytest.fixture
def connection(path: Path) -> Generator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        yield connection


def test_closed_connections_do_not_count_toward_the_limit(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server.ControlServer, "connections_max", 3)
    for _ in range(20):
        client.health()


def test_submits_an_execution_and_reads_its_results(client: Client) -> None:
    started = execute(
        client, make_step("a"), make_shell_step("b", "echo hello; echo ${{ steps.a.result }}", "a"), name="A flow"
    )
    assert (started["schema"], started["status"], started["name"]) == ("coterie.execution/1", "running", "A flow")
    assert started["submitter"] == f"{os.getuid()}:{getpass.getuser()}"
    finished = wait_for_end(client, started["id"])
    assert (finished["status"], finished["counts"]) == ("completed", {"completed": 2})
    assert client.executions(10) == client.executions(10, "flow") == [finished]
    assert client.executions(10, "other") == []
    assert client.execution("@last") == client.execution("flow") == client.execution(finished["id"][:12]) == finished
    steps = list(client.all_steps(finished["id"]))
    assert [(step["id"], step["state"], step["needs"]) for step in steps] == [
        ("a", "completed", []),
        ("b", "completed", ["a"]),
    ]
    assert client.result("flow", "b") == "hello\ntrue"
    lines = b"".join(client.step_log("flow", "b", None, follow=True)).decode().splitlines()
    assert [line.split(" ", 1)[1] for line in lines] == ["hello", "true"]
    assert b"".join(client.step_log("flow", "b", 1, False, offset=len(lines[0]) + 1)).decode() == lines[1] + "\n"


def test_streams_execution_and_step_events(client: Client) -> None:
    started = execute(client, make_step("w", type="wait", config={"signal": "go"}), make_step("b", "w"))
    events: list[tuple[str, str]] = []
    for event, document in client.execution_events(started["id"], TIMEOUT_S):
        events.append((event, document["status" if event == "execution" else "state"]))
        if len(events) == 1:
            client.command(started["id"], "signal", {"name": "go"})
    assert events[0] == ("execution", "running")
    assert events[-1] == ("execution", "completed")
    assert ("step", "completed") in events


def test_map_children_are_listed_as_steps(client: Client) -> None:
    child = {"type": "process", "config": {"expression": "item"}}
    started = execute(client, make_step("m", type="map", config={"items": [5, 6, 7], "step": child}))
    wait_for_end(client, started["id"])
    page = client.get(f"/v1/executions/{started['id']}/steps", start=1, limit=2)
    assert ([step["id"] for step in page["steps"]], page["next"]) == (["m[0]", "m[1]"], 3)
    assert client.result(started["id"], "m[2]") == 7
    assert client.result(started["id"], "m") == [5, 6, 7]


def test_supports_every_execution_command(client: Client, tmp_path: Path) -> None:
    flag = tmp_path / "flag"
    blocked = execute(
        client,
        make_step("w", type="wait", config={"signal": "go"}),
        make_shell_step("b", f"test -e {flag}", "w"),
        make_step("c", "b"),
    )
    id_ = blocked["id"]
    assert client.command(id_, "pause")["status"] == "paused"
    assert client.command(id_, "resume")["status"] == "running"
    client.command(id_, "signal", {"name": "go", "data": 1})
    assert wait_for_end(client, id_)["status"] == "failed"
    assert client.execution("@last-failed")["id"] == id_
    rerun = client.command(id_, "rerun", {"failed": True})
    assert (rerun["origin"], rerun["id"] != id_) == (id_, True)
    assert wait_for_end(client, rerun["id"])["status"] == "failed"
    flag.touch()
    assert client.command(id_, "retry")["id"] == id_
    assert wait_for_end(client, id_)["status"] == "completed"
    form = {"fields": [{"name": "ok", "type": "boolean", "required": True}]}
    input_id = execute(
        client, make_step("q", type="input", config=form), make_shell_step("s", "sleep 60"), make_step("z", "s")
    )["id"]
    waiting = wait_until(client, input_id, lambda document: bool(document["asks"]))
    assert waiting["asks"][0]["step"] == "q"
    with pytest.raises(RequestRejected, match="invalid answer") as raised:
        client.command(input_id, "answer", {"step": "q", "value": {"ok": "maybe"}})
    assert raised.value.exit_code == 65
    client.command(input_id, "answer", {"step": "q", "value": {"ok": True}})
    client.command(input_id, "skip", {"step": "z", "reason": "late"})
    finished = client.command(input_id, "cancel", {"reason": "enough"})
    assert (finished["status"], finished["reason"]) == ("cancelled", "enough")


def test_serves_explanations_metrics_and_timelines(client: Client) -> None:
    started = execute(client, make_step("a"), make_shell_step("b", "exit 3", "a"), make_step("c", "b"))
    wait_for_end(client, started["id"])
    explained = {step["step"]: step for step in client.explain("flow")["steps"]}
    assert set(explained) == {"b", "c"}
    assert explained["b"]["history"][0]["class"] == "failure"
    assert explained["b"]["history"][0]["at"].endswith("Z")
    assert [step["step"] for step in client.explain("flow", "a")["steps"]] == ["a"]
    assert client.execution_metrics("flow")["critical_path"][-1]["step"] == "b"
    assert [bar["step"] for bar in client.get("/v1/executions/flow/timeline", format="json")["bars"]] == ["a", "b"]
    assert "failed" in client.timeline_text("flow", "text")
    assert client.timeline_text("flow", "svg").startswith("<svg")


def test_serves_plans_and_validates_dependencies(client: Client) -> None:
    started = execute(client, make_step("a"), make_step("b", "a"))
    for name in ("flow", started["id"], "@last"):
        assert client.get(f"/v1/workflows/{name}/execution-plan")["batches"] == [["a"], ["b"]]
    assert client.get(f"/v1/workflows/{RUN}/execution-plan")["batches"] == [["build"]]
    valid_result = client._call("POST", "/v1/workflows/flow/validate-dependencies")
    assert (valid_result["valid"], valid_result["batches"]) == (True, [["a"], ["b"]])
    cyclic = {"document": make_workflow_document(make_step("a", "b"), make_step("b", "a"))}
    cyclic_result = client.post("/v1/workflows/any/validate-dependencies", cyclic)
    assert (cyclic_result["valid"], cyclic_result["cycles"]) == (False, [["a", "b", "a"]])
    run_result = client.post(f"/v1/workflows/{RUN}/validate-dependencies", {})
    assert run_result["batches"] == [["build"]]
    with pytest.raises(RequestRejected) as raised:
        client.get("/v1/workflows/nothing/execution-plan")
    assert raised.value.problem["status"] == 404


def test_builds_a_plan_for_a_github_actions_run() -> None:
    jobs = (
        make_job_view("build"),
        make_job_view("test (a)", job="test", needs=("build",)),
        make_job_view("test (b)", job="test", needs=("build",)),
    )
    plan = build_run_plan(make_run_view(jobs=(*jobs, make_job_view("ship", needs=("test",)))))
    assert plan["batches"] == [["build"], ["test (a)", "test (b)"], ["ship"]]
    assert plan["needs"]["ship"] == ["test (a)", "test (b)"]


def test_an_execution_uses_an_uploaded_source_tree(client: Client, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    tree.mkdir()
    (tree / "greeting").write_text("hello")
    pack_source(tree, tmp_path / "tree.tar")
    name = client.upload(tmp_path / "tree.tar")
    started = client.execute({"document": make_workflow_document(make_shell_step("a", "cat greeting")), "source": name})
    assert wait_for_end(client, started["id"])["status"] == "completed"
    assert client.result(started["id"], "a") == "hello"
    assert list((tmp_path / "incoming").iterdir()) == []
    with pytest.raises(RequestRejected, match=r"uploaded source '\w+' not found"):
        client.execute({"document": make_workflow_document(make_step("a")), "source": name})


@pytest.mark.parametrize(
    ("method", "target", "body", "status", "code"),
    [
        ("GET", "/v1/executions/ex-nothing", None, 404, "not-found"),
        ("GET", "/v1/executions/x", None, 400, "usage"),
        ("GET", "/v1/executions?limit=0", None, 422, "bad-request"),
        ("POST", "/v1/executions", {"document": {}}, 422, "invalid-workflow"),
        (
            "POST",
            "/v1/executions",
            {"document": make_workflow_document(make_step("a")), "surprise": 1},
            422,
            "bad-request",
        ),
        ("POST", "/v1/executions", {"document": []}, 422, "bad-request"),
        ("POST", "/v1/executions/ex-nothing/cancel", {"reason": ""}, 404, "not-found"),
        ("POST", "/v1/executions/ex-nothing/skip", {}, 422, "bad-request"),
        ("GET", "/v1/executions/flow/steps/w/result", None, 404, "no-result"),
        ("GET", "/v1/executions/flow/steps/x/result", None, 404, "not-found"),
        ("GET", "/v1/executions/flow/logs/x", None, 404, "not-found"),
        ("GET", "/v1/executions/flow/timeline?format=png", None, 422, "bad-request"),
        ("POST", "/v1/executions/flow/retry", {}, 400, "not-possible"),
        ("POST", "/v1/executions/flow/answer", {"step": "w", "value": 1}, 400, "not-asked"),
        ("DELETE", "/v1/executions", None, 405, "bad-request"),
    ],
)
def test_errors_are_problem_documents(
    client: Client, connection: socket.socket, method: str, target: str, body: Any, status: int, code: str
) -> None:
    execute(client, make_step("w", type="wait", config={"signal": "go"}))
    raw = b"" if body is None else json.dumps(body).encode()
    actual_status, problem = exchange(connection, body=raw, line=f"{method} {target} HTTP/1.1")
    assert (actual_status, problem["status"], problem["code"]) == (status, status, code), problem
    assert problem["detail"]


def test_a_keep_alive_connection_serves_other_requests_after_submissions(connection: socket.socket) -> None:
    body = json.dumps({"document": make_workflow_document(make_step("a")), "inputs": {"x": 1}}).encode()
    fast_path = [exchange(connection, body=body) for _ in range(3)]
    rejected = exchange(connection, body=b"{}")
    status, listed = exchange(connection, body=b"", line="GET /v1/executions HTTP/1.1")
    slow_path = exchange(connection, "X-More: 1", body=body)
    assert [response[0] for response in fast_path] == [201] * 3
    assert (rejected[0], rejected[1]["code"]) == (422, "bad-request")
    assert rejected[1]["detail"] == "body.document: Field required"
    assert exchange(connection, body=b"{}") == rejected
    assert (status, len(listed["executions"])) == (200, 3)
    assert slow_path[0] == 201
    assert slow_path[1].keys() == fast_path[0][1].keys()


def test_accepts_a_large_document(client: Client) -> None:
    started = execute(client, *(make_step(f"s{number}") for number in range(5000)))
    assert sum(started["counts"].values()) == 5000
    assert client.command(started["id"], "cancel", {"reason": ""})["status"] == "cancelled"


def test_an_idle_connection_is_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "IDLE_TIMEOUT_S", 0.05)
    with serve_executions(tmp_path) as path, socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        assert connection.recv(1) == b""


@pytest.mark.slow
def test_openapi_describes_the_routes(connection: socket.socket) -> None:
    status, openapi = exchange(connection, body=b"", line="GET /v1/openapi.json HTTP/1.1")
    assert status == 200
    verbs = ("cancel", "pause", "resume", "retry", "rerun", "skip", "signal", "answer")
    assert {f"/v1/executions/{{execution}}/{verb}" for verb in verbs} <= set(openapi["paths"])
    submit = openapi["paths"]["/v1/executions"]["post"]
    request_schema = submit["requestBody"]["content"]["application/json"]["schema"]
    assert set(request_schema["properties"]) == {"document", "inputs", "key", "priority", "retry", "source"}
    assert "ExecutionView" in json.dumps(submit["responses"]["201"])
    assert openapi["components"]["schemas"]["ExecutionView"]["properties"]["schema"]["const"] == "coterie.execution/1"


def test_every_document_names_its_schema() -> None:
    view_types = [
        view_type for view_type in vars(views).values() if isinstance(view_type, type) and is_dataclass(view_type)
    ]
    schemas = [
        schema
        for view_type in view_types
        for field in fields(view_type)
        if (schema := field.default) and field.name == "schema"
    ]
    assert len(schemas) == len(set(schemas)) == 8
    assert all(str(schema).startswith("coterie.") for schema in schemas)


def test_run_routes_are_served_alongside_execution_routes(tmp_path: Path) -> None:
    with serve_executions(tmp_path, FakeDaemon()) as path:
        assert Client(path).run(RUN)["run"] == RUN
        assert Client(path).runs(5)["runs"][0]["run"] == RUN
