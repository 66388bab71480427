"""Fuzz targets for untrusted workflow files and plans. Each must accept its input or raise a user-facing error."""

import json
from collections.abc import Callable
from typing import Final

from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.expressions import ExpressionError, evaluate, evaluate_template
from coterie_protocols.workflow.model import Json, PlannedJob, Submission
from coterie_protocols.workflow.planning.calls import find_called_workflows
from coterie_protocols.workflow.planning.deferred_jobs import evaluate_call_arguments, expand_job, plan_call
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.action_file import read_action_untrusted

WORKFLOW: Final = """
on:
  push: {branches: [main, '!x'], paths-ignore: '**.md'}
  schedule: [{cron: '*/5 1-3 * JAN sun', timezone: Europe/Vienna}]
  workflow_dispatch: {inputs: {level: {type: choice, options: [a, b]}, deep: {type: boolean, default: true}}}
  workflow_call:
    inputs: {n: {type: number, default: "${{ github.x }}"}}
    outputs: {o: {value: "${{ jobs.a.result }}"}}
run-name: Run ${{ github.ref }}
env: &env {A: 1.10, "${{ insert }}": "${{ fromJSON('{}') }}"}
concurrency: {group: "g-${{ github.ref }}", cancel-in-progress: "${{ true }}", queue: max}
jobs:
  a:
    runs-on: [linux, "${{ matrix.os }}"]
    strategy:
      fail-fast: false
      matrix: {os: [x, y], v: [1, {deep: [2]}], exclude: [{v: {deep: [2]}, os: X}], include: [{os: x, z: 3}, {w: 4}]}
    env: *env
    container: {image: "a:${{ matrix.v }}", credentials: {username: u, password: "${{ secrets.p }}"}, ports: [80]}
    services: {db: postgres}
    steps:
      - {uses: actions/checkout@v4, with: {path: "${{ env.A }}"}}
      - {id: s, run: "echo ${{ contains(github.ref, 'x') && steps.s.outputs.y || '}}' }}", background: true}
      - {wait: s, continue-on-error: true}
      - parallel: [{run: a}, {run: b}]
  b: {needs: a, if: "!cancelled()", runs-on: x, strategy: {matrix: "${{ fromJSON(needs.a.outputs.m) }}"}}
  c: {needs: [a, b], uses: ./.github/workflows/c.yml, with: {n: 3}, secrets: inherit}
"""
CALLED: Final = "on: {workflow_call: {inputs: {n: {type: number}}}}\njobs: {x: {runs-on: 'l${{ inputs.n }}'}}"
CALLER: Final = "on: push\njobs: {a: {uses: ./b.yml, with: {n: '${{ github.a[0].b }}'}}}"
ACTION: Final = """
name: A
inputs: {a: {default: b, required: true}}
outputs: {o: {value: "${{ steps.s.outputs.o }}"}}
runs: {using: composite, steps: [{id: s, run: a, shell: bash, if: "inputs.a == 'b'"}]}
"""
EXPRESSION: Final = (
    "format('{0} {1}', github.a.*.b[0], toJSON(fromJSON('[1]'))) == 'x' && !(1 < 2.5e3) || case(true, 1, 2)"
)
CONTEXTS: Final[dict[str, Json]] = {"github": {"a": [{"b": 1}, {"b": "x"}], "ref": "main"}, "inputs": {}, "vars": {}}
NEEDS: Final[dict[str, Json]] = {
    "a": {"result": "success", "outputs": {"m": '{"v": [1, 2]}'}},
    "b": {"result": "skipped"},
}


def file(data: bytes) -> None:
    """Plan a workflow file, round-trip the submission, and expand its jobs as a run would."""
    text = data.decode("utf-8", "replace")
    _plan(text, dict.fromkeys(find_called_workflows(text), CALLED))


def called(data: bytes) -> None:
    """Plan a workflow that calls the input as a reusable workflow."""
    _plan(CALLER, {"./b.yml": data.decode("utf-8", "replace")})


def _plan(text: str, files: dict[str, str]) -> None:
    plan = plan_workflow("ci.yml", text, event=None, files=files, require_inputs=False)
    submission = Submission(plan, "push", {}, {}, RunMetadata(ref="main"), files={**files, "ci.yml": text})
    assert decode_submission_untrusted(encode_submission(submission)) == submission
    for job in plan.jobs[:20]:
        _expand_planned_job(submission, job)


def _expand_planned_job(submission: Submission, job: PlannedJob) -> None:
    if job.deferred:
        assert expand_job(submission, job.job, NEEDS)
    elif job.call is not None:
        plan_call(submission, job, evaluate_call_arguments(job.call, {**CONTEXTS, "needs": NEEDS}))


def action(data: bytes) -> None:
    """Parse an action file."""
    read_action_untrusted("action.yml", data)


def expression(data: bytes) -> None:
    """Evaluate an expression, both alone and inside a template."""
    source = data.decode("utf-8", "replace")
    json.dumps(evaluate(source, CONTEXTS))
    evaluate_template(f"a ${{{{ {source} }}}}", CONTEXTS)


def submission(data: bytes) -> None:
    """Check that a decoded plan blob round-trips."""
    decoded = decode_submission_untrusted(data)
    assert decode_submission_untrusted(encode_submission(decoded)) == decoded


TARGETS: Final[tuple[Callable[[bytes], None], ...]] = (file, called, action, expression, submission)


def corpus() -> list[bytes]:
    """Return one seed per target, covering most of the syntax."""
    plan = plan_workflow("ci.yml", WORKFLOW, event="push")
    encoded = encode_submission(Submission(plan, "push", {"a": [1]}, {"b": True}, RunMetadata(sha="1"), {"x": "y"}))
    return [WORKFLOW.encode(), CALLED.encode(), ACTION.encode(), EXPRESSION.encode(), encoded]


def try_all(data: bytes) -> None:
    """Run every target, ignoring UserError, ExpressionError and BadMessage."""
    for target in TARGETS:
        try:
            target(data)
        except (UserError, ExpressionError, BadMessage):
            continue
