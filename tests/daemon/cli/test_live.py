"""Tests for the live view of an execution and for its follower."""

import io
from collections.abc import Iterator
from typing import Any

import pytest
from rich.console import Console

from coterie.cli.render.live import render_execution, watch_execution_live
from coterie.cli.runs import follow
from coterie.cli.runs.follow import ExecutionFollower
from coterie_protocols.errors import TryLater
from support.fake_execution_api import EX, FORM, Document, make_execution_document, make_step_document

WAIT_S = 10.0
INPUT_REQUEST = {"step": "approve", "form": FORM, "deadline_at": None}


class FakeSource:
    """An execution source that replays the given events and steps."""

    def __init__(self, events: list[tuple[str, Document]], steps: list[Document] | None = None) -> None:
        self._events = events
        self._steps = steps or []

    def events(self) -> Iterator[tuple[str, Document]]:
        for event, document in self._events:
            if event == "error":
                raise TryLater("the daemon has stopped")
            yield event, document

    def steps(self) -> Iterator[Document]:
        return iter(self._steps)

    def lines(self, step: str) -> Iterator[str]:
        return iter([f"2026-11-21T12:00:01.000Z last of {step}"])


def render_lines(view: Document, steps: list[Document], rows: int = 40, **options: Any) -> list[str]:
    out = io.StringIO()
    Console(file=out, width=100).print(render_execution(view, steps, options.pop("last", {}), rows, **options))
    return [line.rstrip() for line in out.getvalue().splitlines()]


def test_shows_steps_with_their_output_and_input_requests() -> None:
    view = make_execution_document(
        "running", asks=[INPUT_REQUEST], counts={"completed": 1, "running": 2, "failed": 1, "pending": 4}
    )
    steps = [
        make_step_document("fetch", 0),
        make_step_document("load", 1, "running", attempt=2),
        make_step_document("approve", 2, "running"),
        make_step_document("check", 3, "failed", reason="bad\nmore"),
    ]
    lines = render_lines(view, steps, last={"load": "row 7"})
    assert lines[0].startswith("? ETL pipeline  waiting for input")
    assert "2 of 8 steps" in lines[0]
    assert lines[1] == "├── ✓ fetch    completed     3.2 s"
    assert lines[2].startswith("├── ● load     running")
    assert lines[2].endswith("attempt 2")
    assert lines[3] == "│   └── row 7"
    assert lines[4].endswith("Release? (ok, count, where)")
    assert lines[5] == f"│   └── coterie answer {EX[:16]} approve"
    assert lines[6].endswith("failed        3.2 s  bad")
    assert lines[7] == "└── … 4 more"
    assert not any("workflow answer" in line for line in render_lines(view, steps, show_answer_command=False))


def test_failure_reason_is_the_last_line() -> None:
    assert render_lines(make_execution_document("failed", reason="check: bad\nmore"), [])[-1] == "└── check: bad"


def test_planned_steps_take_priority_over_map_children() -> None:
    children = [make_step_document(f"resize[{number}]", number + 2) for number in range(100)]
    children[50] = make_step_document("resize[50]", 52, "failed", reason="bad")
    view = make_execution_document("running", counts={"completed": 100, "failed": 1, "pending": 1})
    lines = render_lines(
        view,
        [make_step_document("resize", 0, "running"), *children, make_step_document("total", 1, "pending")],
        rows=10,
    )
    assert any("resize[50]" in line for line in lines)
    assert any("total" in line for line in lines)
    assert len(lines) <= 11


def test_children_follow_their_map_step() -> None:
    steps = [
        make_step_document("a", 0),
        make_step_document("b", 1),
        make_step_document("a[0]", 2),
        make_step_document("a[1]", 3),
        make_step_document("a[0][0]", 4),
        make_step_document("gone[3]", 9),
    ]
    follower = ExecutionFollower(FakeSource([("execution", make_execution_document())], steps))
    assert [step["id"] for step in wait_for_steps(follower)] == ["a", "a[0]", "a[1]", "a[0][0]", "b", "gone[3]"]


def wait_for_steps(follower: ExecutionFollower) -> list[Document]:
    """Wait for the execution to complete, and return its steps."""
    seen = 0
    while True:
        seen, view, steps = follower.wait_for_change(seen, WAIT_S)
        if view is not None and view["status"] == "completed":
            return steps


def test_evicts_the_earliest_finished_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "TRACKED_STEPS_MAX", 3)
    first = [make_step_document(f"s{number}", number, "pending" if number < 2 else "running") for number in range(4)]
    events = [
        ("execution", make_execution_document("running")),
        *(("step", make_step_document(f"s{number}", number)) for number in (3, 2)),
    ]
    follower = ExecutionFollower(FakeSource([*events, ("execution", make_execution_document())], first))
    assert [step["id"] for step in wait_for_steps(follower)] == ["s0", "s1", "s2"]


def test_broken_stream_is_an_error_unless_the_execution_finished() -> None:
    with pytest.raises(TryLater):
        wait_for_steps(
            ExecutionFollower(FakeSource([("execution", make_execution_document("running")), ("error", {})]))
        )
    assert (
        wait_for_steps(ExecutionFollower(FakeSource([("execution", make_execution_document()), ("error", {})]))) == []
    )


def test_prompts_for_input_while_rendering_to_completion(capsys: pytest.CaptureFixture[str]) -> None:
    prompted: list[str] = []
    running = make_execution_document("running", asks=[INPUT_REQUEST])
    events = [
        ("execution", running),
        ("line", {"step": "approve", "text": "well?"}),
        ("step", make_step_document("approve", 0, "running")),
        ("execution", running),
    ]
    released: list[tuple[str, Document]] = []

    class Waiting(FakeSource):
        def events(self) -> Iterator[tuple[str, Document]]:
            yield from super().events()
            while not prompted:
                yield "other", {}
            yield from released

    released.append(("execution", make_execution_document("completed")))
    final = watch_execution_live(Waiting(events), lambda ask: prompted.append(ask["step"]))
    assert (final["status"], prompted) == ("completed", ["approve"])
    assert "✓ ETL pipeline  completed" in capsys.readouterr().out
