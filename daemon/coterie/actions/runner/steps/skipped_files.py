"""Tells the test runner of a shard which files to skip. Each argument matches exactly one absolute path."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Final

import trio

from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.steps.step_context import StepContext
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.actions.sandbox.isolation.job_processes import Exit, JobCommand
from coterie.actions.sandbox.output_reader import OutputListener
from coterie.actions.sandbox.untrusted_files import open_guarded
from coterie.actions.sandbox.workspace import Workspace
from coterie_protocols.workflow.planning.splits import SKIP_VARIABLE, find_obstacle

ARGUMENTS_BYTES_MAX: Final = 96 * 1024
"""Vitest's arguments, which npm joins into one. Further files run in every shard."""
_NOT_PLANNED: Final = "only a submitted job is split, if its matrix has a `shard` key and is known at the start"
_GLOB_SPECIAL: Final = re.compile(r"[^\w/.\-\x80-\U0010ffff]")
_NO_TESTS: Final = re.compile(r"No test(s| files) found, exiting with code 1|no tests ran")
"""What Jest, Vitest and pytest print. Only pytest has an exit code for it, which a wrapper may replace."""
_PYTEST_NO_TESTS: Final = 5
_JEST_FILTER: Final = """const skipped = new Set({paths});
// Jest 30 expects paths, and earlier versions objects.
module.exports = (paths) => ({{ filtered: paths.filter((p) => !skipped.has(p)).flatMap((p) => [p, {{ test: p }}]) }});
"""


async def build_skip_variables(step: StepContext) -> dict[str, str]:
    """Return the variables that a script asks for. One that is left unset skips nothing."""
    job, variables = step.job, dict[str, str]()
    shard, workspace = None if step.scope.path else job.config.shard, job.config.workspace
    for name, runner in {match[0]: match[1] for match in SKIP_VARIABLE.finditer(step.use.step.run or "")}.items():
        own, skipped = (
            [path for path in paths if path.endswith(".py") == (runner == "PYTEST")]
            for paths in ((shard.own, shard.skipped) if shard else ((), ()))
        )
        if shard is None:
            step.write(f"No test file is skipped: {find_obstacle(job.definition) or _NOT_PLANNED}.")
        elif job.config.task.fencing_token is not None:
            step.write("No test file is skipped: the job is protected, so this step could not be repeated.")
        elif not skipped:
            step.write(
                "No test file is skipped: no durations are recorded, or no other shard has the same matrix values."
            )
        elif not await trio.to_thread.run_sync(_has_any_file, workspace, own, abandon_on_cancel=True):
            step.write("No test file is skipped: none of this shard's own files exists.")
        else:
            root = str(workspace.job_source if workspace.has_fixed_paths else workspace.source.resolve())
            if (container := job.resources.containers.job) is not None:
                root = container.paths.to_container(str(workspace.source))
            variables[name], count = _format_value(step, runner, [f"{root}/{path}" for path in skipped])
            step.write(f"Test files with recorded durations: {len(own)} for this shard, {count} skipped.")
    return variables


async def run_shard(
    step: StepContext, variables: Mapping[str, str], command: JobCommand, listener: OutputListener
) -> Exit:
    """Run a script with the skip `variables`, and again without them if it fails because no test is left.

    Only the test runner knows which tests it selects. Accepting its failure would also pass a suite that has none.
    """
    is_empty = False

    def search(text: str) -> str:
        nonlocal is_empty
        is_empty = is_empty or _NO_TESTS.search(text) is not None
        return text

    searching = replace(
        listener,
        on_line=lambda line: listener.on_line(search(line)),
        on_block=lambda lines: listener.on_block(search(lines)),
    )
    exit_ = await step.job.run(replace(command, env={**command.env, **variables}), searching)
    is_pytest = "COTERIE_PYTEST_SKIP" in variables
    if exit_.ok or not (is_empty or (is_pytest and exit_.code == _PYTEST_NO_TESTS)):
        return exit_
    advice = "" if is_pytest else " If the step starts the runner in several packages, add --passWithNoTests."
    step.write(f"The test runner found no tests for this shard, so the step runs again and skips nothing.{advice}")
    return await step.job.run(command, listener)


def _has_any_file(workspace: Workspace, paths: Sequence[str]) -> bool:
    root = workspace.root.parent.resolve() / workspace.root.name
    for path in paths:
        if file := open_guarded(workspace.source / path, root):
            file.close()
            return True
    return False


def _format_value(step: StepContext, runner: str, paths: Sequence[str]) -> tuple[str, int]:
    """Return the value of a test runner's variable, and the number of files that it skips."""
    if runner == "VITEST":  # it reads globs, and the shell splits the value at spaces
        words = ["--exclude=" + _GLOB_SPECIAL.sub(lambda match: f"\\x{ord(match[0]):02x}", path) for path in paths]
        count = sum(size <= ARGUMENTS_BYTES_MAX for size in accumulate(len(word.encode()) + 3 for word in words))
        return " ".join(words[:count]), count
    name = f"skip_{step.job.allocate_number()}{'.cjs' if runner == 'JEST' else '.txt'}"
    ignored = "".join(f"--ignore={path}\n" for path in paths)
    text = _JEST_FILTER.format(paths=json.dumps(paths)) if runner == "JEST" else ignored
    try:
        step.job.exchange.create(name, text.encode())
    except UnexpectedFile as error:
        raise JobStepFailed(str(error)) from None
    return step.job.exchange.get_path(name), len(paths)
