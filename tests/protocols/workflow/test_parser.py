"""Tests that the parser reports all problems at once, each with its line and column."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.workflow.model import Defaults, Expr, InputSpec, Position, Trigger
from coterie_protocols.workflow.syntax.parser import JobFile, WorkflowFile, parse_workflow_untrusted

JOB = "jobs: {j: {runs-on: x, steps: [{run: a}]}}"


def parse(text: str) -> WorkflowFile:
    workflow, reading = parse_workflow_untrusted(text)
    assert workflow is not None
    assert not reading.failed, reading.problems
    return workflow


def problems(text: str) -> list[str]:
    _, reading = parse_workflow_untrusted(text)
    return [f"{one.position.line}:{one.position.column} {one.message}" for one in reading.problems]


def job(body: str) -> JobFile:
    return parse(f"on: push\njobs:\n  j:\n    runs-on: x\n{body}").jobs[0]


@pytest.mark.parametrize(
    ("on", "events"),
    [
        ("push", ("push",)),
        ("[push, pull_request, push]", ("push", "pull_request")),
        ("{push: {branches: [main]}, workflow_dispatch: }", ("push", "workflow_dispatch")),
        ("{schedule: [{cron: '0 0 * * *'}]}", ("schedule",)),
    ],
)
def test_on_takes_three_forms(on: str, events: tuple[str, ...]) -> None:
    assert tuple(trigger.event for trigger in parse(f"on: {on}\n{JOB}").triggers) == events


def test_trigger_keeps_its_filters_and_ignores_empty_ones() -> None:
    push = "{branches: [a, '!b'], tags: , paths-ignore: x}"
    text = f"on: {{push: {push}, schedule: [{{cron: 0 5 * * 1, timezone: Asia/Tokyo}}]}}"
    assert parse(f"{text}\n{JOB}").triggers == (
        Trigger("push", branches=("a", "!b"), paths_ignore=("x",)),
        Trigger("schedule", schedules=(("0 5 * * 1", "Asia/Tokyo"),)),
    )


def test_latin_1_file_is_read_with_a_warning() -> None:
    workflow, reading = parse_workflow_untrusted(f"name: Größe\non: push\n{JOB}".encode("latin-1"))
    assert workflow is not None
    assert [(one.severity, one.position) for one in reading.problems] == [("warning", Position(1, 9))]
    assert "save the file as UTF-8" in reading.problems[0].message


def test_utf_16_file_is_reported() -> None:
    _, reading = parse_workflow_untrusted(f"on: push\n{JOB}".encode("utf-16"))
    assert "appears to be UTF-16" in reading.problems[0].message


def test_inputs_of_workflow_dispatch() -> None:
    text = """
on:
  workflow_dispatch:
    inputs:
      plain:
      level: {type: choice, options: [low, 2], default: 2, description: How, required: true}
      flag: {type: boolean, default: true}
"""
    assert parse(text + JOB).inputs == {
        "plain": InputSpec(),
        "level": InputSpec("choice", True, "2", ("low", "2"), "How"),
        "flag": InputSpec("boolean", default="true"),
    }


def test_a_whole_job() -> None:
    read = job(
        """    name: Job ${{ matrix.n }}
    needs: a
    if: ${{ !cancelled() }}
    env: {A: 1.10, B: , C: true, D: 0x10, E: "${{ github.sha }}"}
    defaults: {run: {shell: bash, working-directory: sub}}
    outputs: {o: "${{ steps.s.outputs.o }}"}
    strategy: {fail-fast: false, max-parallel: 2, matrix: {n: [1]}}
    timeout-minutes: ${{ matrix.n }}
    continue-on-error: true
    steps:
      - uses: actions/checkout@v4
        with: {path: src, fetch-depth: 0}
      - run: echo
        id: s
        name: Say
        shell: python
        working-directory: d
        env: {X: y}
        if: success()
        timeout-minutes: 2.5
        continue-on-error: ${{ matrix.n == 1 }}
"""
    )
    assert read.name == "Job ${{ matrix.n }}"
    assert [need.job for need in read.needs] == ["a"]
    assert read.if_ == "!cancelled()"
    assert read.env == {"A": "1.1", "B": "", "C": "true", "D": "16", "E": "${{ github.sha }}"}
    assert read.defaults == Defaults("bash", "sub")
    assert read.outputs == {"o": "${{ steps.s.outputs.o }}"}
    assert read.timeout_minutes == Expr("matrix.n")
    assert read.continue_on_error is True
    checkout, say = read.steps
    assert (checkout.id, checkout.with_) == ("__actions_checkout", {"path": "src", "fetch-depth": "0"})
    assert (say.id, say.if_, say.timeout_minutes) == ("s", "success()", 2.5)
    assert say.continue_on_error == Expr("matrix.n == 1")


def test_steps_without_an_id_get_one_each() -> None:
    read = job("    steps: [{run: a}, {run: b}, {uses: actions/checkout@v4}, {run: c, id: run}]\n")
    assert [step.id for step in read.steps] == ["__run", "__run_2", "__actions_checkout", "run"]


def test_steps_in_the_background_are_waited_for_and_cancelled() -> None:
    steps = "[{run: a, id: a, background: true}, {wait: a}, {wait: [a]}, {wait-all: }, {cancel: a}]"
    read = job(f"    steps: {steps}\n").steps
    assert [(step.id, step.background, step.wait, step.cancel) for step in read] == [
        ("a", True, None, None),
        ("__wait", False, ("a",), None),
        ("__wait_2", False, ("a",), None),
        ("__wait-all", False, (), None),
        ("__cancel", False, None, "a"),
    ]


def test_a_parallel_block_is_steps_in_the_background_and_one_that_waits() -> None:
    read = job("    steps: [{parallel: [{run: a}, {run: b, id: b}]}, {run: c}]\n").steps
    assert [(step.id, step.background, step.wait) for step in read] == [
        ("__run", True, None),
        ("b", True, None),
        ("__parallel", False, ("__run", "b")),
        ("__run_2", False, None),
    ]


HEAD = "on: push\njobs:\n  j:\n    runs-on: x\n"


@pytest.mark.parametrize(
    ("text", "expected_prefixes"),
    [
        ("on: push", ["1:1 Required property is missing: jobs"]),
        (JOB, ["1:1 Required property is missing: on"]),
        ("- a", ["1:1 A sequence was not expected"]),
        (f"on: psuh\n{JOB}", ["1:5 Unexpected value 'psuh'; did you mean 'push'?"]),
        (f"on: {{push: {{branch: [a]}}}}\n{JOB}", ["1:13 Unexpected value 'branch'; did you mean 'branches'?"]),
        ("on: push\njob: {}\njobs: {a: {runs-on: x, steps: []}}", ["2:1 Unexpected value 'job'; did you mean 'jobs'?"]),
        ("on: push\njobs:\n  a: {steps: []}", ["3:6 Required property is missing: runs-on"]),
        ("on: push\njobs:\n  a: 1", ["3:6 Unexpected value '1'"]),
        (HEAD + "    steps: [{rum: a}]", ["5:13 There's not enough info", "5:14 Unexpected value 'rum'; did you mean"]),
        (HEAD + "    steps: [{shell: a}]", ["5:13 Required property is missing: run"]),
        (HEAD + "    steps: [{with: {}}]", ["5:13 Required property is missing: uses"]),
        (HEAD + "    steps: [null]", ["5:13 Unexpected value ''"]),
        (HEAD + "    steps: [{run: a, uses: b/c@d}]", ["5:22 Unexpected value 'uses'"]),
        (HEAD + "    steps: [{uses: broken}]", ["5:20 Expected format {org}/{repo}[/path]@ref. Actual 'broken'"]),
        (HEAD + "    steps: [{run: a, id: s}, {run: b, id: S}]", ["5:43 The identifier 'S' may not be used"]),
        (HEAD + "    steps: [{run: a, id: __s}]", ["5:26 The identifier '__s' is invalid. IDs starting with '__'"]),
        (HEAD + "    steps: [{run: a, timeout-minutes: soon}]", ["5:39 Unexpected value 'soon'"]),
        (HEAD + "    steps: [{run: [a]}]", ["5:19 A sequence was not expected"]),
        (HEAD + "    steps: [{run: '${{ a.b }}'}]", ["5:24 Unrecognized named-value: 'a'."]),
        (HEAD + "    steps: [{run: '${{ nope() }}'}]", ["5:24 Unrecognized function: 'nope'."]),
        (HEAD + "    steps: [{run: '${{ success() }}'}]", ["5:24 Unrecognized function: 'success'."]),
        (HEAD + "    steps: [{wait: b}, {run: b, id: b}]", ["5:20 Step references unknown step ID 'b'"]),
        (HEAD + "    steps: [{parallel: [{wait-all: }]}]", ["5:25 'wait-all' is not allowed inside a parallel block."]),
        (HEAD + "    steps: [{wait-all: false}]", ["5:24 The value of 'wait-all' must be true or omitted"]),
        (HEAD + "    if: env.A", ["5:9 Unrecognized named-value: 'env'."]),
        (HEAD + "    if: hashFiles('a')", ["5:9 Unrecognized function: 'hashFiles'."]),
        (HEAD + "    env: {A: '${{ env.B }}'}", ["5:19 Unrecognized named-value: 'env'."]),
        (HEAD + "    Env: {}", ["5:5 Unexpected value 'Env'; did you mean 'env'?"]),
        (HEAD + "    needs: {}", ["5:12 A mapping was not expected"]),
        (HEAD + "    strategy: {matrix: {v: [3.9, 3.10, '3.10']}}",
         ["5:34 3.10 is parsed as a number and becomes 3.1"]),
        (HEAD + "    timeout-minutes: '9'", ["5:22 Unexpected value '9': it must be a number, without quotes"]),
        (HEAD + '    continue-on-error: "true"', ["5:24 Unexpected value 'true': it must be true or false, without"]),
        (HEAD + "    timeout-minutes: soon", ["5:22 Unexpected value 'soon': it must be a number"]),
        (HEAD + "    env: &e {A: 1}\n  k: {runs-on: x, env: {<<: *e}}", ["6:25 merge keys (<<) are not supported"]),
        (HEAD + "    env: &e [a]\n  k: {runs-on: x, env: *e}", ["5:10 A sequence was", "6:24 A sequence was"]),
        (HEAD + "    \xa0env: {A: 1}", ["5:5 Unexpected value '\xa0env': the character U+00A0"]),
    ],
)  # fmt: skip
def test_problems_have_a_line_and_column(text: str, expected_prefixes: list[str]) -> None:
    got = [one for one in problems(text) if "has no steps" not in one]
    assert len(got) == len(expected_prefixes), got
    assert all(one.startswith(beginning) for one, beginning in zip(got, sorted(expected_prefixes), strict=True)), got


@pytest.mark.parametrize(
    ("spec", "expected_message"),
    [
        ("{type: date}", "Unexpected value 'date'"),
        ("{type: choice}", "the input 'i' has type choice but no options"),
        ("{type: choice, options: [a], default: b}", "the input 'i' must be one of a, not 'b'"),
        ("{type: choice, options: a}", "Unexpected value 'a'"),
        ("{type: boolean, default: maybe}", "the input 'i' must be true or false, not 'maybe'"),
        ("{default: [a]}", "A sequence was not expected"),
        ("{requird: true}", "Unexpected value 'requird'; did you mean 'required'?"),
        ("{required: 1}", "Unexpected value '1'"),
    ],
)
def test_reports_invalid_input_declarations(spec: str, expected_message: str) -> None:
    got = problems(f"on: {{workflow_dispatch: {{inputs: {{i: {spec}}}}}}}\n{JOB}")
    assert any(expected_message in one for one in got)


def test_a_choice_may_be_empty() -> None:
    read = parse(f"on: {{workflow_dispatch: {{inputs: {{i: {{type: choice, options: ['', a]}}}}}}}}\n{JOB}")
    assert read.inputs["i"].options == ("", "a")


@pytest.mark.parametrize("on", ["[]", "{}", "{schedule: daily}", "{schedule: [{cro: '* * * * *'}]}", "{pusch: }"])
def test_on_must_name_events(on: str) -> None:
    workflow, reading = parse_workflow_untrusted(f"on: {on}\n{JOB}")
    assert reading.failed or (workflow is not None and not workflow.triggers)


def test_excess_problems_are_counted() -> None:
    messages = problems("on: push\njobs:\n" + "".join(f"  j{n}: {{steps: []}}\n" for n in range(130)))
    assert len(messages) == 101
    assert messages[-1].endswith("… and 30 more problems")


@pytest.mark.parametrize(
    ("on", "expected_prefix"),
    [
        ("{push: {sizes: [1]}}", "Unexpected value 'sizes'"),
        ("{pull_request: {types: [quux]}}", "Unexpected value 'quux'"),
        ("{pull_request: {types: [opened, review_submitted]}}", "Unexpected value 'review_submitted'; did you mean"),
        ("{release: {types: publishd}}", "Unexpected value 'publishd'; did you mean 'published'?"),
        ("{zzz: {a: b}}", "Unexpected value 'zzz'"),
        ("{workflow_dispatch: {xyz: 1}}", "Unexpected value 'xyz'"),
    ],
)
def test_unknown_event_settings_are_only_warnings(on: str, expected_prefix: str) -> None:
    workflow, reading = parse_workflow_untrusted(f"on: {on}\n{JOB}")
    assert workflow is not None
    assert [one.message[: len(expected_prefix)] for one in reading.problems] == [expected_prefix]
    assert reading.problems[0].severity == "warning"


def test_an_unknown_activity_type_does_not_select_the_default_types() -> None:
    workflow, _ = parse_workflow_untrusted(f"on: {{pull_request: {{types: opend}}}}\n{JOB}")
    assert workflow is not None
    assert workflow.triggers[0].types == ("opend",)


def test_warns_about_text_around_a_condition() -> None:
    _, reading = parse_workflow_untrusted(HEAD + "    if: ${{ github.ref }} == 'x'\n    steps: [{run: a}]")
    assert [(one.severity, one.position.line) for one in reading.problems] == [("warning", 5)]
    assert "always true" in reading.problems[0].message


def test_maps_may_be_given_by_expressions() -> None:
    read = job("    env: {'${{ insert }}': '${{ fromJSON(github.x) }}', '${{ github.y }}': 1}\n")
    assert read.env == {"${{ insert }}": "${{ fromJSON(github.x) }}", "${{ github.y }}": "1"}
    assert job("    env: ${{ fromJSON(github.x) }}\n").env == {"${{ insert }}": "${{ fromJSON(github.x) }}"}


def test_problem_inside_a_script_has_its_line() -> None:
    text = HEAD + "    steps:\n      - run: |\n          echo\n          echo ${{ github.sha }} ${{ nope }}\n"
    _, reading = parse_workflow_untrusted(text)
    (problem,) = [one for one in reading.problems if one.severity == "error"]
    assert (problem.position.line, problem.position.column) == (8, 38)
    assert problem.holder is not None
    assert (problem.holder.line, problem.holder.column) == (6, 14)


def test_all_problems_come_at_once_and_in_order() -> None:
    messages = problems("on: pusch\nbad: 1\njobs:\n  0: {runs-on: x, steps: []}\n  a: {steps: [{}]}\n")
    assert [one.split(" ")[0] for one in messages] == ["1:5", "2:1", "5:6", "5:15"]


KEYS = ["on", "jobs", "push", "j", "runs-on", "steps", "run", "uses", "needs", "if", "env", "strategy", "matrix"]
VALUES = [
    "include",
    "with",
    "timeout-minutes",
    "x",
    "outputs",
    "defaults",
    "shell",
    "*a",
    "&a",
    "${{",
    "${{github.sha}}",
]
WORDS = st.sampled_from(KEYS + VALUES)
LINES = st.tuples(st.integers(0, 6), st.sampled_from(["{}: {}", "{}:", "- {}: {}", "- {}", "{}"]), WORDS, WORDS)


@pytest.mark.slow
@given(st.one_of(st.text(), st.lists(LINES, max_size=25)))
def test_garbage_raises_nothing(source: str | list[tuple[int, str, str, str]]) -> None:
    if not isinstance(source, str):
        source = "\n".join("  " * depth + form.format(one, other) for depth, form, one, other in source)
    workflow, reading = parse_workflow_untrusted(source)
    assert workflow is not None or reading.failed


def test_invalid_pattern_is_reported_at_its_position() -> None:
    text = "on:\n  push:\n    branches: [main, 'v[']\njobs: {a: {runs-on: x, steps: [{run: y}]}}\n"
    _, reading = parse_workflow_untrusted(text)
    (problem,) = reading.problems
    assert (problem.message, problem.severity) == ("invalid pattern 'v[': '[' has no closing ']'", "warning")
    assert (problem.position.line, problem.position.column) == (3, 22)


@pytest.mark.parametrize(
    "text",
    [
        f"on: push\ntelemetry: {{level: high}}\n{JOB}",
        HEAD + "    retry-policy: 3\n    steps: [{run: a}]",
        HEAD + "    strategy: {shuffle: true, matrix: {v: [1]}}\n    steps: [{run: a}]",
        HEAD + "    concurrency: {group: g, priority: 1}\n    steps: [{run: a}]",
        HEAD + "    steps: [{run: a, timeout-seconds: 5}]",
    ],
)
def test_key_that_github_may_add_is_only_a_warning(text: str) -> None:
    workflow, reading = parse_workflow_untrusted(text)
    assert workflow is not None
    assert [problem.severity for problem in reading.problems] == ["warning"]


@pytest.mark.parametrize(
    ("key", "advice"),
    [
        ("need", "did you mean 'needs'?"),
        ("enviroment", "did you mean 'environment'?"),
        ("fi", "did you mean 'if'?"),
        ("timeout", "did you mean 'timeout-minutes'?"),
        ("Continue_On_Error", "did you mean 'continue-on-error'?"),
        ("depends_on", "did you mean 'needs'?"),
        ("matrix", "check its indentation"),
        ("branches", "check its indentation"),
    ],
)
def test_likely_mistake_in_a_key_is_an_error(key: str, advice: str) -> None:
    workflow, reading = parse_workflow_untrusted(HEAD + f"    {key}: a\n    steps: [{{run: a}}]")
    assert workflow is None
    assert reading.problems[0].message.endswith(advice)


def test_cache_mode_is_accepted_for_workflows_jobs_and_calls() -> None:
    jobs = "{a: {runs-on: x, cache-mode: write-only, steps: [{run: a}]}, b: {uses: o/r/w.yml@v1, cache-mode: none}}"
    assert problems(f"on: push\ncache-mode: read\njobs: {jobs}") == []
