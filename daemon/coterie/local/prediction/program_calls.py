"""Finds the programs that a step calls, also through the repository's scripts, Makefiles and package.json."""

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import dropwhile
from pathlib import Path
from typing import Final

from coterie.local.prediction.job_steps import ReachableStep
from coterie.local.prediction.shell_commands import parse_script
from coterie.runner.built_in.version_file import get_nested
from coterie.runner.job_helpers.as_root import parse_sudo_arguments
from coterie.sandbox.untrusted_files import read_guarded

FILE_BYTES_MAX: Final = 512 * 1024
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

    `is_conditional` and `may_fail` are as in `ShellCommand`, and include those of the step.
    """

    program: str
    arguments: tuple[str, ...]
    is_conditional: bool
    may_fail: bool
    user: str = ""


def find_calls(step: ReachableStep, root: Path) -> list[ProgramCall]:
    """Return a step's calls in order. A program for which the step looks first, as with `command -v`, may fail."""
    shell = next(iter(step.shell.split()), "")
    start = ProgramCall(shell, (), step.is_conditional, step.may_fail)
    finder = _CallFinder(root.resolve())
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


class _CallFinder:
    def __init__(self, root: Path) -> None:
        self._root = root
        self._followed: set[tuple[str, str]] = set()
        self.functions: set[str] = set()
        self.optional: set[str] = set()

    def scan(self, text: str, caller: ProgramCall, directory: str) -> Iterator[ProgramCall]:
        if (text, directory) in self._followed or len(self._followed) > SCRIPTS_MAX:
            return
        self._followed.add((text, directory))
        script = parse_script(text)
        self.functions |= script.functions
        for command in script.commands:
            is_conditional = caller.is_conditional or command.is_conditional
            context = replace(caller, is_conditional=is_conditional, may_fail=caller.may_fail or command.may_fail)
            for call in self._unwrap(command.words, context):
                if call.program in ("cd", "pushd") and call.arguments:
                    directory = _join(directory, call.arguments[-1])
                yield call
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
            is_inline = any(re.fullmatch(r"-\w*c\w*", argument) for argument in call.arguments)
            yield from self.scan(operands[0] if is_inline else self._read(directory, operands[0]), call, directory)
        elif call.program == "make":
            yield from self._follow_make(call, directory)
        elif call.program in ("npm", "pnpm", "yarn") and operands:
            name = operands[1] if operands[0] in ("run", "run-script") and operands[1:] else operands[0]
            with suppress(ValueError, RecursionError):  # the package manager reports an invalid file
                script = get_nested(json.loads(self._read(directory, "package.json")), "scripts", name)
                if isinstance(script, str) and (call.program != "npm" or operands[0] not in ("ci", "install")):
                    yield from self.scan(script, call, directory)
        elif "/" in call.program and _SHEBANG.match(text := self._read(directory, call.program)):
            yield from self.scan(text, call, directory)

    def _follow_make(self, call: ProgramCall, directory: str) -> Iterator[ProgramCall]:
        file, targets, overrides, arguments = "Makefile", list[str](), dict[str, str](), iter(call.arguments)
        for argument in arguments:
            if argument == "-C":
                directory = _join(directory, next(arguments, "."))
            elif argument == "-f":
                file = next(arguments, file)
            elif "=" in argument:
                overrides[argument.partition("=")[0]] = argument.partition("=")[2]
            elif not argument.startswith("-"):
                targets.append(argument)
        text = self._read(directory, file).replace("\\\n", " ") + "\n"
        has_conditions = re.search(r"^ *ifn?(?:eq|def)\b", text, re.MULTILINE) is not None
        for recipe in _list_recipes(text, targets, overrides):
            yield from self.scan(recipe, replace(call, is_conditional=call.is_conditional or has_conditions), directory)

    def _read(self, directory: str, path: str) -> str:
        """Return a file of the repository, or an empty string."""
        data = (
            read_guarded(self._root / _join(directory, path), self._root, FILE_BYTES_MAX) if "\0" not in path else b""
        )
        return (data or b"").decode("utf-8", "replace")


def _list_recipes(text: str, targets: list[str], overrides: dict[str, str]) -> list[str]:
    """Return the recipes of explicit targets and their prerequisites as shell scripts, with prerequisites first."""
    variables = {"MAKE": "make", **dict(_MAKE_VARIABLE.findall(text)), **overrides}
    rules: dict[str, tuple[list[str], str]] = {}
    for names, prerequisites, recipe in _MAKE_RULE.findall(text):
        for name in names.split():
            earlier = rules.get(name, ([], ""))
            rules[name] = ([*earlier[0], *prerequisites.split()], earlier[1] + recipe)
    reached = targets or [name for name in rules if not name.startswith(".")][:1]
    for target in reached:  # it grows
        reached += [name for name in rules.get(target, ([], ""))[0] if name not in reached][
            : SCRIPTS_MAX - len(reached)
        ]

    def expand(match: re.Match[str]) -> str:
        return "$" if match[0] == "$$" else variables.get(match[1], "$UNKNOWN")

    recipes = (_MAKE_REFERENCE.sub(expand, rules[target][1]) for target in reversed(reached) if target in rules)
    return [re.sub(r"(?m)^\t[@+]*(?:-.*)?", "", recipe) for recipe in recipes]
