"""`type: shell` steps, which run a script."""

import os
import re
import shutil
import tempfile
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import lru_cache
from pathlib import Path
from typing import Any, ClassVar, Final, Literal

import anyio.to_thread
from pydantic import BaseModel, ConfigDict, Field, field_validator
from pydantic_core import PydanticSerializationError, from_json, to_json

from coterie.engine.context import ExecutionContext
from coterie.engine.failures import ConfigurationFailure, ExitFailed, TemporaryFailure, ValidationFailure
from coterie.engine.model import Json
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.engine.text_cuts import CUTS
from coterie.sandbox.spawner import (
    CannotStart,
    Exit,
    HeadAndTail,
    LineSplitter,
    SpawnedCommand,
    Spawner,
    Stream,
    SupervisorLost,
)

RESULT_VARIABLE_BYTES_MAX: Final = 8 * 1024
"""Larger results are available only in the results file, because the kernel limits the size of the environment."""

RESULT_VARIABLES_BYTES_MAX: Final = 128 * 1024
"""Maximum total size of the results passed as environment variables."""

INLINE_BYTES_MAX: Final = 1024 * 1024  # larger files are written in a thread instead of the event loop
ERROR_LINES_MAX: Final = 50

_SHELLS: Final[Mapping[str, tuple[str, ...]]] = {
    "sh": ("sh", "-e", "-c"),
    "bash": ("bash", "--noprofile", "--norc", "-e", "-o", "pipefail", "-c"),
}
Text = str | int | float | bool


class ShellConfig(BaseModel):
    """The configuration of a `shell` step."""

    model_config = ConfigDict(extra="forbid")

    run: str = Field(min_length=1, description="The script. It stops at the first command that fails (-e).")
    shell: Literal["sh", "bash"] | list[str] = Field(
        "sh", description="The shell, or a program and its arguments. The script is appended as the last argument."
    )
    env: dict[str, Text] = Field(default_factory=dict, description="Additional environment variables.")
    cwd: str | None = Field(
        None, description="The working directory, relative to the source tree. Defaults to the root of the source tree."
    )
    stdin: Any = Field(None, description="The script's standard input. Values other than strings are passed as JSON.")
    result: Literal["text", "json", "lines", "none"] = Field(
        "text",
        description=(
            "How stdout becomes the step's result: as text without the final newline (text), parsed as JSON "
            "(json), as a list of lines (lines), or not at all (none)."
        ),
    )
    ok_codes: list[int] = Field(default=[0], min_length=1, description="The exit codes that count as success.")

    @field_validator("env")
    @classmethod
    def _validate_env(cls, env: dict[str, Text]) -> dict[str, Text]:
        for name, value in env.items():
            if not name or "=" in name or "\0" in name or "\0" in str(value):
                raise ValueError(
                    f"has an invalid variable {name!r}: names cannot be empty or contain `=`, and NUL is not allowed"
                )
        return env

    @field_validator("shell")
    @classmethod
    def _validate_shell(cls, shell: str | list[str]) -> str | list[str]:
        if not shell:
            raise ValueError("should name a program")
        return shell


class ShellExecutor(StepExecutor[ShellConfig]):
    """Runs a script. Its stdout becomes the step's result, and all of its output goes to the log.

    The results of dependencies are passed in the environment. Small results are in variables such as
    COTERIE_RESULT_FETCH_ROWS (for the step `fetch-rows`), with strings unchanged and other values as JSON. All results
    are in the JSON file that COTERIE_RESULTS points to. Prefer these to templates in `run`, because the shell
    interprets inserted text as code. From the host's environment, the script gets only the variables in the engine's
    settings.

    When the script exits, all processes that it started are terminated.
    """

    config_model: ClassVar[type[BaseModel]] = ShellConfig
    _spawner: Spawner | None = None

    async def execute(self, call: StepCall[ShellConfig]) -> Json:
        """Run the script and return its result.

        If the script fails, raise ExitFailed with the end of stderr. Raise ConfigurationFailure if the program or the
        working directory does not exist.
        """
        config = call.config
        if self._spawner is None:
            self._spawner = await self.services.resources.get(Spawner)
        output = _ScriptOutput(call, self.services.resources.settings.output_bytes_max)
        async with _script_environment(call, self.services.resources.settings.env) as env:
            command = SpawnedCommand(
                argv=_build_argv(config, env),
                env=env,
                cwd=resolve_cwd(call.context, config.cwd),
                stdin=_encode_stdin(config.stdin),
                merged=False,
            )
            exit_ = await _run(self._spawner, command, output)
        if exit_.returncode not in config.ok_codes:
            raise output.build_failure(exit_)
        return output.build_result(config.result)


async def _run(spawner: Spawner, command: SpawnedCommand, output: "_ScriptOutput") -> Exit:
    try:
        return await spawner.run_command(command, output.feed)
    except CannotStart as error:
        if not command.cwd.is_dir():
            raise ConfigurationFailure(f"working directory {command.cwd} does not exist", detail="") from None
        raise ConfigurationFailure(f"cannot start {command.argv[0]}: {error}", detail="") from None
    except SupervisorLost as error:
        raise TemporaryFailure(str(error), detail="") from None
    finally:
        output.flush()


class _ScriptOutput:
    """Collects a script's output: logs each line, and retains stdout for the result and the last lines for errors."""

    def __init__(self, call: StepCall[ShellConfig], bytes_max: int) -> None:
        self._log = call.log
        self._heartbeat: Callable[[str], None] | None = None if call.step.heartbeat_timeout_s is None else call.progress
        self._stdout = HeadAndTail(bytes_max)
        self._splitters: dict[Stream, LineSplitter] = {}
        self._last_lines: dict[Stream, deque[str]] = {}

    def feed(self, stream: Stream, data: bytes) -> None:
        """Process a chunk of output."""
        if stream == 1:
            self._stdout.add(data)
        if stream not in self._splitters:
            self._splitters[stream] = LineSplitter(split_policy=CUTS)
            self._last_lines[stream] = deque(maxlen=ERROR_LINES_MAX)
        for line in self._splitters[stream].feed(data):
            self._add_line(stream, line)
        if self._heartbeat is not None:
            self._heartbeat("")

    def flush(self) -> None:
        """Log any final lines that do not end with a newline."""
        for stream, splitter in self._splitters.items():
            for line in splitter.finish():
                self._add_line(stream, line)

    def _add_line(self, stream: Stream, line: str) -> None:
        self._last_lines[stream].append(line)
        self._log(line)

    def build_result(self, kind: Literal["text", "json", "lines", "none"]) -> Json:
        """Return the step's result. Raise ValidationFailure if `kind` is "json" and stdout is not valid JSON."""
        if kind == "none":
            return None
        if kind == "json":
            return self._parse_json()
        text = self._stdout.value.decode("utf-8", "replace")
        text = text.removesuffix("\n")
        return text if kind == "text" else text.split("\n") if text else []

    def _parse_json(self) -> Json:
        if self._stdout.omitted_bytes:
            raise ValidationFailure(
                f"stdout exceeds output_bytes_max by {self._stdout.omitted_bytes} bytes, so it cannot be "
                f"parsed as JSON",
                detail="",
            )
        try:
            return from_json(self._stdout.value)
        except ValueError as error:
            raise ValidationFailure(f"stdout is not valid JSON: {error}", detail="") from None

    def build_failure(self, exit_: Exit) -> ExitFailed:
        """Build the error for a failed script.

        The message includes the last line of stderr (or stdout), and the detail holds up to ERROR_LINES_MAX final
        lines.
        """
        lines = list(self._last_lines.get(2) or self._last_lines.get(1) or ())
        last = next((line.strip() for line in reversed(lines) if line.strip()), "")
        hint = (
            "; unless the script sent this signal, it may have been killed for running out of memory"
            if exit_.signal == 9
            else ""
        )
        message = f"the script ended with {exit_}{hint}" + (f": {last}" if last else "")
        return ExitFailed(message, exit_.returncode, detail="\n".join(lines))


def resolve_cwd(context: ExecutionContext, cwd: str | None) -> Path:
    """Return a step's working directory.

    `cwd` is relative to the first of these that is set: the source tree, the execution's working directory, and this
    process's current directory.
    """
    base = context.source_dir or context.work_dir or Path(os.getcwd())
    return base / cwd if cwd else base


def _build_argv(config: ShellConfig, env: Mapping[str, str]) -> tuple[str, ...]:
    command = _SHELLS[config.shell] if isinstance(config.shell, str) else config.shell
    return (_find_program(command[0], env.get("PATH", os.defpath)), *command[1:], config.run)


@lru_cache(maxsize=64)
def _find_program(name: str, search_path: str) -> str:
    path = shutil.which(name, path=search_path)
    if path is None:
        raise ConfigurationFailure(f"program {name!r} not found (searched {search_path})", detail="")
    return os.path.abspath(path)


def _encode_stdin(value: Any) -> bytes | None:
    if value is None:
        return None
    return value.encode("utf-8", "surrogatepass") if isinstance(value, str) else to_json(value)


def to_env_value(value: Json) -> str:
    """Convert a value for an environment variable: strings are unchanged, None is empty, and the rest is JSON."""
    if value is None:
        return ""
    return value if isinstance(value, str) else to_json(value, bytes_mode="base64", inf_nan_mode="constants").decode()


@asynccontextmanager
async def _script_environment(call: StepCall[ShellConfig], base: Mapping[str, str]) -> AsyncGenerator[dict[str, str]]:
    """Yield the script's environment. The results file exists until the context exits."""
    env = {**base, **call.context.environment()}
    step_env = {name: to_env_value(value) for name, value in call.config.env.items()}
    if call.context.index is not None:
        env.update(_select_variables({"COTERIE_ITEM": call.context.item}))
    if not call.results:
        yield {**env, **step_env}
        return
    try:
        env.update(_select_variables({_build_variable_name(need): value for need, value in call.results.items()}))
        data = to_json(call.results, bytes_mode="base64", inf_nan_mode="constants")
    except PydanticSerializationError as error:
        raise ConfigurationFailure(f"cannot serialize the result of a dependency as JSON: {error}", detail="") from None
    path = await _write_results_file(data, call.context.work_dir)
    try:
        yield {**env, "COTERIE_RESULTS": path, **step_env}
    finally:
        _remove(path)


def _build_variable_name(step: str) -> str:
    return "COTERIE_RESULT_" + re.sub("[^A-Z0-9_]", "_", step.upper())


def _select_variables(values: Mapping[str, Json]) -> dict[str, str]:
    """Return the values that fit in environment variables, as strings."""
    variables: dict[str, str] = {}
    remaining_bytes = RESULT_VARIABLES_BYTES_MAX
    for name, value in values.items():
        text = to_env_value(value)
        size = len(text.encode("utf-8", "surrogatepass"))
        if size <= min(RESULT_VARIABLE_BYTES_MAX, remaining_bytes) and "\0" not in text:
            variables[name] = text
            remaining_bytes -= size
    return variables


async def _write_results_file(data: bytes, directory: Path | None) -> str:
    if len(data) > INLINE_BYTES_MAX:
        return await anyio.to_thread.run_sync(_write, data, directory)
    return _write(data, directory)


def _write(data: bytes, directory: Path | None) -> str:
    descriptor, path = tempfile.mkstemp(prefix="results-", suffix=".json", dir=directory)
    with open(descriptor, "wb") as file:
        file.write(data)
    return path


def _remove(path: str) -> None:
    Path(path).unlink(missing_ok=True)  # the script may have removed it
