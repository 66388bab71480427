"""Tests that standalone and distributed runs both behave as GitHub documents.

Source: docs.github.com, "Workflow syntax", "Contexts reference", "Running variations of jobs in a workflow", "Reuse
workflows".
"""

from collections.abc import Mapping
from pathlib import Path

import pytest

from support.differential_run import WorkflowCase, run_distributed, run_standalone

pytestmark = pytest.mark.slow

SKIPPED_BEFORE = """
on: push
jobs:
  a: {runs-on: ubuntu-latest, if: false, steps: [{run: "true"}]}
  b: {needs: a, runs-on: ubuntu-latest, if: always(), steps: [{run: echo SAID b}]}
  c: {needs: b, runs-on: ubuntu-latest, steps: [{run: echo SAID c}]}
  d: {needs: b, runs-on: ubuntu-latest, if: "!failure()", steps: [{run: echo SAID d}]}
  e: {needs: b, runs-on: ubuntu-latest, if: needs.b.result == 'success', steps: [{run: echo SAID e}]}
"""
FAILED_BEFORE = """
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: exit 1}]}
  b: {needs: a, runs-on: ubuntu-latest, if: always(), steps: [{run: echo SAID b}]}
  c: {needs: b, runs-on: ubuntu-latest, steps: [{run: echo SAID c}]}
  d: {needs: b, runs-on: ubuntu-latest, if: failure(), steps: [{run: echo SAID d}]}
  e: {needs: b, runs-on: ubuntu-latest, if: success('b'), steps: [{run: echo SAID e}]}
"""
MATRIX = """
on: push
jobs:
  m:
    runs-on: ubuntu-latest
    continue-on-error: ${{ matrix.it.may }}
    strategy: {matrix: {it: [{name: x, may: true}, {name: a, may: false}]}}
    outputs: {z: "${{ steps.s.outputs.z }}", a: "${{ steps.s.outputs.a }}", none: "${{ steps.s.outputs.none }}"}
    steps:
      - {id: s, run: "printf 'z=1\\na=2\\n' >>$GITHUB_OUTPUT"}
      - {run: echo SAID $IT, env: {IT: "${{ toJSON(matrix) }}"}}
      - run: ${{ !matrix.it.may }}
  n: {needs: m, runs-on: ubuntu-latest, steps: [{run: echo SAID $IT, env: {IT: "${{ toJSON(needs) }}"}}]}
"""
FAIL_FAST = """
on: push
jobs:
  m:
    runs-on: ubuntu-latest
    strategy: {matrix: {n: [1, 2]}}
    outputs: {cleaned: "${{ steps.cleanup.outputs.up }}"}
    steps:
      - run: "[ ${{ matrix.n }} = 2 ] && exit 1; sleep 60"
      - {if: cancelled(), id: cleanup, run: "echo SAID cancelled; sleep 0.5; echo up=1 >>$GITHUB_OUTPUT"}
  f:
    needs: m
    if: failure()
    runs-on: ubuntu-latest
    steps: [{run: "echo SAID ${{ needs.m.result }} ${{ needs.m.outputs.cleaned }}"}]
  c: {needs: m, if: cancelled(), runs-on: ubuntu-latest, steps: [{run: echo SAID c}]}
"""
DYNAMIC = """
on: push
jobs:
  p:
    runs-on: ubuntu-latest
    outputs: {none: '{"include": []}', some: '{"v": [1.10, "1.10"]}'}
    steps: [{run: "true"}]
  none:
    needs: p
    runs-on: ubuntu-latest
    strategy: {matrix: "${{ fromJSON(needs.p.outputs.none) }}"}
    steps: [{run: "true"}]
  some:
    needs: p
    runs-on: ubuntu-latest
    strategy: {matrix: "${{ fromJSON(needs.p.outputs.some) }}"}
    steps: [{run: "echo SAID ${{ matrix.v }}"}]
"""
CALLS = """
name: Caller
on: push
env: {LEAK: leaked}
jobs:
  call:
    strategy: {matrix: {v: [1, 2]}}
    uses: ./.github/workflows/it.yml
    with: {n: "${{ matrix.v }}"}
    secrets: inherit
  one: {uses: ./.github/workflows/it.yml, secrets: {other: "${{ secrets.KEY }}"}}
  n: {needs: one, runs-on: ubuntu-latest, steps: [{run: echo SAID $IT, env: {IT: "${{ toJSON(needs) }}"}}]}
"""
CALLED = """
name: Called
on:
  workflow_call:
    inputs: {n: {type: number, default: 7}}
    secrets: {other: {required: false}}
    outputs: {z: {value: "${{ jobs.i.outputs.o }}"}, a: {value: "${{ jobs.i.result }}"}}
jobs:
  i:
    runs-on: ubuntu-latest
    outputs: {o: "${{ inputs.n }}"}
    steps:
      - run: echo "SAID ${{ inputs.n }} [$LEAK] ${{ github.workflow }} $KNOWS"
        env: {KNOWS: "${{ secrets.KEY != '' }} ${{ secrets.other != '' }}"}
      - run: echo "SAID ${{ github.workflow_ref }} ${{ job.workflow_file_path }}"
"""
DEADLOCK = """
name: Main
on: push
concurrency: ${{ github.workflow }}
jobs:
  a: {uses: ./.github/workflows/it.yml}
  b: {runs-on: ubuntu-latest, steps: [{run: echo SAID b}]}
"""
GROUPED = """
name: Called
on: workflow_call
concurrency: {group: "${{ github.workflow }}", cancel-in-progress: true}
jobs: {i: {runs-on: ubuntu-latest, steps: [{run: echo SAID i}]}}
"""
CROSSED = """
on: push
jobs:
  x: {uses: ./.github/workflows/it.yml, with: {held: a, needed: b}}
  y: {uses: ./.github/workflows/it.yml, with: {held: b, needed: a}}
"""
NESTED_GROUPS = """
on: {workflow_call: {inputs: {held: {type: string}, needed: {type: string}}}}
concurrency: ${{ inputs.held }}
jobs:
  i: {runs-on: ubuntu-latest, steps: [{run: "true"}]}
  j: {needs: i, concurrency: "${{ inputs.needed }}", runs-on: ubuntu-latest, steps: [{run: "true"}]}
"""
FAILING_CALLS = """
on: push
jobs:
  call: {strategy: {matrix: {v: [1, 2]}, max-parallel: 1}, uses: ./.github/workflows/it.yml}
"""
FAILS_FIRST = """
on: workflow_call
jobs:
  i: {runs-on: ubuntu-latest, steps: [{run: exit 1}]}
  j: {needs: i, runs-on: ubuntu-latest, steps: [{run: "true"}]}
"""
MAIN = "me/it/.github/workflows/main.yml@refs/heads/main .github/workflows/it.yml"

Jobs = Mapping[str, str]
JobOutput = Mapping[str, list[str]]
CASES: Mapping[str, tuple[WorkflowCase, Jobs, JobOutput]] = {
    "success() covers all ancestor jobs": (
        WorkflowCase(SKIPPED_BEFORE),
        {"a": "skipped", "b": "success", "c": "skipped", "d": "success", "e": "skipped"},
        {"b": ["b"], "d": ["d"]},
    ),
    "failure() covers all ancestor jobs": (
        WorkflowCase(FAILED_BEFORE),
        {"a": "failure", "b": "success", "c": "skipped", "d": "success", "e": "success"},
        {"b": ["b"], "d": ["d"], "e": ["e"]},
    ),
    "matrix jobs with continue-on-error and outputs": (
        WorkflowCase(MATRIX),
        {"m (x, true)": "success", "m (a, false)": "success", "n": "success"},
        {
            "m (x, true)": ['{ "it": { "name": "x", "may": true } }'],
            "m (a, false)": ['{ "it": { "name": "a", "may": false } }'],
            "n": ['{ "m": { "result": "success", "outputs": { "z": "1", "a": "2" } } }'],
        },
    ),
    "a failing matrix job cancels the others": (
        WorkflowCase(FAIL_FAST),
        {"m (1)": "cancelled", "m (2)": "failure", "f": "success", "c": "skipped"},
        {"m (1)": ["cancelled"], "f": ["failure 1"]},
    ),
    "a matrix from needs": (
        WorkflowCase(DYNAMIC),
        {"p": "success", "none (...)": "failure", "some (1.1)": "success", "some (1.10)": "success"},
        {"some (1.1)": ["1.1"], "some (1.10)": ["1.10"]},
    ),
    "called workflows": (
        WorkflowCase(CALLS, secrets={"KEY": "hush"}, files={"it.yml": CALLED}),
        {
            **dict.fromkeys(["call (1)", "call (1) / i", "call (2)", "call (2) / i"], "success"),
            **dict.fromkeys(["one", "one / i", "n"], "success"),
        },
        {
            "call (1) / i": ["1 [] Caller true false", MAIN],
            "call (2) / i": ["2 [] Caller true false", MAIN],
            "one / i": ["7 [] Caller false true", MAIN],
            "n": ['{ "one": { "result": "success", "outputs": { "z": "7", "a": "success" } } }'],
        },
    ),
    "a called workflow deadlocks with its caller": (
        WorkflowCase(DEADLOCK, files={"it.yml": GROUPED}),
        {"a": "cancelled", "b": "success"},
        {"b": ["b"]},
    ),
    "a failing call keeps its skipped jobs": (
        WorkflowCase(FAILING_CALLS, files={"it.yml": FAILS_FIRST}),
        {"call (1)": "failure", "call (1) / i": "failure", "call (1) / j": "skipped", "call (2)": "cancelled"},
        {},
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_standalone_and_distributed_runs_match_github(name: str, tmp_path: Path) -> None:
    case, jobs, output = CASES[name]
    standalone = run_standalone(case, tmp_path / "standalone")
    assert (dict(standalone.jobs), dict(standalone.output)) == (jobs, output)
    assert run_distributed(case, tmp_path / "distributed") == standalone


def test_calls_that_need_each_others_groups_do_not_hang(tmp_path: Path) -> None:
    jobs = run_standalone(WorkflowCase(CROSSED, files={"it.yml": NESTED_GROUPS}), tmp_path).jobs
    assert sorted([jobs["x / j"], jobs["y / j"]]) == ["cancelled", "success"]
