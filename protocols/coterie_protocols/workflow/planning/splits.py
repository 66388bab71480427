"""Divides the test files of a job among its shards, by their recorded durations.

A shard skips the files of the other shards, and runs everything else. A test is therefore lost only if its file's shard
does not run, would not run that test anyway, or has another assignment. A job is split only if the plan rules that out.
The plan cannot tell what a script does, so a shard also checks its own report.
"""

import hashlib
import heapq
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, field, replace
from itertools import groupby
from typing import Final, cast

from coterie_protocols.errors import UserError, format_truncated_list
from coterie_protocols.names import CALL_SEPARATOR, qualify_name
from coterie_protocols.scheduling.tasks.step_records import TEST_FILES_MAX, TEST_TEXT_CHARS_MAX, JobTests
from coterie_protocols.workflow.context_paths import find_expression_paths
from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.template import OPEN, split_template, to_condition_source
from coterie_protocols.workflow.model import JOBS_MAX, PlannedJob, Step, Submission
from coterie_protocols.workflow.planning.deferred_jobs import evaluate_call_arguments, plan_call
from coterie_protocols.workflow.planning.run_options import will_run
from coterie_protocols.workflow.planning.static_contexts import build_static_contexts, build_strategy_context

SHARD_KEY: Final = "shard"
SKIP_VARIABLE: Final = re.compile(r"COTERIE_(PYTEST|VITEST|JEST)_SKIP")
FILE_OVERHEAD_MS: Final = 50
"""The time to load a file, which test times omit."""
ASSIGNED_CHARS_MAX: Final = 1_000_000
"""The total length of the paths and known skips in a plan. Further suites are not divided."""
CALLS_MAX: Final = 32
"""The calls of reusable workflows that are planned early to find suites. A matrix can multiply them."""
_PER_SHARD: Final = re.compile(rf"matrix|matrix\.{SHARD_KEY}(\..*)?|strategy(\.job-index)?", re.IGNORECASE)
_FROM_STEPS: Final = re.compile(r"(steps|env)(\..*)?", re.IGNORECASE)
_PER_TASK: Final = re.compile(r"needs(\..*)?|github(\.run_attempt)?", re.IGNORECASE)
"""The context paths for which the tasks of a called workflow can see different values."""

Assignment = Mapping[str, tuple[str, ...]]
"""The files of each shard of a suite, by job ID."""


@dataclass(frozen=True, slots=True)
class Suite:
    """The jobs of a matrix that differ only in `shard`. `id` identifies it across runs, and `job` is the job's key."""

    id: str
    job: str
    shards: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Shard:
    """One job's part of a suite. Paths are relative to the workspace, and the slowest files come first."""

    suite: str
    own: tuple[str, ...]
    skipped: tuple[str, ...]
    known_skips: str = ""


@dataclass(slots=True)
class SuiteHistory:
    """What the shards of a suite have reported in one run."""

    durations: dict[str, int] = field(default_factory=dict[str, int])
    skip_ids: set[str] = field(default_factory=set[str])

    def add(self, tests: JobTests) -> None:
        for path, ms in tests.durations.items():
            self.durations[path] = min(ms, self.durations.get(path, ms))
        self.skip_ids.update(tests.skip_ids.split())


def find_suites(submission: Submission) -> list[Suite]:
    """Return the suites of the jobs that ask to be split and can be, including those of called workflows."""
    suites: list[Suite] = []
    workflows, calls = [(submission, "")], 0
    for workflow, prefix in workflows:
        for key, matrix in groupby(workflow.plan.jobs, lambda job: job.job):
            jobs = [job for job in matrix if not job.deferred and will_run(job, workflow.options)]
            if jobs and jobs[0].call is None:
                suites += _group_shards(jobs, prefix, qualify_name(prefix, key))
            for job in jobs:
                if job.call and calls < CALLS_MAX and not _reads(_PER_TASK, job.call.with_):
                    calls += 1
                    contexts = build_static_contexts(workflow)
                    contexts |= {"matrix": dict(job.matrix), "strategy": build_strategy_context(job.strategy)}
                    with suppress(UserError):  # the error is reported when the job runs
                        called = plan_call(workflow, job, evaluate_call_arguments(job.call, contexts))
                        workflows.append((called, qualify_name(prefix, job.id) + CALL_SEPARATOR))
    return suites[:JOBS_MAX]


def _group_shards(jobs: Sequence[PlannedJob], prefix: str, key: str) -> list[Suite]:
    if find_obstacle(jobs[0]):
        return []
    (step,) = filter(_asks_to_split, jobs[0].steps)
    groups: dict[str, list[str]] = {}
    for job in jobs:
        others = {name: value for name, value in job.matrix.items() if name.lower() != SHARD_KEY}
        if len(others) < len(job.matrix):
            settings = job.labels, job.environment, repr(job.continue_on_error), job.defaults.working_directory
            text = json.dumps([key, others, settings, step.run, step.working_directory], sort_keys=True)
            groups.setdefault(hashlib.sha256(text.encode()).hexdigest()[:32], []).append(prefix + job.id)
    return [Suite(suite, key, tuple(shards)) for suite, shards in groups.items()]


def _asks_to_split(step: Step) -> bool:
    return SKIP_VARIABLE.search(step.run or "") is not None


def find_obstacle(job: PlannedJob) -> str:
    """Return why the definition of a job does not allow splitting it, or an empty string."""
    asking = [index for index, step in enumerate(job.steps) if _asks_to_split(step)]
    if len(asking) != 1:
        return "exactly one of the job's own steps must use the variable"
    steps = job.steps[: asking[0] + 1]
    conditions = [f"{OPEN} {to_condition_source(step.if_)} }}}}" for step in steps if step.if_]
    parts = [job.defaults, job.container, *job.services.values(), *(replace(step, name=None) for step in steps)]
    if _reads(_PER_SHARD, [job.env, conditions, [astuple(part) for part in parts if part]]):
        return "the shards might run different tests, because the job reads `matrix.shard` in or before this step"
    if steps[-1].if_ and (_reads(_FROM_STEPS, conditions[-1]) or "hashfiles" in conditions[-1].lower()):
        return "a shard might skip this step, because its `if` depends on what earlier steps have done"
    return ""


def _reads(paths: re.Pattern[str], templates: object) -> bool:
    try:
        parts = [part for text in _iter_strings(templates) for part in split_template(text) if part.is_expression]
        expressions = [parse_expression(part.text) for part in parts]
        return any(paths.fullmatch(path) for expression in expressions for path in find_expression_paths(expression))
    except UserError:
        return True


def _iter_strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for item in cast("Collection[object]", value.items() if isinstance(value, Mapping) else value):
            yield from _iter_strings(item)


def assign_suites(submission: Submission, suites: Sequence[Suite], history: Mapping[str, SuiteHistory]) -> Submission:
    """Return the submission with its `splits` and `known_skips`, given what is known of each suite by its ID."""
    splits: dict[str, Assignment] = {}
    known_skips: dict[str, str] = {}
    chars = 0
    for suite in suites:
        splits[suite.id] = assign_files(suite.shards, {})
        if suite.id not in history or len(suite.shards) == 1:
            continue
        known = history[suite.id]
        skip_ids = " ".join(sorted(known.skip_ids))
        chars += sum(map(len, known.durations)) + len(skip_ids)
        if chars <= ASSIGNED_CHARS_MAX:
            splits[suite.id] = assign_files(suite.shards, known.durations)
            known_skips[suite.id] = skip_ids
    return replace(submission, splits=splits, known_skips=known_skips)


def assign_files(shards: Sequence[str], durations: Mapping[str, int]) -> Assignment:
    """Give the slowest file to the shard with the least work, until none is left. Idle shards repeat the fastest file.

    Skipping a path also skips everything below it, so a path that is another's directory is left out.
    """
    valid = [path for path in durations if is_plain_path(path)]
    directories = {path[: slash.start()] for path in valid for slash in re.finditer("/", path)}
    files = sorted(set(valid) - directories, key=lambda path: (-durations[path], path))[:TEST_FILES_MAX]
    loads, own = [(0, index) for index in range(len(shards))], [list[str]() for _ in shards]
    for path in files:
        load, index = loads[0]
        heapq.heapreplace(loads, (load + durations[path] + FILE_OVERHEAD_MS, index))
        own[index].append(path)
    return {shard: tuple(paths or files[-1:]) for shard, paths in zip(shards, own, strict=True)}


def is_plain_path(path: str) -> bool:
    """Return whether a path is relative, is the only spelling of its file, and fits on one line."""
    is_normal = {"", ".", ".."}.isdisjoint(path.split("/")) and "\\" not in path
    return is_normal and path.isprintable() and path == path.strip() and len(path) <= TEST_TEXT_CHARS_MAX


def find_shard(
    splits: Mapping[str, Assignment], job: str, matrix: Collection[str], known_skips: Mapping[str, str]
) -> Shard | None:
    """Return a job's part of its suite, provided that all of the suite's shards are among the job IDs in `matrix`."""
    for suite, assignment in splits.items():
        if job in assignment and assignment.keys() <= set(matrix):
            own = set(assignment[job])
            ranked = sorted((rank, path) for files in assignment.values() for rank, path in enumerate(files))
            skipped = tuple(dict.fromkeys(path for _, path in ranked if path not in own))
            return Shard(suite, assignment[job], skipped, known_skips.get(suite, ""))
    return None


def explain_missing_share(shard: Shard, existing: Collection[str], tests: JobTests | None) -> str:
    """Return why a shard's report does not show that it ran its share, or "". `existing` has its files that exist."""
    if tests is None:
        return "the shard wrote no JUnit report"
    missing = [path for path in shard.own if path in existing and path not in tests.durations]
    if missing:
        return f"the shard's report lacks {format_truncated_list(missing)}"
    if not set(shard.known_skips.split()).issuperset(tests.skip_ids.split()):
        return "the shard skipped tests that were not skipped when the durations were recorded"
    return ""
