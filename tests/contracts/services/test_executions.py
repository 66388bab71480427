"""The contract of the execution routes. Their fake is an HTTP server, so these tests compare HTTP responses."""

from collections.abc import Iterator
from dataclasses import dataclass, fields

import httpx
import pytest

from coterie.cluster.members.views import MemberView
from coterie.cluster.views import JobView, RunView
from support import fake_execution_api
from support.executions_harness import make_shell_step, make_step, make_workflow_document, serve_executions
from support.fake_execution_api import Document, FakeExecutionApi, serve_fake_execution_api

WORKFLOW = make_workflow_document(make_shell_step("fetch", "echo hello"), make_step("process", "fetch"), id="etl")


@dataclass(frozen=True)
class Server:
    """A control socket that serves one completed execution, at `path`."""

    client: httpx.Client
    path: str

    def get(self, suffix: str = "", **query: str | int) -> Document:
        body: Document = self.client.get(self.path + suffix, params=query).raise_for_status().json()
        return body


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Server]]:
    with (
        serve_fake_execution_api(FakeExecutionApi(), tmp_path_factory.mktemp("fake")) as fake_socket,
        serve_executions(tmp_path_factory.mktemp("real")) as real_socket,
        connect(str(fake_socket)) as fake_client,
        connect(str(real_socket)) as real_client,
    ):
        yield {"fake": run_workflow(fake_client), "real": run_workflow(real_client)}


@pytest.fixture
def server(servers: dict[str, Server], is_fake: bool) -> Server:
    return servers["fake" if is_fake else "real"]


def connect(socket: str) -> httpx.Client:
    return httpx.Client(transport=httpx.HTTPTransport(uds=socket), base_url="http://localhost", timeout=60.0)


def run_workflow(client: httpx.Client) -> Server:
    response = client.post("/v1/executions", json={"document": WORKFLOW})
    assert response.status_code == 201, response.text
    path = f"/v1/executions/{response.json()['id']}"
    client.get(f"{path}/events").raise_for_status()  # the stream ends with the execution
    return Server(client, path)


@pytest.mark.parametrize("suffix", ["", "/steps", "/steps/process/result", "/explain", "/timeline"])
def test_the_fake_returns_the_same_fields(servers: dict[str, Server], suffix: str) -> None:
    query = {"/steps": {"start": 0, "limit": 10}, "/timeline": {"format": "json"}}.get(suffix, {})
    fake, real = (servers[name].get(suffix, **query) for name in ("fake", "real"))
    assert (fake.keys(), fake.get("schema")) == (real.keys(), real.get("schema"))
    if suffix == "/steps":
        assert fake["steps"][0].keys() == real["steps"][0].keys()


@pytest.mark.parametrize(
    ("sample", "view"),
    [
        (fake_execution_api.make_run_document([]), RunView),
        (fake_execution_api.make_job_document("build"), JobView),
        (fake_execution_api.make_member_document("alpha", fake_execution_api.PEER), MemberView),
    ],
    ids=["run", "job", "member"],
)
def test_sample_documents_have_no_invented_fields(sample: Document, view: type) -> None:
    assert sample.keys() <= {field.name for field in fields(view)}


def test_an_execution_is_found_by_id_prefix_or_workflow(server: Server) -> None:
    execution = server.get()
    assert (execution["status"], execution["counts"]) == ("completed", {"completed": 2})
    for name in (execution["id"][:-4], "etl"):
        assert server.client.get(f"/v1/executions/{name}").json()["id"] == execution["id"]
    assert server.client.get("/v1/executions", params={"limit": 1}).json()["executions"][0]["id"] == execution["id"]


def test_steps_are_paginated(server: Server) -> None:
    pages = [server.get("/steps", start=start, limit=1) for start in (0, 1)]
    assert [([step["id"] for step in page["steps"]], page["next"]) for page in pages] == [
        (["fetch"], 1),
        (["process"], None),
    ]


def test_a_log_is_read_from_an_offset(server: Server) -> None:
    whole, tail = (
        server.client.get(f"{server.path}/logs/fetch", params={"offset": offset}).content for offset in (0, 5)
    )
    assert whole.endswith(b"Z hello\n")
    assert tail == whole[5:]


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v1/executions/missing"),
        ("GET", "/v1/executions/etl/steps/missing/result"),
        ("POST", "/v1/executions/missing/cancel"),
        ("POST", "/v1/executions/missing/rerun"),
    ],
)
def test_unknown_names_are_not_found(server: Server, method: str, path: str) -> None:
    response = server.client.request(method, path, json={} if method == "POST" else None)
    assert response.status_code == 404
    problem = response.json()
    assert (problem["schema"], problem["code"], problem["exit_code"]) == ("coterie.problem/1", "not-found", 5)
