"""Tests for the task specs and run facts of a submission."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import ACTIONS_MAX, ConcurrencyGroup, RunFacts, TaskSpec
from coterie_protocols.errors import InvalidWorkflow
from coterie_protocols.names import qualify_name
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.cleanup_jobs import may_run_after_cancellation
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.run_options import is_other_platform
from coterie_protocols.workflow.planning.task_specs import build_run_facts, build_task_specs, limit_run_facts
from coterie_protocols.workflow.run_metadata import RunMetadata

TEXT = """
on: push
jobs:
  a: {runs-on: [linux, big], steps: [{run: a}]}
  b:
    needs: a
    if: always()
    continue-on-error: true
    strategy: {max-parallel: 1, matrix: {v: [1, 2]}}
    runs-on: linux
    steps: [{run: a}]
  c: {needs: b, runs-on: mac, strategy: {fail-fast: false, matrix: {v: [1, 2]}}, steps: [{run: a}]}
"""

PLANNED = """
on: push
jobs:
  build:
    runs-on: linux
    strategy: {matrix: {v: [1, 2]}}
    steps: [{uses: Actions/Checkout@v4}, {uses: actions/cache/save@V4}, {uses: ./mine}, {run: make}]
  image: {runs-on: linux, steps: [{uses: "docker://Alpine:3"}]}
  plain: {runs-on: linux, steps: [{run: make}]}
  call: {uses: acme/flows/.github/workflows/deploy.yml@v2}
  own: {uses: ./.github/workflows/own.yml}
"""
CALLED = "on: workflow_call\njobs: {a: {runs-on: linux, steps: [{uses: %s}]}}\n"
FILES = {
    "acme/flows/.github/workflows/deploy.yml@v2": CALLED % "acme/deploy@main",
    "./.github/workflows/own.yml": CALLED % "acme/own@main",
}
GIT = RunMetadata(repository="Acme/App", ref="refs/heads/main")
SUBMISSION = Submission(plan_workflow("ci.yml", PLANNED, event="push", files=FILES), "push", {}, {}, GIT, FILES)
ACTIONS = {
    "build": ("actions/cache@V4", "actions/checkout@v4"),
    "image": ("docker://Alpine:3",),
    "call": ("acme/deploy@main", "acme/flows@v2"),
    "own": ("acme/own@main",),
}


def test_a_task_for_every_job() -> None:
    plan = plan_workflow("ci.yml", TEXT, event="push")
    assert build_task_specs(plan, "job") == (
        TaskSpec("a", "a", (), ("linux", "big")),
        TaskSpec("b (1)", "b", ("a",), ("linux",), True, True, fail_fast=True, max_parallel=1),
        TaskSpec("b (2)", "b", ("a",), ("linux",), True, True, fail_fast=True, max_parallel=1),
        TaskSpec("c (1)", "c", ("b",), ("mac",)),
        TaskSpec("c (2)", "c", ("b",), ("mac",)),
    )


def test_one_task_for_the_whole_run() -> None:
    plan = plan_workflow("ci.yml", TEXT, event="push")
    assert build_task_specs(plan, "run") == (TaskSpec("run", "run", (), ("linux", "big", "mac")),)


def test_label_count_of_a_whole_run_is_bounded() -> None:
    jobs = "".join(f"  j{n}: {{runs-on: l{n}, steps: [{{run: a}}]}}\n" for n in range(33))
    plan = plan_workflow("ci.yml", "on: push\njobs:\n" + jobs, event="push")
    assert len(build_task_specs(plan, "job")) == 33
    with pytest.raises(InvalidWorkflow, match="33 labels"):
        build_task_specs(plan, "run")


def test_number_of_distributed_tasks_is_bounded() -> None:
    matrix = f"{{runs-on: x, strategy: {{matrix: {{n: {list(range(200))}}}}}, steps: [{{run: a}}]}}"
    text = "on: push\njobs:\n" + "".join(f"  j{n}: {matrix}\n" for n in range(6))
    plan = plan_workflow("ci.yml", text, event="push")
    with pytest.raises(InvalidWorkflow, match="1200 jobs after matrix expansion; at most 1024 can be distributed"):
        build_task_specs(plan, "job")
    assert len(build_task_specs(plan, "run")) == 1


def test_specs_include_groups_and_deferred_jobs() -> None:
    text = """
on: push
jobs:
  a: {runs-on: x, concurrency: {group: "Deploy ${{ github.event_name }}", cancel-in-progress: true}, steps: []}
  b: {runs-on: "${{ needs.a.outputs.l }}", needs: a, steps: []}
"""
    first, second = build_task_specs(plan_workflow("ci.yml", text, event="push"), "job")
    assert first.group == ConcurrencyGroup("deploy push", True, 1)
    assert (second.id, second.job, second.deferred) == ("b (...)", "b", True)


def test_a_whole_run_has_the_group_of_its_jobs() -> None:
    job = "{{runs-on: x, concurrency: {}, steps: []}}"
    one, two = job.format("Deploy"), job.format("test")
    (task,) = build_task_specs(plan_workflow("ci.yml", f"on: push\njobs: {{a: {one}, b: {one}}}", event="push"), "run")
    assert task.group == ConcurrencyGroup("deploy", pending_max=100)
    plan = plan_workflow("ci.yml", f"on: push\njobs: {{a: {one}, b: {two}}}", event="push")
    with pytest.raises(InvalidWorkflow, match="2 concurrency groups"):
        build_task_specs(plan, "run")


def test_condition_is_evaluated_before_a_job_takes_its_group() -> None:
    matrix = "{{runs-on: x, strategy: {{matrix: {{n: [1, 2]}}}}, concurrency: d, {}steps: []}}"
    text = f"on: push\njobs: {{a: {matrix.format('if: github.ref, ')}, b: {matrix.format('')}}}"
    tasks = build_task_specs(plan_workflow("ci.yml", text, event="push"), "job")
    assert [task.id for task in tasks] == ["a (...)", "b (1)", "b (2)"]
    assert tasks[0] == TaskSpec("a (...)", "a", (), (), conditional=True, deferred=True)


def test_actions_of_a_job_include_those_of_called_workflows() -> None:
    assert build_run_facts(SUBMISSION, "job") == RunFacts("acme/app", "refs/heads/main", ACTIONS, workflow="ci.yml")
    whole = build_run_facts(SUBMISSION, "run").actions
    assert whole == {"run": tuple(sorted({action for used in ACTIONS.values() for action in used}))}


def test_tags_are_listed_by_job() -> None:
    text = "# P2P: p2p-only\n" + PLANNED.replace("plain: {", "plain: {name: web-scraping, ")
    tagged = replace(SUBMISSION, files={**FILES, "ci.yml": text})
    assert build_run_facts(tagged, "job").tags == {"": ("p2p-only",), "plain": ("web-scraping",)}
    assert build_run_facts(tagged, "run").tags == {"": ("p2p-only", "web-scraping")}
    assert build_run_facts(SUBMISSION, "job").tags == {}


def test_repository_name_includes_its_host() -> None:
    with_origin = replace(SUBMISSION, git=GIT | RunMetadata(origin="github.com/acme/app"))
    assert build_run_facts(with_origin, "job").repository == "github.com/acme/app"
    assert build_run_facts(replace(SUBMISSION, git=RunMetadata()), "job").repository == ""


def test_too_many_actions_are_omitted() -> None:
    most = {f"a/b@{number}" for number in range(ACTIONS_MAX)}
    assert limit_run_facts(RunFacts("r", "", {"a": tuple(most)})).actions is not None
    assert limit_run_facts(RunFacts("r", "", {"a": tuple(most), "b": ("c/d@1",)})) == RunFacts("r")
    assert limit_run_facts(RunFacts("r", "", {"a": ("a/b@" + "v" * 256,)})) == RunFacts("r")


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        *((text, True) for text in ("always()", "${{ Cancelled() }}", "always() && inputs.clean", "!success()")),
        *((text, False) for text in (None, "true", "!cancelled()", "success() || failure()", "cancelled() == false")),
        ("always() && !cancelled() && inputs.clean", False),
    ],
)
def test_only_conditions_that_can_hold_survive_a_cancellation(condition: str | None, expected: bool) -> None:
    assert may_run_after_cancellation(condition) is expected


def test_other_platforms_are_recognized_by_whole_words() -> None:
    assert all(map(is_other_platform, ("windows-11-arm", "macos", "macos-15-large", "depot-macos-14", "win64")))
    assert not any(map(is_other_platform, ("ubuntu-latest", "machine", "wine", "darwinian", "gpu")))


def test_long_names_of_called_jobs_stay_distinct_and_within_the_limit() -> None:
    names = {qualify_name("c" * 200 + " / ", "j" * 190 + suffix) for suffix in "12"}
    assert [len(name) for name in names] == [256, 256]


def test_tasks_have_the_names_that_differ_from_their_ids_while_these_fit() -> None:
    def list_names(name: str, size: int) -> list[str]:
        job = "runs-on: x, steps: [{run: make}]"
        strategy = f"strategy: {{matrix: {{n: {[*range(size)]}}}}}"
        text = f"on: push\njobs: {{a: {{{job}}}, b: {{name: '{name}', {strategy}, {job}}}}}"
        return [task.name for task in build_task_specs(plan_workflow("ci.yml", text, event="push"), "job")]

    assert list_names("Part ${{ matrix.n }}", 2) == ["", "Part 0", "Part 1"]
    assert list_names("Test", 1) == ["", "Test (0)"]
    assert not any(list_names("long " * 50 + "${{ matrix.n }}", 256))
