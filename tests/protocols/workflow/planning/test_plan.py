"""Tests for turning a workflow's text into the tasks of a run."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.workflow.model import Concurrency, Expr, Plan, PlannedJob, Strategy
from coterie_protocols.workflow.planning.plan import UnplannableWorkflow, parse_triggers, plan_workflow
from support.growth import has_linear_line_count

STEPS = "steps: [{run: a}]"


def plan(text: str, **inputs: str) -> Plan:
    return plan_workflow("ci.yml", "on: workflow_dispatch\n" + text, inputs=inputs)


def by_id(planned: Plan) -> dict[str, PlannedJob]:
    return {job.id: job for job in planned.jobs}


def list_problems(text: str) -> list[str]:
    with pytest.raises(UnplannableWorkflow) as caught:
        plan_workflow("ci.yml", text, event="push")
    assert len(caught.value.problems) == len(caught.value.message.splitlines())
    return caught.value.message.splitlines()


def test_jobs_are_ordered_by_needs_regardless_of_case_and_file_order() -> None:
    jobs = {"C": "needs: [B, a], ", "b": "needs: A, ", "A": ""}
    planned = plan("jobs:\n" + "".join(f"  {key}: {{{needs}runs-on: x, {STEPS}}}\n" for key, needs in jobs.items()))
    assert [(job.id, job.stage, job.needs_jobs) for job in planned.jobs] == [
        ("A", 0, ()),
        ("b", 1, ("A",)),
        ("C", 2, ("b", "A")),
    ]


MATRIX = f"""
jobs:
  test:
    strategy:
      max-parallel: 2
      matrix:
        py: [3.10, "3.11"]
        os: [linux, mac]
        include: [{{py: "3.11", os: mac, last: true}}]
    runs-on: ["${{{{ matrix.os }}}}", Self-Hosted]
    continue-on-error: ${{{{ matrix.last == true }}}}
    timeout-minutes: ${{{{ strategy.job-index + 1 }}}}
    {STEPS}
  after: {{needs: test, runs-on: x, {STEPS}}}
"""


def test_every_matrix_combination_is_a_task() -> None:
    jobs = by_id(plan(MATRIX.replace("strategy.job-index + 1", "fromJSON('[5, 6, 7, 8]')[strategy.job-index]")))
    cells = ["test (3.1, linux)", "test (3.1, mac)", "test (3.11, linux)", "test (3.11, mac)"]
    assert list(jobs) == [*cells, "after"]
    assert jobs["after"].needs == tuple(cells)
    assert jobs["after"].needs_jobs == ("test",)
    last = jobs["test (3.11, mac)"]
    assert last.matrix == {"py": "3.11", "os": "mac", "last": True}
    assert last.labels == ("mac", "self-hosted")
    assert last.strategy == Strategy(True, 3, 4, 2)
    assert (last.continue_on_error, last.timeout_minutes) == (True, 8)
    assert jobs[cells[0]].continue_on_error is False


def test_matrix_can_be_computed_from_known_values() -> None:
    text = """on:
  workflow_dispatch: {inputs: {versions: {default: '["1", "2"]'}, big: {type: boolean}}}
jobs:
  a:
    strategy:
      matrix:
        v: ${{ fromJSON(inputs.versions) }}
        os: [linux, "${{ fromJSON('[7, 8]') }}"]
        "${{ insert }}": {k: ["${{ inputs.big }}"]}
    name: ${{ matrix.v }} on ${{ matrix.os }}
    runs-on: x
    steps: [{run: a}]
"""
    planned = plan_workflow("ci.yml", text, inputs={"versions": "[3]", "big": "true"})
    assert [job.matrix for job in planned.jobs] == [
        {"v": 3, "os": "linux", "k": True},
        {"v": 3, "os": 7, "k": True},
        {"v": 3, "os": 8, "k": True},
    ]
    assert planned.jobs[1].name == "3 on 7"
    assert planned.jobs[1].id == "a (3, 7, true)"


def test_names_include_the_combination_and_ids_stay_unique_and_short() -> None:
    include = f"[{{v: 1}}, {{v: 1}}, {{v: {'y' * 200}}}]"
    text = f"jobs: {{a: {{name: Test, runs-on: x, strategy: {{matrix: {{include: {include}}}}}, {STEPS}}}}}"
    planned = plan(text)
    assert [job.name for job in planned.jobs][:2] == ["Test (1)", "Test (1)"]
    assert [job.id for job in planned.jobs][:2] == ["a (1)", "a (1) #2"]
    assert (len(planned.jobs[2].id), len(planned.jobs[2].name)) == (200, 100)


@pytest.mark.parametrize(
    ("runs_on", "labels"),
    [
        ("Linux", ("linux",)),
        ("[a, B, A]", ("a", "b")),
        ("{labels: [a, b]}", ("a", "b")),
        ("{labels: a}", ("a",)),
        ("\"${{ github.event_name == 'push' && 'p' || 'd' }}\"", ("d",)),
        ('"${{ fromJSON(\'[\\"q\\", \\"r\\"]\') }}"', ("q", "r")),
    ],
)
def test_labels_are_evaluated(runs_on: str, labels: tuple[str, ...]) -> None:
    assert plan(f"jobs:\n  a:\n    runs-on: {runs_on}\n    {STEPS}").jobs[0].labels == labels


def test_limits_that_depend_on_other_jobs_stay_expressions() -> None:
    text = """
jobs:
  a: {runs-on: x, steps: []}
  b:
    needs: a
    runs-on: x
    timeout-minutes: ${{ needs.a.outputs.t }}
    continue-on-error: ${{ needs.a.outputs.c }}
    steps: []
"""
    job = by_id(plan(text))["b"]
    assert job.timeout_minutes == Expr("needs.a.outputs.t")
    assert job.continue_on_error == Expr("needs.a.outputs.c")


@pytest.mark.parametrize(
    "body",
    [
        "runs-on: '${{ needs.a.outputs.l }}'",
        "runs-on: x, name: 'B ${{ needs.a.result }}'",
        "runs-on: x, strategy: {matrix: {v: '${{ fromJSON(needs.a.outputs.m) }}'}}",
        "runs-on: x, strategy: {max-parallel: '${{ fromJSON(needs.a.outputs.m) }}'}",
        "runs-on: x, concurrency: '${{ needs.a.outputs.g }}'",
        "runs-on: x, environment: '${{ needs.a.outputs.e }}'",
    ],
)
def test_other_dependencies_on_job_outputs_are_deferred(body: str) -> None:
    planned = plan(
        f"jobs: {{a: {{runs-on: x, {STEPS}}}, b: {{needs: a, {body}, {STEPS}}}, c: {{needs: b, runs-on: x}}}}"
    )
    deferred = planned.jobs[1]
    assert (deferred.id, deferred.job, deferred.deferred, deferred.needs) == ("b (...)", "b", True, ("a",))
    assert planned.jobs[2].needs == ("b (...)",)
    assert not planned.jobs[2].deferred


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("needs: b", "ci.yml:3:14: Job 'a' depends on unknown job 'b'."),
        ("needs: a", "ci.yml:3:14: Job 'a' depends on job 'a' which creates a cycle in the dependency graph. (a -> a)"),
        ("strategy: {matrix: {v: []}}", "ci.yml:3:30: Matrix vector 'v' does not contain any values"),
        ("strategy: {matrix: '${{ secrets.m }}'}", "ci.yml:3:31: Unrecognized named-value: 'secrets'."),
        ("strategy: {matrix: {v: ['${{ fromJSON(1, 2) }}']}}", "ci.yml:3:36: Too many parameters supplied"),
    ],
)  # fmt: skip
def test_planning_problems_have_a_position(body: str, message: str) -> None:
    lines = list_problems(f"on: push\njobs:\n  a: {{{body}, runs-on: x, {STEPS}}}")
    assert any(line.startswith(message) for line in lines), lines


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("strategy: {fail-fast: '${{ 1 }}'}", "Unexpected value '1'"),
        ("strategy: {matrix: {v: '${{ fromJSON(github.event.list) }}'}}", "empty input"),
        ("strategy: {matrix: '${{ github.event_name }}'}", "Unexpected value 'push'"),
        ("strategy: {matrix: {v: ['a ${{ fromJSON(1.2.3) }}']}}", ""),
        ("strategy: {max-parallel: '${{ true }}', matrix: {v: [1]}}", "Unexpected value 'true'"),
        ("timeout-minutes: '${{ github.nothing_such }}x'", "Unexpected value 'x'"),
        ("continue-on-error: '${{ 1 }}'", "Unexpected value '1'"),
        (
            "environment: '${{ matrix.none }}', runs-on: '${{ matrix.none }}'",
            "'runs-on' must be a label or a list of labels",
        ),
    ],
)
def test_job_with_invalid_expression_values_fails_on_its_own(body: str, message: str) -> None:
    """As on GitHub, its `if` can still skip it, and the other jobs continue."""
    runs_on = "" if "runs-on" in body else ", runs-on: x"
    text = f"on: push\njobs:\n  a: {{{body}{runs_on}, {STEPS}}}\n  b: {{runs-on: x, {STEPS}}}"
    if not message:
        assert list_problems(text)  # a syntax error in an expression invalidates the whole file
        return
    planned = plan_workflow("ci.yml", text, event="push")
    assert [(job.id, job.deferred) for job in planned.jobs] == [("a (...)", True), ("b", False)]
    assert planned.warnings[0].message.startswith(f"job 'a' will fail unless it is skipped: {message}")


@pytest.mark.parametrize("runs_on", ["''", "[]", "[a, {b: c}]"])
def test_a_job_needs_labels(runs_on: str) -> None:
    assert len(list_problems(f"on: push\njobs:\n  a: {{runs-on: {runs_on}, {STEPS}}}")) == 1


@pytest.mark.parametrize("jobs", ["{}", "{a: {needs: a, runs-on: x}}"])
def test_some_job_must_be_able_to_start(jobs: str) -> None:
    message = "ci.yml:2:7: The workflow must contain at least one job with no dependencies."
    assert message in list_problems(f"on: push\njobs: {jobs}")


def test_a_cycle_names_its_jobs_in_order() -> None:
    needs = {"a": "b", "b": "c", "c": "a"}
    jobs = [f"  {job}: {{runs-on: x, needs: [{need}], {STEPS}}}\n" for job, need in needs.items()]
    lines = list_problems("on: push\njobs:\n" + "".join(jobs))
    assert [line for line in lines if line.endswith("(a -> b -> c -> a)")] == [
        f"ci.yml:{line}:27: Job '{job}' depends on job '{need}' which creates a cycle in the dependency graph. "
        "(a -> b -> c -> a)"
        for line, (job, need) in enumerate(needs.items(), start=3)
    ]


def test_event_must_be_a_trigger_of_the_workflow() -> None:
    text = f"on: [pull_request, push]\njobs: {{a: {{runs-on: x, {STEPS}}}}}"
    with pytest.raises(
        UserError, match="not triggered by workflow_dispatch; its triggers are pull_request, push"
    ) as caught:
        plan_workflow("ci.yml", text)
    assert "--event pull_request" in caught.value.hint
    assert plan_workflow("ci.yml", text, event=None).events == ("pull_request", "push")
    with pytest.raises(UserError, match="does not accept inputs"):
        plan_workflow("ci.yml", text, event="push", inputs={"a": "b"})


def test_file_problems_are_reported_before_invalid_inputs() -> None:
    text = f"on: {{workflow_dispatch: {{inputs: {{a: {{required: true}}}}}}}}\njobs: {{a: {{runs-on: x, {STEPS}}}}}"
    with pytest.raises(UserError, match="'a' is required"):
        plan_workflow("ci.yml", text)
    assert plan_workflow("ci.yml", text, require_inputs=False).inputs["a"].required
    with pytest.raises(UnplannableWorkflow, match="Unexpected value 'tep'"):
        plan_workflow("ci.yml", text.replace("steps", "tep"))


@pytest.mark.parametrize(
    "body",
    [
        "strategy: {matrix: {v: ['a ${{ nope }}']}}",
        "strategy: {matrix: {v: ['a ${{']}}",
        "strategy: {matrix: }",
        "name: '${{ fromJSON(1.2.3) }}'",
    ],
)
def test_other_values_that_cannot_be_known_are_problems_too(body: str) -> None:
    assert list_problems(f"on: push\njobs:\n  a: {{{body}, runs-on: x, {STEPS}}}")


@pytest.mark.parametrize("minutes", [".inf", "0", "-5", "'${{ NaN }}'"])
def test_invalid_timeout_is_dropped(minutes: str) -> None:
    assert plan(f"jobs: {{a: {{runs-on: x, timeout-minutes: {minutes}, {STEPS}}}}}").jobs[0].timeout_minutes is None


def test_runner_groups_are_not_supported() -> None:
    planned = plan(f"jobs: {{a: {{runs-on: {{group: org/g}}, {STEPS}}}}}")
    assert planned.jobs[0].labels == ()
    assert "runner groups are not supported" in planned.warnings[0].message


def test_label_count_is_bounded() -> None:
    (line,) = list_problems(f"on: push\njobs: {{a: {{runs-on: {[f'l{n}' for n in range(33)]}, {STEPS}}}}}")
    assert "32 labels" in line


def test_a_name_of_text_and_values_is_evaluated() -> None:
    planned = plan(f"jobs: {{a: {{runs-on: x, name: 'On ${{{{ github.event_name }}}} ${{{{ 1.50 }}}}', {STEPS}}}}}")
    assert planned.jobs[0].name == "On workflow_dispatch 1.5"


def test_a_run_has_a_name_and_a_group_of_its_own() -> None:
    group = "{group: 'g ${{ github.ref }}', cancel-in-progress: true}"
    head = f"run-name: Deploy by ${{{{ github.actor }}}}\nconcurrency: {group}\n"
    text = f"on: push\n{head}jobs: {{a: {{runs-on: x, {STEPS}}}}}"
    planned = plan_workflow("ci.yml", text, event="push", github={"actor": "ann", "ref": "main"})
    assert planned.run_name == "Deploy by ann"
    assert planned.concurrency == Concurrency("g main", True)


def test_problem_is_one_line_without_control_characters() -> None:
    (line,) = list_problems(f'on: push\n"a\\n\\e[2J": 1\njobs: {{a: {{runs-on: x, {STEPS}}}}}')
    assert line == "ci.yml:2:1: Unexpected value 'a\\n\\x1b[2J'"


def test_a_job_whose_matrix_excludes_all_runs_once_without_it() -> None:
    planned = plan(f"jobs: {{a: {{runs-on: x, strategy: {{matrix: {{v: [1], exclude: [{{v: 1}}]}}}}, {STEPS}}}}}")
    assert [(job.id, job.matrix) for job in planned.jobs] == [("a", {})]
    assert "excludes all" in planned.warnings[0].message


@pytest.mark.slow
def test_matrix_expansion_time_is_bounded() -> None:
    items = ", ".join(["{a: 0}"] * 20_000)
    vectors = ", ".join(f"{name}: {list(range(16))}" for name in "abcd")
    strategy = f"strategy: {{matrix: {{{vectors}, exclude: [{items}]}}}}"
    (line,) = list_problems(f"on: push\njobs: {{j: {{runs-on: x, {strategy}, {STEPS}}}}}")
    assert "65536 combinations before 'exclude'" in line


def test_warnings_are_kept_and_do_not_stop_the_plan() -> None:
    planned = plan("permissions: read-all\njobs: {a: {runs-on: x}}")
    assert [one.message for one in planned.warnings] == ["job 'a' has no steps"]


@pytest.mark.parametrize("source", ["", b"\x00\x01\x02", "a: [", "- x", "on: push\njobs: 1", "42"])
def test_rejects_a_file_that_is_not_a_workflow(source: str | bytes) -> None:
    with pytest.raises(InvalidWorkflow) as caught:
        plan_workflow("dir/ci.yml", source)
    assert caught.value.message.startswith("dir/ci.yml:")
    assert caught.value.exit_code == 65


@pytest.mark.slow
def test_planning_a_chain_of_jobs_is_linear() -> None:
    def plan_chain(count: int):
        step = "{run: 'echo ${{ github.sha }}'}"
        jobs = (f"  j{n}: {{runs-on: x, needs: [{f'j{n - 1}' if n else ''}], steps: [{step}]}}\n" for n in range(count))
        return partial(plan_workflow, "ci.yml", "on: push\njobs:\n" + "".join(jobs), event="push")

    assert plan_chain(500)().jobs[-1].stage == 499
    assert has_linear_line_count(plan_chain, base_size=50)


@pytest.mark.slow
@given(
    st.dictionaries(
        st.sampled_from("abcdef"),
        st.tuples(st.lists(st.sampled_from("abcdefx"), max_size=3), st.sampled_from(["", "[1, 2]", "'${{ 1 }}'", "1"])),
        min_size=1,
    )
)
def test_any_graph_is_planned_in_order_or_rejected(jobs: dict[str, tuple[list[str], str]]) -> None:
    text = "on: push\njobs:\n"
    for key, (needs, vector) in jobs.items():
        matrix = f"strategy: {{matrix: {{v: {vector}}}}}, " if vector else ""
        text += f"  {key}: {{needs: [{', '.join(needs)}], {matrix}runs-on: x, {STEPS}}}\n"
    try:
        planned = plan_workflow("ci.yml", text, event="push")
    except UnplannableWorkflow as unplannable:
        assert unplannable.problems  # noqa: PT017
        return
    earlier: set[str] = set()
    for job in planned.jobs:
        assert earlier.issuperset(job.needs)
        assert job.id not in earlier
        earlier.add(job.id)


@pytest.mark.parametrize("filter_", ["branches", "tags", "paths"])
def test_event_cannot_have_mutually_exclusive_filters(filter_: str) -> None:
    text = f"on: {{push: {{{filter_}: [a], {filter_}-ignore: [b]}}}}\njobs: {{a: {{runs-on: x, {STEPS}}}}}"
    wording = f"you may only define one of `{filter_}` and `{filter_}-ignore` for a single event"
    assert [line.endswith(wording) for line in list_problems(text)] == [True]
    with pytest.raises(UnplannableWorkflow):
        parse_triggers("ci.yml", text)


def test_warns_about_a_concurrency_group_without_a_name() -> None:
    jobs = f"jobs:\n  a: {{runs-on: x, concurrency: '${{{{ github.head_ref }}}}', {STEPS}}}"
    planned = plan_workflow("ci.yml", f"on: push\nconcurrency: '${{{{ github.run_id }}}}'\n{jobs}", event="push")
    assert (planned.concurrency, planned.jobs[0].concurrency) == (Concurrency("1"), None)
    assert [(one.position.line, one.message[:40]) for one in planned.warnings] == [
        (4, "Concurrency group name cannot be empty: ")
    ]


@pytest.mark.parametrize(
    ("body", "asks"),
    [
        ("container: alpine:3", True),
        ("container: {image: alpine:3}", True),
        ("container: ''", False),
        ("services: {db: {image: postgres}}", True),
        ("services: {db: '${{ matrix.image }}'}, strategy: {matrix: {image: ['']}}", False),
        ("services: \"${{ fromJSON('{}') }}\"", False),
        ("container: '${{ matrix.image }}', strategy: {matrix: {image: ['']}}", False),
        ("container: '${{ matrix.image }}', strategy: {matrix: {image: [alpine]}}", True),
        ("needs: a, container: '${{ needs.a.outputs.image }}'", True),
    ],
)
def test_container_job_requires_the_engine_label(body: str, asks: bool) -> None:
    planned = by_id(plan(f"jobs:\n  a: {{runs-on: x, {STEPS}}}\n  b: {{runs-on: x, {body}, {STEPS}}}\n"))
    assert planned.pop("a").labels == ("x",)
    assert [job.labels for job in planned.values()] == [("x", "containers") if asks else ("x",)]


def test_container_step_requires_the_engine_label() -> None:
    [job] = plan("jobs: {a: {runs-on: x, steps: [{uses: 'docker://alpine:3'}]}}").jobs
    assert job.labels == ("x", "containers")


def test_a_concurrency_group_has_a_name_of_bounded_length() -> None:
    message = "Concurrency group name must be less than 400 characters"
    for head, job in ((f"concurrency: {'g' * 401}\n", ""), ("", f"concurrency: {'g' * 401}, ")):
        assert list_problems(f"on: push\n{head}jobs: {{a: {{{job}runs-on: x, {STEPS}}}}}")[0].endswith(message)
