"""Executes the workflow commands in a step's output, and passes the other lines to problem matchers.

Source: actions/runner, src/Runner.Worker/{ActionCommandManager,Handlers/OutputManager}.cs and ActionCommand.cs.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final, cast

from coterie.actions.runner.jobs.hosted_tools import explain_missing_programs
from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.output.matcher_file import BadMatcher, MatcherFile, read_matchers
from coterie.actions.runner.output.problem_matchers import MatcherTooSlow, ProblemMatchers
from coterie.actions.runner.output.step_records import StepOutput, build_annotation
from coterie.actions.runner.steps.environment_files import ENV_BLOCKED, FILE_BYTES_MAX
from coterie.actions.runner.steps.step_use import StepEffects
from coterie.formats.command_escapes import BRACKET_ESCAPES, DATA_ESCAPES, PROPERTY_ESCAPES, unescape
from coterie.sandbox.output_reader import OutputListener
from coterie.sandbox.untrusted_files import FILE_SYSTEM_ROOT
from coterie.system.symlinks import resolve_links
from coterie_protocols.scheduling.tasks.step_records import Level


@dataclass(frozen=True, slots=True)
class WorkflowCommand:
    """A parsed workflow command. The command name and property names are case-insensitive and stored in lower case."""

    name: str
    properties: Mapping[str, str]
    data: str


COMMANDS: Final = frozenset(
    (
        *("add-mask", "add-matcher", "add-path", "debug", "echo", "endgroup", "error", "group", "notice"),
        *("remove-matcher", "save-state", "set-env", "set-output", "stop-commands", "warning"),
    )
)
UNSECURE_VARIABLE: Final = "ACTIONS_ALLOW_UNSECURE_COMMANDS"
UNSECURE_STOP_VARIABLE: Final = "ACTIONS_ALLOW_UNSECURE_STOPCOMMAND_TOKENS"
DEBUG_VARIABLE: Final = "RUNNER_DEBUG"
NEVER_ECHOED: Final = frozenset(("add-mask", "debug", "error", "notice", "warning"))
DEPRECATED: Final = (
    "The `{}` command is deprecated and will be disabled soon. Please upgrade to using Environment Files. For more "
    "information see: https://github.blog/changelog/"
    "2022-10-11-github-actions-deprecating-save-state-and-set-output-commands/"
)
DISABLED: Final = (
    "The `{}` command is disabled. Please upgrade to using Environment Files or opt into unsecure command execution by "
    f"setting the `{UNSECURE_VARIABLE}` environment variable to `true`. For more information see: "
    "https://github.blog/changelog/2020-10-01-github-actions-deprecating-set-env-and-add-path-commands/"
)
BAD_TOKEN: Final = (
    "You cannot use a endToken that is an empty string, the string 'pause-logging', or another workflow command. For "
    "more information see: https://docs.github.com/actions/learn-github-actions/workflow-commands-for-github-actions"
    "#example-stopping-and-starting-workflow-commands or opt into insecure command execution by setting the "
    f"`{UNSECURE_STOP_VARIABLE}` environment variable to `true`."
)
_STORING_COMMANDS: Final = frozenset(("set-output", "save-state", "set-env", "add-path"))
_NO_HINTS: Final[Mapping[str, str]] = {}
_MASKED_TOKEN_CHARS_MIN: Final = 7
"""Shorter stop-commands tokens are not masked, because they could be ordinary words in the log."""


class BadCommand(Exception):
    """A workflow command cannot be executed. The step fails with this message."""


class CommandReader:
    """Processes the output of one step and stores the results in `effects` and `output`.

    `failure` is the error of the first failed command, which fails the step regardless of its exit code. `explanations`
    holds the `failure_hints` whose messages appeared in the output, and `missing_programs` holds installation
    instructions. `to_host` translates the paths that the step prints, which must lead into `readable_root`.
    """

    def __init__(
        self,
        output: StepOutput,
        effects: StepEffects,
        masker: Masker,
        matchers: ProblemMatchers,
        workspace: Path,
        env: Mapping[str, str],
        failure_hints: Mapping[str, str] = _NO_HINTS,
        to_host: Callable[[str], str] = str,
        explanations: dict[str, None] | None = None,
        readable_root: Path = FILE_SYSTEM_ROOT,
    ) -> None:
        self.failure: str | None = None
        self.explanations = {} if explanations is None else explanations
        self.missing_programs: dict[str, None] = {}
        self._to_host = to_host
        self._readable_root = readable_root
        self._failure_hints = failure_hints
        self._output = output
        self._effects = effects
        self._masker = masker
        self._matchers = matchers
        self._workspace = workspace
        self._env = env
        self._debug = env.get(DEBUG_VARIABLE) == "1"
        self._echo = self._debug
        self._stop_token = ""
        self._stored_chars = 0
        matchers.start_step()

    def create_listener(self) -> OutputListener:
        """Create the listener for the step's process."""
        return OutputListener(self.handle_line, self.handle_block, self._masker, self._masker.index_pending)

    def handle_block(self, lines: str) -> bool:
        """Handle several lines as a batch if they need no parsing or matching. Return whether they were handled."""
        if self._matchers or "::" in lines or "##[" in lines:
            return False
        self._collect_hints(lines)
        self._output.write(lines)
        return True

    def handle_line(self, line: str) -> None:
        self._collect_hints(line)
        if "::" not in line and "##[" not in line:
            self._handle_plain_line(line)
            return
        command = parse_command(line, (self._stop_token,) if self._stop_token else COMMANDS)
        if command is None:
            self._handle_plain_line(line)
        elif self._stop_token:
            self._output.write(line)
            self._stop_token = ""
        else:
            self._handle_command(command, line)

    def _collect_hints(self, lines: str) -> None:
        for printed, explanation in self._failure_hints.items():
            if printed in lines:
                self.explanations[explanation] = None
        self.missing_programs.update(dict.fromkeys(explain_missing_programs(lines)))

    @cached_property
    def _real_workspace(self) -> Path:
        """A step can replace the workspace with a symlink, and annotations name the files that they find in it."""
        path = resolve_links(self._workspace)
        return path if path and path.is_relative_to(self._readable_root) else self._readable_root

    def _handle_plain_line(self, line: str) -> None:
        if not self._matchers:
            self._output.write(line)
            return
        try:
            problem = self._matchers.match(line, self._real_workspace, self._to_host)
        except MatcherTooSlow as error:
            self._output.warning(str(error))
            problem = None
        if problem is None:
            self._output.write(line)
        else:
            self._output.annotate(*problem)

    def _handle_command(self, command: WorkflowCommand, line: str) -> None:
        if self._echo and command.name not in NEVER_ECHOED:
            self._output.write(line)
        try:
            self._execute(command, line)
        except (BadCommand, BadMatcher) as error:
            shown = command.name if command.name in NEVER_ECHOED else line.strip()
            self._output.error(f"Unable to process command '{shown}' successfully.")
            self._output.error(str(error))
            self.failure = self.failure or str(error)

    def _execute(self, command: WorkflowCommand, line: str) -> None:
        if command.name in _STORING_COMMANDS:  # they have the limit of the files that replace them
            self._stored_chars += len(line)
            if self._stored_chars > FILE_BYTES_MAX:
                raise BadCommand(f"the step's commands store more than {FILE_BYTES_MAX} characters; use an artifact")
        match command.name:
            case "add-mask":
                self._add_mask(command.data)
            case "set-output" | "save-state":
                self._output.warning(DEPRECATED.format(command.name))
                target = self._effects.outputs if command.name == "set-output" else self._effects.state
                target[_require_name(command)] = command.data
            case "set-env" | "add-path":
                self._change_environment(command)
            case "stop-commands":
                self._stop_commands(command.data, line)
            case "echo":
                self._set_echo(command.data)
            case "debug":
                if self._debug:
                    self._output.write(f"##[debug]{command.data}")
            case "add-matcher":
                self._add_matcher(command.data)
            case "remove-matcher":
                self._remove_matcher(command.properties.get("owner", ""), command.data)
            case "group":
                self._output.write(f"##[group]{command.data}")
            case "endgroup":
                self._output.write("##[endgroup]")
            case _:
                self._annotate(command)

    def _annotate(self, command: WorkflowCommand) -> None:
        level = cast(Level, command.name)  # only annotation commands remain
        properties = {**command.properties, "file": self._to_host(command.properties.get("file", ""))}
        self._output.annotate(build_annotation(level, command.data, properties, self._workspace))

    def _add_mask(self, value: str) -> None:
        if not value.strip():
            self._output.warning("Can't add secret mask for empty string in ##[add-mask] command.")
            return
        if self._echo:
            self._output.write("::add-mask::***")
        self._masker.add(value)

    def _change_environment(self, command: WorkflowCommand) -> None:
        if self._env.get(UNSECURE_VARIABLE, "").lower() != "true":
            raise BadCommand(DISABLED.format(command.name))
        if command.name == "add-path":
            if not command.data:
                raise BadCommand("the path must not be empty")
            self._effects.path.append(command.data)
            return
        name = _require_name(command)
        if name.upper() in ENV_BLOCKED:
            self._output.error(f"Can't update {name.upper()} environment variable using ::set-env:: command.")
        else:
            self._effects.env[name] = command.data

    def _stop_commands(self, token: str, line: str) -> None:
        is_bad = not token or token.lower() in COMMANDS or token.lower() == "pause-logging"
        if is_bad and self._env.get(UNSECURE_STOP_VARIABLE, "").lower() != "true":
            raise BadCommand(BAD_TOKEN)
        self._stop_token = token.lower()
        if len(token) >= _MASKED_TOKEN_CHARS_MIN:
            self._masker.add(token)
        self._output.write(line)

    def _set_echo(self, data: str) -> None:
        word = data.strip().lower()
        if word not in ("on", "off"):
            raise BadCommand(
                f"Invalid echo command value. Possible values can be: 'on', 'off'. Current value is: '{data}'."
            )
        self._echo = word == "on"

    def _read_matchers(self, file: str) -> tuple[MatcherFile, ...]:
        return read_matchers(self._workspace / self._to_host(file), self._readable_root)

    def _add_matcher(self, file: str) -> None:
        if not file:
            self._output.warning("File path must be specified.")
            return
        self._matchers.add(self._read_matchers(file))

    def _remove_matcher(self, owner: str, file: str) -> None:
        if bool(owner) == bool(file):
            self._output.warning(
                "Either specify an owner name or a file path in ##[remove-matcher] command. Both values cannot be set."
                if owner
                else "Either an owner name or a file path must be specified in ##[remove-matcher] command."
            )
            return
        self._matchers.remove([owner] if owner else [matcher.owner for matcher in self._read_matchers(file)])


def _require_name(command: WorkflowCommand) -> str:
    name = command.properties.get("name", "")
    if not name:
        raise BadCommand(f"Required field 'name' is missing in ##[{command.name}] command.")
    return name


def parse_command(line: str, registered: Collection[str]) -> WorkflowCommand | None:
    """Parse a line of output as a command, or return None. Only the lower-case names in `registered` are commands."""
    if "::" not in line and "##[" not in line:
        return None
    return _parse_colons(line, registered) or _parse_brackets(line, registered)


def _parse_colons(line: str, registered: Collection[str]) -> WorkflowCommand | None:
    line = line.lstrip()
    if not line.startswith("::"):
        return None
    head, end, data = line[2:].partition("::")
    name, _, properties = head.partition(" ")
    if not end or name.lower() not in registered:
        return None
    pairs = _parse_properties(properties.strip(), ",", PROPERTY_ESCAPES)
    return WorkflowCommand(name.lower(), pairs, unescape(data, DATA_ESCAPES))


def _parse_brackets(line: str, registered: Collection[str]) -> WorkflowCommand | None:
    _, start, remainder = line.partition("##[")
    head, end, data = remainder.partition("]")
    name, _, properties = head.partition(" ")
    if not start or not end or name.lower() not in registered:
        return None
    pairs = _parse_properties(properties.strip(), ";", BRACKET_ESCAPES)
    return WorkflowCommand(name.lower(), pairs, unescape(data, BRACKET_ESCAPES))


def _parse_properties(text: str, separator: str, escapes: tuple[tuple[str, str], ...]) -> dict[str, str]:
    pairs = (part.partition("=") for part in text.split(separator))
    return {name.strip().lower(): unescape(value, escapes) for name, _, value in pairs if name and value}
