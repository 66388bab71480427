"""Tells the test runner of a shard which files to skip. Each argument matches exactly one absolute path."""

import hashlib
import json
import re
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import accumulate
from typing import Final

from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.jobs.contexts import JobConfig
from coterie.actions.runner.steps.shard_check import check_share, find_existing_files
from coterie.actions.runner.steps.step_context import StepContext
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie_protocols.workflow.planning.splits import SKIP_VARIABLE, Shard, find_obstacle

ARGUMENTS_BYTES_MAX: Final = 96 * 1024
"""Vitest's arguments, which npm joins into one. Further files run in every shard."""
_NOT_PLANNED: Final = "only a submitted job is split, if its matrix has a `shard` key and is known at the start"
_GLOB_SPECIAL: Final = re.compile(r"[^\w/.\-\x80-\U0010ffff]")
_JEST_FILTER: Final = """const skipped = new Set({paths});
// Jest 30 expects paths, and earlier versions objects.
module.exports = (paths) => ({{ filtered: paths.filter((p) => !skipped.has(p)).flatMap((p) => [p, {{ test: p }}]) }});
"""


@asynccontextmanager
async def split_step(step: StepContext) -> AsyncGenerator[Mapping[str, str]]:
    """Yield the variables that a script asks for, and check its reports afterwards. An unset variable skips nothing."""
    job = step.job
    runners = {match[0]: match[1] for match in SKIP_VARIABLE.finditer(step.use.step.run or "")}
    if not runners:
        yield {}
        return
    shard = job.config.shard
    if shard is None or step.scope.path:
        step.write(f"No test file is skipped: {find_obstacle(job.definition) or _NOT_PLANNED}.")
        yield {}
        return
    variables: dict[str, str] = {}
    for name, runner in runners.items():
        if value := await _build_value(step, shard, runner):
            variables[name] = value
    async with AsyncExitStack() as stack:
        if variables and job.resources.debugger is None:  # a debug run is not a result
            await stack.enter_async_context(check_share(job, shard))
        # This ends before the check, which reads only the reports that were written meanwhile.
        stack.enter_context(job.reports.watch_tests())
        yield variables


async def _build_value(step: StepContext, shard: Shard, runner: str) -> str:
    own = _select_test_files(shard.own, runner)
    skipped = _select_test_files(shard.skipped, runner)
    if obstacle := await _find_skip_obstacle(step.job.config, own, skipped):
        step.write(f"No test file is skipped: {obstacle}.")
        return ""
    workspace = step.job.config.workspace
    root = str(workspace.job_source if workspace.has_fixed_paths else workspace.source.resolve())
    if (container := step.job.resources.containers.job) is not None:
        root = container.paths.to_container(str(workspace.source))
    value, count = _format_value(step, runner, [f"{root}/{path}" for path in skipped])
    step.write(f"Test files with recorded durations: {len(own)} for this shard, {count} skipped.")
    return value


def _select_test_files(paths: Sequence[str], runner: str) -> list[str]:
    return [path for path in paths if path.endswith(".py") == (runner == "PYTEST")]


async def _find_skip_obstacle(config: JobConfig, own: Sequence[str], skipped: Sequence[str]) -> str:
    if config.task.fencing_token is not None:
        return "the job is protected, so it could not be repeated"
    if not config.is_whole_task:
        return "the job shares its task with other jobs, so it could not be repeated"
    if config.task.attempt > 1:
        return "only a job's first attempt skips files"
    if not skipped:
        return "no durations are recorded, or no other shard has the same matrix values"
    if not await find_existing_files(config.workspace, own):
        return "none of this shard's own files exists"
    return ""


def _format_value(step: StepContext, runner: str, paths: Sequence[str]) -> tuple[str, int]:
    """Return the value of a test runner's variable, and the number of files that it skips."""
    if runner == "VITEST":  # it reads globs, and the shell splits the value at spaces
        words = ["--exclude=" + _GLOB_SPECIAL.sub(lambda match: f"\\x{ord(match[0]):02x}", path) for path in paths]
        count = sum(size <= ARGUMENTS_BYTES_MAX for size in accumulate(len(word.encode()) + 3 for word in words))
        return " ".join(words[:count]), count
    ignored = "".join(f"--ignore={path}\n" for path in paths)
    text = _JEST_FILTER.format(paths=json.dumps(paths)) if runner == "JEST" else ignored
    # A task cache sees the arguments, but not the content of a file outside the workspace.
    digest = hashlib.sha256(text.encode()).hexdigest()[:16]
    name = f"skip_{step.job.allocate_number()}_{digest}{'.cjs' if runner == 'JEST' else '.txt'}"
    try:
        step.job.exchange.create(name, text.encode())
    except UnexpectedFile as error:
        raise JobStepFailed(str(error)) from None
    return step.job.exchange.get_path(name), len(paths)
