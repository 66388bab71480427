"""Finds the programs that a step calls, also through the repository's scripts, Makefiles and package.json."""

import json
import os
import re
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import dropwhile
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.as_root import parse_sudo_arguments
from coterie.actions.runner.job_helpers.setup.version_files import get_nested
from coterie.features.prediction.job_steps import ReachableStep
from coterie.features.prediction.known_values import UNKNOWN, VALUES_CHARS_MAX
from coterie.features.prediction.shell_commands import parse_script
from coterie.sandbox.untrusted_files import read_guarded

FILE_BYTES_MAX: Final = 512 * 1024
JOB_BYTES_MAX: Final = 2 * 1024 * 1024
"""The limit on what one job reads from the repository. Each attempt counts as at least `_READ_BYTES_MIN`."""
_READ_BYTES_MIN: Final = 1024
DIRECTORY_CHARS_MAX: Final = 1024
SCRIPTS_MAX: Final = 50
"""The maximum number of scripts and recipes that are followed from one step."""
WRAPPERS_MAX: Final = 8
SHELLS: Final = ("bash", "sh", "dash", "zsh")
_WRAPPERS: Final = ("command", "env", "exec", "nice", "nohup", "time", "timeout", "xargs", "xvfb-run", "stdbuf")
_LOOKUPS: Final = ("which", "type", "hash")
_WRAPPER_ARGUMENT: Final = re.compile(r"-.*|\w+=.*|[\d.]+[smhd]?|\{\}", re.DOTALL)
_WORKSPACE: Final = re.compile(r"\$(?:GITHUB_WORKSPACE|\{GITHUB_WORKSPACE\})(?:/|$)")
_SHEBANG: Final = re.compile(rf"#![^\n]*\b(?:{'|'.join(SHELLS)})\b")
_MAKE_VARIABLE: Final = re.compile(r"^([\w.-]+)[ \t]*[:?]{0,2}=[ \t]*([^\n#]*)", re.MULTILINE)
_MAKE_RULE: Final = re.compile(r"^([^\s:=#][^:=#\n]*):(?![:=])([^\n#]*).*\n((?:(?:\t.*|#.*|)\n)*)", re.MULTILINE)
_MAKE_REFERENCE: Final = re.compile(r"\$\$|\$[({]([^(){}]*)[)}]")


@dataclass(frozen=True, slots=True)
class ProgramCall:
    """A program and its arguments. `user` is the one that `sudo` selects, or empty without `sudo`.

    `is_conditional` and `may_fail` are as in `ShellCommand`, and include those of the step. The working `directory` is
    relative to the workspace. `variables` are those of the `Script` that makes the call.
    """

    program: str
    arguments: tuple[str, ...]
    is_conditional: bool
    may_fail: bool
    user: str = ""
    directory: str = "."
    variables: Mapping[str, str] = field(default_factory=dict[str, str], compare=False)

    @property
    def engine_arguments(self) -> tuple[str, ...]:
        """The arguments of a container engine's client, with `docker-compose` read as `docker compose`."""
        return ("compose", *self.arguments) if self.program == "docker-compose" else self.arguments


class RepositoryFiles:
    """The files that the steps of one job call. They are empty once `JOB_BYTES_MAX` is used up."""

    def __init__(self, root: Path) -> None:
        self._root = root.resolve()
        self._remaining_bytes = JOB_BYTES_MAX

    def read(self, directory: str, path: str) -> str:
        """Return a file of the repository, or an empty string."""
        if self._remaining_bytes <= 0:
            return ""
        data = read_guarded(self._root / _join(directory, path), self._root, FILE_BYTES_MAX) or b""
        self._remaining_bytes -= max(len(data), _READ_BYTES_MIN)
        return data.decode("utf-8", "replace")

    def charge(self, text: str) -> str:
        """Count text that was expanded from a file as if it had been read. Return it if it is within the limit."""
        self._remaining_bytes -= len(text)
        return text if self._remaining_bytes > 0 else ""


def find_calls(step: ReachableStep, files: RepositoryFiles) -> list[ProgramCall]:
    """Return a step's calls in order. A program for which the step looks first, as with `command -v`, may fail."""
    shell = next(iter(step.shell.split()), "")
    start = ProgramCall(shell, (), step.is_conditional, step.may_fail)
    finder = _CallFinder(files)
    is_shell_script = os.path.basename(shell) in ("", *SHELLS)
    calls = list(finder.scan(step.script, start, _join(".", step.directory))) if is_shell_script else []
    return [
        replace(call, may_fail=call.may_fail or call.program in finder.optional)
        for call in (*([start] if shell else []), *calls)
        if call.program not in finder.functions
    ]


def _join(directory: str, path: str) -> str:
    """Return a path relative to the workspace."""
    match = _WORKSPACE.match(path)
    return os.path.normpath(path[match.end() :] if match else os.path.join(directory, path))


@dataclass(frozen=True, slots=True)
class _Directories:
    """The directories of one shell. `saved` is what `popd` restores."""

    current: str
    previous: str
    saved: "_Directories | None" = None

    def apply(self, call: ProgramCall) -> "_Directories":
        if call.program == "popd" and self.saved:
            return replace(self.saved, previous=self.current)
        if call.program not in ("cd", "pushd") or not call.arguments:
            return self
        target = self.previous if call.arguments[-1] == "-" else _join(self.current, call.arguments[-1])
        return _Directories(target[:DIRECTORY_CHARS_MAX], self.current, self if call.program == "pushd" else self.saved)


class _CallFinder:
    def __init__(self, files: RepositoryFiles) -> None:
        self._files = files
        self._followed: set[tuple[str, str]] = set()
        self.functions: set[str] = set()
        self.optional: set[str] = set()

    def scan(self, text: str, caller: ProgramCall, directory: str) -> Iterator[ProgramCall]:
        if (text, directory) in self._followed or len(self._followed) > SCRIPTS_MAX:
            return
        self._followed.add((text, directory))
        script = parse_script(text)
        self.functions |= script.functions
        shells: dict[tuple[object, ...], _Directories] = {(): _Directories(directory, directory)}
        for command in script.commands:
            shell = parent = command.subshells
            while parent not in shells:
                parent = parent[:-1]
            shells[shell] = shells[parent]
            is_conditional = caller.is_conditional or command.is_conditional
            context = replace(caller, is_conditional=is_conditional, may_fail=caller.may_fail or command.may_fail)
            for call in self._unwrap(command.words, context):
                shells[shell] = shells[shell].apply(call)
                directory = shells[shell].current
                yield replace(call, directory=directory, variables=script.variables)
                yield from self._follow(call, directory)

    def _unwrap(self, words: Sequence[str], context: ProgramCall) -> Iterator[ProgramCall]:
        """Yield a command, and then the one that it runs if it is a wrapper such as `sudo` or `timeout`."""
        for _ in range(WRAPPERS_MAX):
            if not words:
                return
            program, *arguments = words
            if program in _LOOKUPS or (program == "command" and arguments[:1] in (["-v"], ["-V"])):
                self.optional.update(arguments)
                return
            if program == "sudo":
                options, arguments = parse_sudo_arguments(arguments)
                context = replace(context, user=options.get("u", "root"))
            else:
                yield replace(context, program=program, arguments=tuple(arguments))
            words = [*dropwhile(_WRAPPER_ARGUMENT.fullmatch, arguments)] if program in ("sudo", *_WRAPPERS) else []

    def _follow(self, call: ProgramCall, directory: str) -> Iterator[ProgramCall]:
        operands = [argument for argument in call.arguments if not argument.startswith("-") and argument != "pipefail"]
        if call.program in (*SHELLS, ".", "source") and operands:
            is_inline = any(re.fullmatch(r"-(?=\w*c)\w+", argument) for argument in call.arguments)
            yield from self.scan(
                operands[0] if is_inline else self._files.read(directory, operands[0]), call, directory
            )
        elif call.program == "make":
            yield from self._follow_make(call, directory)
        elif call.program in ("npm", "pnpm", "yarn") and operands:
            name = operands[1] if operands[0] in ("run", "run-script") and operands[1:] else operands[0]
            with suppress(ValueError, RecursionError):  # the package manager reports an invalid file
                script = get_nested(json.loads(self._files.read(directory, "package.json")), "scripts", name)
                if isinstance(script, str) and (call.program != "npm" or operands[0] not in ("ci", "install")):
                    yield from self.scan(script, call, directory)
        elif "/" in call.program and _SHEBANG.match(text := self._files.read(directory, call.program)):
            yield from self.scan(text, call, directory)

    def _follow_make(self, call: ProgramCall, directory: str) -> Iterator[ProgramCall]:
        file, targets, overrides, arguments = "Makefile", list[str](), dict[str, str](), iter(call.arguments)
        for argument in arguments:
            if argument == "-C":
                directory = _join(directory, next(arguments, "."))[:DIRECTORY_CHARS_MAX]
            elif argument == "-f":
                file = next(arguments, file)
            elif "=" in argument:
                overrides[argument.partition("=")[0]] = argument.partition("=")[2]
            elif not argument.startswith("-"):
                targets.append(argument)
        text = self._files.read(directory, file).replace("\\\n", " ") + "\n"
        has_conditions = re.search(r"^ *ifn?(?:eq|def)\b", text, re.MULTILINE) is not None
        caller = replace(call, is_conditional=call.is_conditional or has_conditions)
        for recipe in _list_recipes(text, targets, overrides):
            yield from self.scan(self._files.charge(recipe), caller, directory)


def _list_recipes(text: str, targets: list[str], overrides: dict[str, str]) -> Iterator[str]:
    """Yield the recipes of explicit targets and their prerequisites as shell scripts, with prerequisites first."""
    variables = {"MAKE": "make", **dict(_MAKE_VARIABLE.findall(text)), **overrides}
    rules: list[tuple[str, str, str]] = _MAKE_RULE.findall(text)
    numbers: dict[str, list[int]] = {}
    for number, (names, _, _) in enumerate(rules):
        for name in names.split():
            numbers.setdefault(name, []).append(number)
    pending = deque(targets or [name for name in numbers if not name.startswith(".")][:1])
    has_one_shell = ".ONESHELL" in numbers  # otherwise, each line has its own
    reached: dict[int, None] = {}
    while pending and len(reached) < SCRIPTS_MAX:
        for number in numbers.pop(pending.popleft(), ()):
            if number not in reached:
                reached[number] = None
                pending += rules[number][1].split()
    for number in reversed([*reached][:SCRIPTS_MAX]):
        recipe = re.sub(r"(?m)^\t[@+]*(?:-.*)?", "", _expand_variables(rules[number][2], variables))
        yield recipe if has_one_shell else re.sub(r"(?m)^.+", r"( \g<0>\n);", recipe)


def _expand_variables(recipe: str, variables: dict[str, str]) -> str:
    remaining = VALUES_CHARS_MAX

    def expand(match: re.Match[str]) -> str:
        nonlocal remaining
        value = "$" if match[0] == "$$" else variables.get(match[1], UNKNOWN)
        remaining -= len(value)
        return value if remaining >= 0 else UNKNOWN

    return _MAKE_REFERENCE.sub(expand, recipe)
