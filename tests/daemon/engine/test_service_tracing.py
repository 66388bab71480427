"""Tests for OpenTelemetry tracing: one trace per execution, even across restarts, and tolerance of collector errors."""

import builtins
import threading
from collections.abc import Generator, Mapping
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from coterie.engine.service.service import ExecutionSubmission
from coterie.engine.service.tracing import ExecutionTracer, TracingNotInstalled, derive_trace_id, open_tracing
from support.executions_harness import (
    make_executions,
    make_shell_step,
    make_step,
    make_workflow_document,
    run_to_completion,
    wait_for_execution,
    wait_until_finished,
)

RESOURCE = {"service.name": "coterie"}


class SpanRecorder:
    """A tracer with an in-memory exporter."""

    def __init__(self) -> None:
        self.exporter = InMemorySpanExporter()
        self.tracing = ExecutionTracer(SimpleSpanProcessor(self.exporter), RESOURCE)

    def spans(self) -> dict[str, ReadableSpan]:
        return {span.name: span for span in self.exporter.get_finished_spans()}


def get_attributes(span: ReadableSpan) -> Mapping[str, Any]:
    assert span.attributes is not None
    return span.attributes


async def test_runs_steps_and_attempts_are_spans_of_one_trace(tmp_path: Path) -> None:
    recorder = SpanRecorder()
    executions = make_executions(tmp_path, recorder.tracing)
    retry = {"max_attempts": 2, "base_delay": 0.001}
    async with executions.open():
        finished = await run_to_completion(
            executions, make_step("a"), make_shell_step("b", 'test "$COTERIE_ATTEMPT" = 2 || exit 75', "a", retry=retry)
        )
    assert finished.status == "completed"
    spans = recorder.spans()
    assert set(spans) == {"run flow", "step a", "a attempt 1", "step b", "b attempt 1", "b attempt 2"}
    run, attempt = spans["run flow"], spans["b attempt 1"]
    assert {span.context.trace_id for span in spans.values() if span.context} == {derive_trace_id(finished.id)}
    assert run.parent is None
    for name, parent in (("step b", "run flow"), ("b attempt 1", "step b"), ("b attempt 2", "step b")):
        parent_context = spans[name].parent
        assert parent_context is not None
        assert parent_context.span_id == _id(spans[parent])
    assert [spans[name].status.is_ok for name in ("run flow", "step b", "b attempt 2")] == [True] * 3
    assert not attempt.status.is_ok
    assert get_attributes(attempt)["coterie.error.class"] == "temporary"
    assert get_attributes(spans["step b"])["coterie.attempts"] == 2
    assert run.start_time is not None
    assert run.end_time is not None
    for span in spans.values():
        assert span.start_time is not None
        assert span.end_time is not None
        assert run.start_time <= span.start_time <= span.end_time <= run.end_time
    assert get_attributes(run)["coterie.execution"] == finished.id
    assert run.resource.attributes["service.name"] == "coterie"


def _id(span: ReadableSpan) -> int:
    assert span.context is not None
    return int(span.context.span_id)


async def test_failure_is_recorded_once(tmp_path: Path) -> None:
    recorder = SpanRecorder()
    executions = make_executions(tmp_path, recorder.tracing)
    async with executions.open():
        await run_to_completion(executions, make_shell_step("a", "exit 3"), make_step("b", "a"))
    spans = recorder.spans()
    assert set(spans) == {"run flow", "step a", "a attempt 1"}
    assert len(recorder.exporter.get_finished_spans()) == 3
    assert "exit code 3" in str(spans["run flow"].status.description)
    assert "exit code 3" in str(spans["a attempt 1"].status.description)


async def test_resumed_run_continues_its_trace(tmp_path: Path) -> None:
    first, second = SpanRecorder(), SpanRecorder()
    executions = make_executions(tmp_path, first.tracing)
    async with executions.open():
        flow = make_workflow_document(
            make_step("a"), make_shell_step("b", 'test "$COTERIE_ATTEMPT" = 2 || sleep 60', "a")
        )
        interrupted = await executions.submit(ExecutionSubmission(flow))
        await wait_for_execution(executions, interrupted.id, lambda view: view.running == ("b",))
    assert set(first.spans()) == {"step a", "a attempt 1"}
    restarted = make_executions(tmp_path, second.tracing)
    async with restarted.open():
        await wait_until_finished(restarted, interrupted.id)
    spans = second.spans()
    assert set(spans) == {"run flow", "step b", "b attempt 1", "b attempt 2"}
    assert get_attributes(spans["b attempt 1"])["coterie.state"] == "lost"
    both = [*first.spans().values(), *spans.values()]
    assert {span.context.trace_id for span in both if span.context} == {derive_trace_id(interrupted.id)}


class Collector:
    """A loopback OTLP collector that records request bodies and responds with a fixed status."""

    def __init__(self, status: int) -> None:
        bodies = self.bodies = list[bytes]()

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, format: str, *args: object) -> None:
                """Suppress request logging."""

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        self.thread = threading.Thread(target=self.server.serve_forever, kwargs={"poll_interval": 0.01})

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.server.server_port}"


@pytest.fixture(params=[200, 400])
def collector(request: pytest.FixtureRequest) -> Generator[Collector]:
    instance = Collector(request.param)
    instance.thread.start()
    yield instance
    instance.server.shutdown()
    instance.thread.join()
    instance.server.server_close()


async def test_collector_receives_spans_over_otlp(tmp_path: Path, collector: Collector) -> None:
    tracing = open_tracing(collector.endpoint, RESOURCE)
    executions = make_executions(tmp_path, tracing)
    async with executions.open():
        assert (await run_to_completion(executions, make_step("a"))).status == "completed"
    tracing.close()
    request = ExportTraceServiceRequest.FromString(collector.bodies[0])
    names = {span.name for group in request.resource_spans for scope in group.scope_spans for span in scope.spans}
    assert names == {"run flow", "step a", "a attempt 1"}


@pytest.mark.slow
async def test_unreachable_collector_does_not_affect_executions(tmp_path: Path) -> None:
    tracing = open_tracing("http://127.0.0.1:9", RESOURCE)
    executions = make_executions(tmp_path, tracing)
    async with executions.open():
        assert (await run_to_completion(executions, make_step("a"))).status == "completed"
    tracing.close()


def test_missing_packages_produce_an_install_hint(monkeypatch: pytest.MonkeyPatch) -> None:
    real = builtins.__import__

    def without(name: str, *args: Any) -> Any:
        if name.startswith("opentelemetry"):
            raise ImportError(f"no module named {name}")
        return real(name, *args)

    monkeypatch.setattr(builtins, "__import__", without)
    with pytest.raises(TracingNotInstalled) as missing:
        open_tracing("http://127.0.0.1:4318", RESOURCE)
    assert "-m pip install opentelemetry-sdk" in missing.value.hint
