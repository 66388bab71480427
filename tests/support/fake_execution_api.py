"""A fake control socket that serves canned executions, steps, logs, events and runs."""

import json
import sys
import threading
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingMixIn, UnixStreamServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from coterie.cluster.members.views import MembersView, MemberView
from coterie.cluster.overview.views import RunRow
from support.view_defaults import with_defaults

Document = dict[str, Any]

EX = "ex-01kajq000abcdefghjkmn"
EX_2 = "ex-01kajq111abcdefghjkmn"
RUN = "abcdefghijklmnopqrstuvwxyz"
PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
OTHER = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
T0 = "2026-11-21T12:00:00.000Z"
T1 = "2026-11-21T12:00:03.250Z"
FINAL_STATUSES = ("completed", "failed", "cancelled")
FORM = {
    "title": "Release?",
    "type": "object",
    "properties": {
        "ok": {"title": "Go ahead", "type": "boolean"},
        "count": {"title": "count", "type": "integer", "minimum": 1, "default": 2},
        "where": {"title": "where", "enum": ["test", "prod"]},
    },
    "required": ["ok"],
    "additionalProperties": False,
}


def make_execution_document(status: str = "completed", id_: str = EX, **changes: Any) -> Document:
    """Return a `coterie.execution/1` document."""
    document: Document = {
        "schema": "coterie.execution/1",
        "id": id_,
        "workflow": "etl",
        "name": "ETL pipeline",
        "status": status,
        "counts": {"completed": 2},
        "running": [],
        "created_at": T0,
        "started_at": T0,
        "ended_at": T1 if status in FINAL_STATUSES else None,
        "reason": "",
        "inputs": {},
        "outputs": {},
        "plan_hash": "f" * 64,
        "origin": None,
        "key": None,
        "submitter": "",
        "priority": 3.0,
        "asks": [],
        "code_changed": [],
    }
    return {**document, **changes}


def make_step_document(id_: str, position: int, state: str = "completed", **changes: Any) -> Document:
    has_started = state not in ("pending", "ready", "skipped")
    document: Document = {
        "id": id_,
        "position": position,
        "name": "",
        "type": "process",
        "state": state,
        "attempt": int(has_started),
        "ready_at": T0,
        "started_at": T0 if has_started else None,
        "ended_at": T1 if has_started and state != "running" else None,
        "due_at": None,
        "reason": "",
        "needs": [],
    }
    return {**document, **changes}


def make_job_document(id_: str, status: str = "success", **changes: Any) -> Document:
    document: Document = {
        "id": id_,
        "job": id_,
        "status": status,
        "peer": PEER if status in ("running", "success", "failure") else None,
        "attempt": 1 if status in ("running", "success", "failure") else 0,
        "started_at": T0 if status in ("running", "success", "failure") else None,
        "ended_at": T1 if status in ("success", "failure", "cancelled") else None,
        "needs": [],
        "labels": ["ubuntu-latest"],
        "step": None,
        "reason": "",
        "log": None,
        "outputs": {},
    }
    return {**document, **changes}


def make_run_document(jobs: list[Document], status: str = "running") -> Document:
    """Return a `coterie.run/1` document."""
    return {
        "schema": "coterie.run/1",
        "run": RUN,
        "status": status,
        "workflow": "ci.yml",
        "event": "push",
        "submitter": PEER,
        "priority": 3.0,
        "placement": "job",
        "submitted_at": T1,
        "ended_at": None,
        "jobs": jobs,
    }


def make_member_document(name: str, peer: str, **changes: Any) -> Document:
    document: Document = {
        "peer": peer,
        "name": name,
        "roles": ["work"],
        "labels": ["linux"],
        "slots": 2,
        "free": 2,
        "state": "alive",
        "connected": True,
        "seen_s": 1.0,
        "addresses": [],
    }
    return with_defaults(MemberView, {**document, **changes})


def make_row_document(run: Document) -> Document:
    shared = {key: run[key] for key in ("run", "workflow", "status", "event", "submitter", "submitted_at", "ended_at")}
    source = dict.fromkeys(("branch", "tag", "commit", "title"), "")
    jobs = Counter(job["status"] for job in run["jobs"])
    return with_defaults(RunRow, {**shared, **source, "jobs": jobs, "failure": None, "why": None})


class FakeExecutionApi:
    """The state behind the fake control socket. `requests` records each request as (method, target, body)."""

    def __init__(self) -> None:
        self.executions: dict[str, Document] = {EX: make_execution_document()}
        self.steps: list[Document] = [make_step_document("fetch", 0), make_step_document("process", 1, needs=["fetch"])]
        self.results: dict[str, Any] = {"fetch": [1, 2], "process": {"sum": 3}}
        self.logs: dict[str, bytes] = {"fetch": b"2026-11-21T12:00:01.000Z hello\n"}
        self.events: list[tuple[str, Document]] | None = None
        self.drops_connection = False
        self.stream_released = threading.Event()
        self.stream_released.set()
        self.explanations: list[Document] = []
        self.metrics: Document = {}
        self.runs: list[Document] = []
        self.members: list[Document] = [
            make_member_document("alpha", PEER, state="self"),
            make_member_document("beta", OTHER),
        ]
        self.requests: list[tuple[str, str, Any]] = []
        self.uploads: list[bytes] = []
        self.page_size = 1000

    @property
    def commands(self) -> list[tuple[str, Any]]:
        """The target and body of each POST request."""
        return [(target, body) for method, target, body in self.requests if method == "POST"]

    def find(self, name: str) -> Document | None:
        """Look up an execution by `@` reference, ID prefix or workflow name, as the daemon does."""
        if name.startswith("@"):
            return next(reversed(self.executions.values()), None)
        by_id = [document for id_, document in self.executions.items() if id_.startswith(name) and len(name) >= 4]
        return next(
            iter([*by_id, *(document for document in self.executions.values() if document["workflow"] == name)]), None
        )


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    fake: FakeExecutionApi

    def log_message(self, format: str, *args: Any) -> None:
        """Suppress request logging."""

    def address_string(self) -> str:
        return "client"

    def do_GET(self) -> None:
        target, query = self._parse_target()
        self.fake.requests.append(("GET", self.path, None))
        match target:
            case ["v1", "health"]:
                self._send_json({"schema": "coterie.health/1", "status": "ok", "version": "0.8.0", "isolation": None})
            case ["v1", "status"]:
                self._send_json({"schema": "coterie.status/1", "peer": PEER})
            case ["v1", "members"]:
                self._send_json(
                    with_defaults(MembersView, {"schema": "coterie.members/1", "members": self.fake.members})
                )
            case ["v1", "workflows"]:
                self._send_json({"schema": "coterie.runs/1", "runs": self.fake.runs})
            case ["v1", "workflows", name]:
                matches = [candidate for candidate in self.fake.runs if candidate["run"].startswith(name)]
                self._send_json(matches[0]) if matches else self._send_problem(
                    404, f"no run begins with '{name}'", 5, "not-found"
                )
            case ["v1", "runs"]:
                self._send_json({"rows": list(map(make_row_document, self.fake.runs)), "next": None})
            case ["v1", "runs", name]:
                self._send_json(next(make_row_document(run) for run in self.fake.runs if run["run"] == name))
            case ["v1", "repositories" | "reasons"]:
                self._send_json({"repositories": []})
            case ["v1", "workflows", _, "ranking"]:
                self._send_json({"candidates": []})
            case ["v1", "workflows", _, "steps"]:
                self._send_json({"schema": "coterie.run-steps/1", "jobs": []})
            case ["v1", "executions"]:
                newest = list(reversed(self.fake.executions.values()))[: int(query["limit"])]
                self._send_json({"schema": "coterie.executions/1", "executions": newest})
            case ["v1", "executions", name, *subpath]:
                document = self.fake.find(name)
                if document is None:
                    self._send_problem(404, f"there is no execution {name!r}", 5, "not-found")
                else:
                    self._send_view(document, subpath, query)
            case _:
                self._send_problem(404, "no such path", 2, "bad-request")

    def _send_view(self, document: Document, subpath: list[str], query: dict[str, str]) -> None:
        fake = self.fake
        summary = {"execution": document["id"], "status": document["status"]}
        match subpath:
            case []:
                self._send_json(document)
            case ["steps"]:
                start, size = int(query["start"]), min(int(query["limit"]), fake.page_size)
                next_start = start + size if start + size < len(fake.steps) else None
                page = fake.steps[start : start + size]
                self._send_json({"schema": "coterie.execution-steps/1", "steps": page, "next": next_start})
            case ["steps", name, "result"] if name in fake.results:
                result = {"step": name, "result": fake.results[name]}
                self._send_json({"schema": "coterie.step-result/1", "execution": document["id"], **result})
            case ["logs", name] if name in fake.logs:
                self._send_body(fake.logs[name][int(query["offset"]) :], "text/plain")
            case ["explain"]:
                steps = [
                    explanation for explanation in fake.explanations if query.get("step") in (None, explanation["step"])
                ]
                self._send_json(
                    {
                        "schema": "coterie.execution-explanation/1",
                        **summary,
                        "reason": document["reason"],
                        "steps": steps,
                    }
                )
            case ["metrics"]:
                self._send_json(fake.metrics)
            case ["timeline"] if query["format"] != "json":
                self._send_body(f"<{query['format']}>".encode(), "text/plain")
            case ["timeline"]:
                self._send_json(
                    {"schema": "coterie.execution-timeline/1", **summary, "now_at": T1, "bars": [], "next": None}
                )
            case ["events"]:
                self._send_events(document)
            case _:
                self._send_problem(404, f"nothing at {self.path}", 5, "not-found")

    def do_POST(self) -> None:
        target, _ = self._parse_target()
        raw = self.rfile.read(int(self.headers["Content-Length"]))
        if target == ["v1", "sources"]:
            self.fake.uploads.append(raw)
            self._send_json(
                {"schema": "coterie.source/1", "source": f"tree-{len(self.fake.uploads)}", "bytes": len(raw)}
            )
            return
        body = json.loads(raw)
        self.fake.requests.append(("POST", self.path, body))
        match target:
            case ["v1", "executions"]:
                self._send_json(self.fake.executions[EX], 201)
            case ["v1", "executions", name, _] if self.fake.find(name) is None:
                self._send_problem(404, f"there is no execution {name!r}", 5, "not-found")
            case ["v1", "executions", name, "rerun"]:
                self._send_json(make_execution_document("running", EX_2, origin=name))
            case ["v1", "executions", name, verb]:
                status = {"cancel": "cancelled", "pause": "paused"}.get(verb, "running")
                self._send_json({**(self.fake.find(name) or {}), "status": status, "ended_at": None})
            case ["v1", "registrations"]:
                self._send_json({"schema": "coterie.registration/1", "name": body["name"]}, 201)
            case ["v1", "workflows", name, "cancel"]:
                self._send_json({**self.fake.runs[0], "status": "cancelled"})
            case ["v1", "workflows", name, "rerun"]:
                self._send_json(self.fake.runs[0], 201)
            case _:
                self._send_problem(404, "no such path", 2, "bad-request")

    def _send_events(self, execution_document: Document) -> None:
        self._send_headers(200, "text/event-stream", {"Transfer-Encoding": "chunked"})
        events = self.fake.events
        for event, document in [("execution", execution_document)] if events is None else events:
            self._send_chunk(f"event: {event}\ndata: {json.dumps(document)}\n\n".encode())
        self.fake.stream_released.wait(10)
        if self.fake.drops_connection:
            self.close_connection = True
        else:
            self._send_chunk(b"")

    def _parse_target(self) -> tuple[list[str], dict[str, str]]:
        split = urlsplit(self.path)
        query = {name: values[0] for name, values in parse_qs(split.query).items()}
        return [unquote(part) for part in split.path.strip("/").split("/")], query

    def _send_json(self, document: Document, status: int = 200) -> None:
        self._send_body(json.dumps(document).encode(), "application/json", status)

    def _send_problem(self, status: int, detail: str, exit_code: int, code: str) -> None:
        document = {"schema": "coterie.problem/1", "status": status, "code": code, "detail": detail, "hint": ""}
        self._send_json({**document, "exit_code": exit_code}, status)

    def _send_body(self, body: bytes, kind: str, status: int = 200) -> None:
        self._send_headers(status, kind, {"Content-Length": str(len(body))})
        self.wfile.write(body)

    def _send_headers(self, status: int, kind: str, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": kind, **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def _send_chunk(self, data: bytes) -> None:
        self.wfile.write(f"{len(data):x}\r\n".encode() + data + b"\r\n")


class _Server(ThreadingMixIn, UnixStreamServer):
    daemon_threads = True
    block_on_close = False

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that disconnect during a response."""
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


@contextmanager
def serve_fake_execution_api(fake: FakeExecutionApi, directory: Path) -> Generator[Path]:
    """Serve the fake on a Unix socket and yield the socket's path."""
    path = directory / "control.sock"
    handler: type[_Handler] = type("Handler", (_Handler,), {})
    handler.fake = fake
    with _Server(str(path), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield path
        finally:
            fake.stream_released.set()
            server.shutdown()
            thread.join(10)
