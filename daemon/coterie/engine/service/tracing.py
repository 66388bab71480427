"""OpenTelemetry tracing: builds a span for each run, step and attempt from journal commits.

Trace and span IDs are derived from the execution ID, so an interrupted run resumes in the same trace. Spans go to the
SDK's batch processor, which has a bounded queue and its own thread. A slow, misconfigured or unreachable collector
therefore only causes spans to be dropped. The SDK is imported only if tracing is enabled.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from coterie.engine.executor.state import ExecutionState
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow
from coterie.engine.model import RUN_ENDED, STEP_ENDED
from coterie.system.installation import format_install_command
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import SpanProcessor

NS_PER_MS: Final = 1_000_000
TRACES_PATH: Final = "/v1/traces"
EXPORT_TIMEOUT_S: Final = 2
"""Timeout for each export, including the final one at daemon shutdown."""
EXPORT_TIMEOUT_MS: Final = EXPORT_TIMEOUT_S * 1000
SCOPE: Final = "coterie.engine"


class TracingNotInstalled(UserError):
    """Tracing is configured, but the OpenTelemetry packages are not installed."""

    code = "tracing-not-installed"


class ExecutionTracer:
    """An `ExecutionObserver` that sends finished spans to `processor`."""

    def __init__(self, processor: "SpanProcessor", resource: Mapping[str, str]) -> None:
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import ReadableSpan
        from opentelemetry.sdk.util.instrumentation import InstrumentationScope
        from opentelemetry.trace import SpanContext, Status, StatusCode, TraceFlags

        self._processor = processor
        self._resource = Resource.create(dict(resource))
        self._scope = InstrumentationScope(SCOPE)
        self._span_type, self._context_type = ReadableSpan, SpanContext
        self._flags = TraceFlags(TraceFlags.SAMPLED)
        self._status, self._ok, self._error = Status, StatusCode.OK, StatusCode.ERROR
        self._first_attempt_ms: dict[tuple[str, int], int] = {}

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Send spans for the attempts, steps and runs that finished in this commit."""
        for note in notes:
            if note.kind in ("failed", "lost") and note.position is not None:
                self._send_failed_attempt(live, note.position, note)
        for row in rows:
            if row.state in STEP_ENDED and row.ended_ms is not None and not row.compensation:
                self._send_step(live, row)
        if change is not None and change.state in RUN_ENDED:
            self._send_run(live, change)

    def close(self) -> None:
        """Flush pending spans, waiting at most EXPORT_TIMEOUT_S."""
        self._processor.shutdown()

    def _send_failed_attempt(self, live: ExecutionState, position: int, note: JournalNote) -> None:
        """Send the span of a failed or lost attempt, as recorded in a journal note."""
        body = note.body
        started_ms = body.get("started_ms")
        if not isinstance(started_ms, int):
            return
        self._first_attempt_ms.setdefault((live.record.id, position), body.get("ready_ms") or started_ms)
        self._send_attempt(
            live,
            position,
            int(body.get("attempt", 0)),
            (started_ms, int(body.get("ended_ms") or note.at_ms)),
            note.kind,
            str(body.get("message", "")),
            {"coterie.error.class": str(body["class"])} if "class" in body else {},
        )

    def _send_step(self, live: ExecutionState, row: StepRow) -> None:
        assert row.ended_ms is not None
        first_ms = self._first_attempt_ms.pop((live.record.id, row.position), None)
        if row.started_ms is None:
            return  # skipped, or cancelled before it started, so it has no duration
        if row.state != "failed":  # a failed attempt's span was already sent from its journal note
            span = (row.started_ms, row.ended_ms)
            self._send_attempt(live, row.position, row.attempt, span, row.state, row.reason, {})
        step = live.steps.id(row.position)
        start_ms = first_ms if first_ms is not None else row.ready_ms or row.started_ms
        self._send(
            live,
            f"step {step}",
            span_id=_derive_span_id(live.record.id, step),
            parent_id=_derive_span_id(live.record.id),
            times_ms=(start_ms, row.ended_ms),
            error_message=row.reason or row.state if row.state in ("failed", "cancelled") and not row.tolerated else "",
            attributes={
                "coterie.step": step,
                "coterie.step.type": live.steps.spec(row.position).type,
                "coterie.state": row.state,
                "coterie.attempts": row.attempt,
                "coterie.queue_wait_ms": max(0, row.started_ms - (row.ready_ms or row.started_ms)),
            },
        )

    def _send_attempt(
        self,
        live: ExecutionState,
        position: int,
        attempt: int,
        times_ms: tuple[int, int],
        state: str,
        reason: str,
        extra_attributes: Mapping[str, str],
    ) -> None:
        step = live.steps.id(position)
        self._send(
            live,
            f"{step} attempt {attempt}",
            span_id=_derive_span_id(live.record.id, step, str(attempt)),
            parent_id=_derive_span_id(live.record.id, step),
            times_ms=times_ms,
            error_message=(reason or state) if state != "completed" else "",
            attributes={"coterie.step": step, "coterie.attempt": attempt, "coterie.state": state, **extra_attributes},
        )

    def _send_run(self, live: ExecutionState, change: ExecutionChange) -> None:
        record = live.record
        ended_ms = change.ended_ms or record.created_ms
        self._send(
            live,
            f"run {record.workflow}",
            span_id=_derive_span_id(record.id),
            parent_id=None,
            times_ms=(record.created_ms, ended_ms),
            error_message=(change.reason or str(change.state)) if change.state != "completed" else "",
            attributes={
                "coterie.execution": record.id,
                "coterie.workflow": record.workflow,
                "coterie.plan_hash": record.plan_hash,
                "coterie.submitter": record.submitter,
                "coterie.state": str(change.state),
            },
        )

    def _send(
        self,
        live: ExecutionState,
        name: str,
        *,
        span_id: int,
        parent_id: int | None,
        times_ms: tuple[int, int],
        error_message: str,
        attributes: Mapping[str, str | int],
    ) -> None:
        trace = derive_trace_id(live.record.id)
        start_ms, end_ms = times_ms
        span = self._span_type(
            name,
            context=self._context_type(trace, span_id, False, self._flags),
            parent=None if parent_id is None else self._context_type(trace, parent_id, False, self._flags),
            resource=self._resource,
            attributes=dict(attributes),
            status=self._status(self._error, error_message) if error_message else self._status(self._ok),
            start_time=start_ms * NS_PER_MS,
            end_time=max(start_ms, end_ms) * NS_PER_MS,
            instrumentation_scope=self._scope,
        )
        self._processor.on_end(span)


def open_tracing(endpoint: str, resource: Mapping[str, str]) -> ExecutionTracer:
    """Create a tracer that exports to `endpoint` with OTLP over HTTP.

    Raise TracingNotInstalled if the OpenTelemetry packages cannot be imported.
    """
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
    except ImportError as error:
        raise TracingNotInstalled(
            f"otel_endpoint is set, but the OpenTelemetry packages cannot be imported: {error}",
            "leave otel_endpoint empty, or install them: "
            + format_install_command("opentelemetry-sdk", "opentelemetry-exporter-otlp-proto-http"),
        ) from None
    exporter = OTLPSpanExporter(endpoint=f"{endpoint}{TRACES_PATH}", timeout=EXPORT_TIMEOUT_S)
    processor: Any = BatchSpanProcessor(exporter, export_timeout_millis=EXPORT_TIMEOUT_MS)
    return ExecutionTracer(processor, resource)


def derive_trace_id(execution: str) -> int:
    """Return the trace ID of an execution."""
    return int.from_bytes(hashlib.sha256(execution.encode()).digest()[:16], "big") or 1


def _derive_span_id(execution: str, *path: str) -> int:
    name = "/".join((execution, *path))
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[16:24], "big") or 1
