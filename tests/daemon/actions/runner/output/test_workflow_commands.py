"""Tests workflow commands with handwritten cases and, if available, the test cases of GitHub's runner."""

import json
from pathlib import Path
from typing import Any

import pytest

from conformance.shared_data import CONFORMANCE_DIR, needs_shared_data
from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.output.problem_matchers import ProblemMatchers
from coterie.actions.runner.output.step_records import StepOutput
from coterie.actions.runner.output.workflow_commands import CommandReader, WorkflowCommand, parse_command
from coterie.actions.runner.steps.step_use import StepEffects
from coterie_protocols.scheduling.tasks.step_records import Annotation

CONFORMANCE = CONFORMANCE_DIR / "runner_commands.json"


def load_cases() -> list[dict[str, Any]]:
    cases: list[dict[str, Any]] = json.loads(CONFORMANCE.read_text())["cases"] if CONFORMANCE.exists() else []
    return cases


@needs_shared_data
def test_all_conformance_cases_are_loaded() -> None:
    assert len(load_cases()) == 14


@needs_shared_data
@pytest.mark.parametrize("case", load_cases(), ids=lambda case: case["line"])
def test_parsing_matches_the_github_runner(case: dict[str, Any]) -> None:
    command = parse_command(case["line"], {"do-something"})
    name = case["command"]
    assert command == (None if name is None else WorkflowCommand(name, case["properties"], case["data"]))


def test_names_are_case_insensitive_and_unknown_commands_are_text() -> None:
    assert parse_command("::Do-Something::x", {"do-something"}) == WorkflowCommand("do-something", {}, "x")
    assert parse_command("::other::x", {"do-something"}) is None
    assert parse_command("::do-something", {"do-something"}) is None
    assert parse_command("##[do-something", {"do-something"}) is None


class StepHarness:
    """A step with a command reader that records its masked output."""

    def __init__(self, **env: str) -> None:
        self.lines: list[str] = []
        self.masker = Masker()
        self.output = StepOutput(lambda line: self.lines.append(self.masker.mask(line)))
        self.effects = StepEffects()
        self._reader = CommandReader(self.output, self.effects, self.masker, ProblemMatchers(), Path("/work"), env)

    def emit(self, *lines: str) -> list[str]:
        self.lines.clear()
        for line in lines:
            self._reader.handle_line(line)
        return list(self.lines)

    @property
    def failure(self) -> str | None:
        return self._reader.failure


def test_messages_and_groups() -> None:
    step = StepHarness()
    assert step.emit("::error file=a.py,line=3,col=1,title=Oops::it%0Abroke") == ["##[error]a.py:3:1: Oops: it\nbroke"]
    assert step.emit("::warning::careful", "::notice title=N::see") == ["##[warning]careful", "##[notice]N: see"]
    assert step.emit("::group::Build", "in", "::endgroup::") == ["##[group]Build", "in", "##[endgroup]"]


def test_debug_output_requires_runner_debug() -> None:
    assert StepHarness().emit("::debug::x") == []
    assert StepHarness(RUNNER_DEBUG="1").emit("::debug::x") == ["##[debug]x"]


def test_add_mask_applies_to_later_lines_in_all_encodings() -> None:
    step = StepHarness()
    assert step.emit("hunter22", "::add-mask::hunter22", "a hunter22 b", "aHVudGVyMjI=") == [
        "hunter22",
        "a *** b",
        "***",
    ]
    assert step.emit("::add-mask::one%0Atwo words", "just two words") == ["just ***"]
    assert step.emit("::add-mask:: ") == ["##[warning]Can't add secret mask for empty string in ##[add-mask] command."]
    assert step.emit('::add-mask::say "x"', '{"a": "say \\"x\\""}', "say%20%22x%22") == ['{"a": "***"}', "***"]


def test_base64_of_a_mask_is_found_at_every_offset() -> None:
    import base64

    masker = Masker()
    masker.add("correct horse")
    for prefix in (b"", b"u", b"us"):
        encoded = base64.b64encode(prefix + b"correct horse" + b"!").decode()
        assert "***" in masker.mask(encoded)


def test_stopped_commands_are_text_until_the_token() -> None:
    step = StepHarness()
    lines = step.emit("::stop-commands::tOken1", "::set-output name=a::b", "::other::", "::token1::", "::notice::on")
    assert lines == [
        "::stop-commands::tOken1",
        "::set-output name=a::b",
        "::other::",
        "::token1::",
        "##[notice]on",
    ]
    assert step.effects.outputs == {}


@pytest.mark.parametrize("token", ["", "debug", "pause-logging"])
def test_bad_stop_tokens_fail(token: str) -> None:
    step = StepHarness()
    step.emit(f"::stop-commands::{token}", "::set-output name=a::b")
    assert step.failure is not None
    assert step.effects.outputs == {"a": "b"}


def test_deprecated_outputs_and_state() -> None:
    step = StepHarness()
    lines = step.emit("::set-output name=a::1%0A2", "::save-state name=s::t")
    assert [line.partition(" command")[0] for line in lines] == [
        "##[warning]The `set-output`",
        "##[warning]The `save-state`",
    ]
    assert (step.effects.outputs, step.effects.state) == ({"a": "1\n2"}, {"s": "t"})
    step.emit("::set-output::x")
    assert step.failure == "Required field 'name' is missing in ##[set-output] command."
    assert [annotation.message for annotation in step.output.annotations.items if annotation.level == "error"] == [
        "Unable to process command '::set-output::x' successfully.",
        step.failure,
    ]


def test_unsecure_commands_fail_unless_allowed() -> None:
    step = StepHarness()
    assert "The `set-env` command is disabled" in step.emit("::set-env name=A::b")[1]
    assert step.failure is not None
    step = StepHarness(ACTIONS_ALLOW_UNSECURE_COMMANDS="true")
    step.emit("::set-env name=A::b", "::add-path::/x")
    assert (step.effects.env, step.effects.path, step.failure) == ({"A": "b"}, ["/x"], None)
    lines = step.emit("::set-env name=node_options::b")
    assert lines == ["##[error]Can't update NODE_OPTIONS environment variable using ::set-env:: command."]
    assert (step.effects.env, step.failure) == ({"A": "b"}, None)


def test_echo_shows_commands() -> None:
    step = StepHarness()
    assert step.emit("::echo::on", "::endgroup::", "::echo::off", "::endgroup::") == [
        "::endgroup::",
        "##[endgroup]",
        "::echo::off",
        "##[endgroup]",
    ]
    assert step.emit("::echo::on", "::add-mask::hunter22", "::group::x", "::notice::n") == [
        "::add-mask::***",
        "::group::x",
        "##[group]x",
        "##[notice]n",
    ]
    step.emit("::echo::maybe")
    assert step.failure is not None


def test_stop_token_is_masked_in_the_log() -> None:
    step = StepHarness()
    assert step.emit("::stop-commands::a8f4c2e9") == ["::stop-commands::***"]
    assert step.emit("::a8f4c2e9::") == ["::***::"]


@pytest.mark.parametrize(
    ("properties", "line", "end_line", "column", "end_column"),
    [
        ("line=3,endLine=5,col=2", 3, 5, None, None),
        ("line=3,col=2,endColumn=9", 3, None, 2, 9),
        ("endLine=5", 5, 5, None, None),
        ("line=3,endColumn=9", 3, None, 9, 9),
        ("col=2", None, None, None, None),
        ("line=5,endLine=3", None, None, None, None),
        ("line=5,col=9,endColumn=3", 5, None, None, None),
        ("line=x,col=2", None, None, None, None),
    ],
)
def test_annotation_positions_are_normalized_as_on_github(
    properties: str, line: int | None, end_line: int | None, column: int | None, end_column: int | None
) -> None:
    step = StepHarness()
    step.emit(f"::warning file=/work/src/a.py,{properties}::x")
    [annotation] = step.output.annotations.items
    assert annotation == Annotation("warning", "x", "", "src/a.py", line, end_line, column, end_column)


def test_annotations_are_limited_to_ten_per_level() -> None:
    step = StepHarness()
    assert len(step.emit(*["::error::e", "::warning::w", "::notice::" + "n" * 5000] * 20)) == 60
    levels = [annotation.level for annotation in step.output.annotations.items]
    assert {level: levels.count(level) for level in set(levels)} == {"error": 10, "warning": 10, "notice": 10}
    assert max(len(annotation.message) for annotation in step.output.annotations.items) == 4096


@pytest.mark.parametrize("command", ["set-output name=n{}", "save-state name=n{}", "set-env name=n{}", "add-path {}"])
def test_the_values_that_commands_store_are_limited(command: str) -> None:
    step = StepHarness(ACTIONS_ALLOW_UNSECURE_COMMANDS="true")
    step.emit(*(f"::{command.format(number)}::{'x' * 2**20}" for number in range(10)))
    effects = step.effects
    assert len([*effects.outputs, *effects.state, *effects.env, *effects.path]) == 7
    assert "more than" in (step.failure or "")
