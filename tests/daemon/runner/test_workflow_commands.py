"""Workflow commands against the tests of GitHub's own runner, where they are at hand, and by hand."""

import json
from pathlib import Path
from typing import Any

import pytest

from conformance.shared_data import CONFORMANCE_DIR, needs_shared_data
from coterie.runner.output.masks import Masker
from coterie.runner.output.problem_matchers import ProblemMatchers
from coterie.runner.output.step_records import StepOutput
from coterie.runner.output.workflow_commands import CommandReader, WorkflowCommand, parse_command
from coterie.runner.steps.step_use import StepEffects
from coterie_protocols.scheduling.step_records import Annotation

CONFORMANCE = CONFORMANCE_DIR / "runner_commands.json"


def cases() -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(CONFORMANCE.read_text())["cases"] if CONFORMANCE.exists() else []
    return found


@needs_shared_data
def test_all_cases_are_there() -> None:
    assert len(cases()) == 14


@pytest.mark.parametrize("case", cases(), ids=lambda case: case["line"])
def test_as_githubs_runner(case: dict[str, Any]) -> None:
    command = parse_command(case["line"], {"do-something"})
    name = case["command"]
    assert command == (None if name is None else WorkflowCommand(name, case["properties"], case["data"]))


def test_names_ignore_case_and_unknown_ones_are_text() -> None:
    assert parse_command("::Do-Something::x", {"do-something"}) == WorkflowCommand("do-something", {}, "x")
    assert parse_command("::other::x", {"do-something"}) is None
    assert parse_command("::do-something", {"do-something"}) is None
    assert parse_command("##[do-something", {"do-something"}) is None


class Talk:
    """A step that says lines."""

    def __init__(self, **env: str) -> None:
        self.lines: list[str] = []
        self.masker = Masker()
        self.output = StepOutput(lambda line: self.lines.append(self.masker.mask(line)))
        self.effects = StepEffects()
        self._reader = CommandReader(self.output, self.effects, self.masker, ProblemMatchers(), Path("/work"), env)

    def say(self, *lines: str) -> list[str]:
        self.lines.clear()
        for line in lines:
            self._reader.handle_line(line)
        return list(self.lines)

    @property
    def failure(self) -> str | None:
        return self._reader.failure


def test_messages_and_groups() -> None:
    talk = Talk()
    assert talk.say("::error file=a.py,line=3,col=1,title=Oops::it%0Abroke") == ["##[error]a.py:3:1: Oops: it\nbroke"]
    assert talk.say("::warning::careful", "::notice title=N::see") == ["##[warning]careful", "##[notice]N: see"]
    assert talk.say("::group::Build", "in", "::endgroup::") == ["##[group]Build", "in", "##[endgroup]"]


def test_debug_is_silent_until_asked_for() -> None:
    assert Talk().say("::debug::x") == []
    assert Talk(RUNNER_DEBUG="1").say("::debug::x") == ["##[debug]x"]


def test_masks_hold_from_the_next_line_in_every_spelling() -> None:
    talk = Talk()
    assert talk.say("hunter22", "::add-mask::hunter22", "a hunter22 b", "aHVudGVyMjI=") == [
        "hunter22",
        "a *** b",
        "***",
    ]
    assert talk.say("::add-mask::one%0Atwo words", "just two words") == ["just ***"]
    assert talk.say("::add-mask:: ") == ["##[warning]Can't add secret mask for empty string in ##[add-mask] command."]
    assert talk.say('::add-mask::say "x"', '{"a": "say \\"x\\""}', "say%20%22x%22") == ['{"a": "***"}', "***"]


def test_base64_of_a_mask_is_found_at_every_offset() -> None:
    import base64

    masker = Masker()
    masker.add("correct horse")
    for prefix in (b"", b"u", b"us"):
        encoded = base64.b64encode(prefix + b"correct horse" + b"!").decode()
        assert "***" in masker.mask(encoded)


def test_stopped_commands_are_text_until_the_token() -> None:
    talk = Talk()
    said = talk.say("::stop-commands::tOken1", "::set-output name=a::b", "::other::", "::token1::", "::notice::on")
    assert said == [
        "::stop-commands::tOken1",
        "::set-output name=a::b",
        "::other::",
        "::token1::",
        "##[notice]on",
    ]
    assert talk.effects.outputs == {}


@pytest.mark.parametrize("token", ["", "debug", "pause-logging"])
def test_bad_stop_tokens_fail(token: str) -> None:
    talk = Talk()
    talk.say(f"::stop-commands::{token}", "::set-output name=a::b")
    assert talk.failure is not None
    assert talk.effects.outputs == {"a": "b"}


def test_deprecated_outputs_and_state() -> None:
    talk = Talk()
    said = talk.say("::set-output name=a::1%0A2", "::save-state name=s::t")
    assert [line.partition(" command")[0] for line in said] == [
        "##[warning]The `set-output`",
        "##[warning]The `save-state`",
    ]
    assert (talk.effects.outputs, talk.effects.state) == ({"a": "1\n2"}, {"s": "t"})
    talk.say("::set-output::x")
    assert talk.failure == "Required field 'name' is missing in ##[set-output] command."
    assert [each.message for each in talk.output.annotations.items if each.level == "error"] == [
        "Unable to process command '::set-output::x' successfully.",
        talk.failure,
    ]


def test_unsecure_commands_fail_unless_allowed() -> None:
    talk = Talk()
    assert "The `set-env` command is disabled" in talk.say("::set-env name=A::b")[1]
    assert talk.failure is not None
    talk = Talk(ACTIONS_ALLOW_UNSECURE_COMMANDS="true")
    talk.say("::set-env name=A::b", "::add-path::/x")
    assert (talk.effects.env, talk.effects.path, talk.failure) == ({"A": "b"}, ["/x"], None)
    said = talk.say("::set-env name=node_options::b")
    assert said == ["##[error]Can't update NODE_OPTIONS environment variable using ::set-env:: command."]
    assert (talk.effects.env, talk.failure) == ({"A": "b"}, None)


def test_echo_shows_commands() -> None:
    talk = Talk()
    assert talk.say("::echo::on", "::endgroup::", "::echo::off", "::endgroup::") == [
        "::endgroup::",
        "##[endgroup]",
        "::echo::off",
        "##[endgroup]",
    ]
    assert talk.say("::echo::on", "::add-mask::hunter22", "::group::x", "::notice::n") == [
        "::add-mask::***",
        "::group::x",
        "##[group]x",
        "##[notice]n",
    ]
    talk.say("::echo::maybe")
    assert talk.failure is not None


def test_a_token_that_stops_commands_cannot_be_learnt_from_the_log() -> None:
    talk = Talk()
    assert talk.say("::stop-commands::a8f4c2e9") == ["::stop-commands::***"]
    assert talk.say("::a8f4c2e9::") == ["::***::"]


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
def test_places_as_github_takes_them(
    properties: str, line: int | None, end_line: int | None, column: int | None, end_column: int | None
) -> None:
    talk = Talk()
    talk.say(f"::warning file=/work/src/a.py,{properties}::x")
    [annotation] = talk.output.annotations.items
    assert annotation == Annotation("warning", "x", "", "src/a.py", line, end_line, column, end_column)


def test_ten_of_each_level_are_kept() -> None:
    talk = Talk()
    assert len(talk.say(*["::error::e", "::warning::w", "::notice::" + "n" * 5000] * 20)) == 60
    kept = [annotation.level for annotation in talk.output.annotations.items]
    assert {level: kept.count(level) for level in set(kept)} == {"error": 10, "warning": 10, "notice": 10}
    assert max(len(annotation.message) for annotation in talk.output.annotations.items) == 4096
