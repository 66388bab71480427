"""Tests that processing step output and workflow text takes linear time, not quadratic time."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from coterie.actions.runner.output.matcher_file import BadMatcher, estimate_expanded_chars, read_matchers
from coterie.actions.runner.output.step_records import StepRecords, StepResult
from coterie.actions.runner.steps.environment_files import parse_key_values, parse_paths, prepend_paths
from coterie_protocols.scheduling.tasks.step_records import Annotation
from support.growth import WorkloadFactory, has_linear_cpu_time, has_linear_line_count


def make_path_workload(count: int) -> Callable[[], object]:
    text = "".join(f"/opt/tool-{number}\n" for number in range(count))
    return lambda: prepend_paths(["/opt/old"], parse_paths(text))


def make_pair_workload(count: int) -> Callable[[], object]:
    text = "".join(f"name-{number}=value\n" for number in range(count))
    return lambda: dict(parse_key_values(text))


def make_heredoc_workload(count: int) -> Callable[[], object]:
    text = "".join(f"name-{number}<<END\nvalue\nEND\n" for number in range(count))
    return lambda: dict(parse_key_values(text))


def make_long_heredoc_workload(count: int) -> Callable[[], object]:
    return lambda: dict(parse_key_values("name<<END\n" + "value\n" * count + "END\n"))


@pytest.mark.parametrize(
    "work", [make_path_workload, make_pair_workload, make_heredoc_workload, make_long_heredoc_workload]
)
def test_environment_files_are_read_in_linear_time(work: WorkloadFactory) -> None:
    assert has_linear_line_count(work)


@pytest.mark.slow
def test_matchers_are_read_in_linear_time(tmp_path: Path) -> None:
    def work(count: int) -> Callable[[], object]:
        path = tmp_path / f"{count}.json"
        pattern = [{"regexp": "x", "message": 0}]
        path.write_text(
            json.dumps({"problemMatcher": [{"owner": f"{n // 2}", "pattern": pattern} for n in range(count)]})
        )

        def read() -> None:
            with suppress(BadMatcher):
                read_matchers(path)

        return read

    assert has_linear_cpu_time(work, 1_000)


@pytest.mark.slow
def test_steps_are_recorded_in_linear_time() -> None:
    def work(count: int) -> Callable[[], object]:
        records = StepRecords(lambda: 0)
        annotations = (Annotation("error", "it broke"),)
        results = [
            StepResult(("a", f"{n}"), "main", "t", "success", "success", 0.0, "", annotations, "text" * 10)
            for n in range(count)
        ]
        return lambda: [records.record("job", result) for result in results]

    assert has_linear_cpu_time(work, 2_000)


def test_expressions_are_measured_in_linear_time() -> None:
    assert has_linear_cpu_time(lambda count: lambda: estimate_expanded_chars("[" * count), 1_000)
