"""The test vector of a workflow, its plan blob and its submitted tasks."""

import json
from typing import Final

from coterie_protocols.clock.ops import ConcurrencyGroup, Placement, TaskSpec
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.static_contexts import build_static_github_context
from coterie_protocols.workflow.planning.task_specs import build_task_specs
from coterie_protocols.workflow.run_metadata import RunMetadata

FILE: Final = ".github/workflows/ci.yml"
WORKFLOW: Final = """\
name: CI
on: {push: {branches: [main]}, workflow_dispatch: {inputs: {level: {type: number, default: 2}}}}
env: {B: 1, A: "${{ github.ref_name }}"}
concurrency: ci-${{ github.ref }}
jobs:
  plan:
    runs-on: [self-hosted, linux]
    outputs: {sizes: "${{ steps.it.outputs.sizes }}"}
    steps:
      - uses: actions/checkout@v4
      - {id: it, run: 'echo "sizes=[1, 2]" >> "$GITHUB_OUTPUT"', shell: bash, timeout-minutes: 5}
  test:
    needs: plan
    runs-on: ${{ matrix.on }}
    strategy: {max-parallel: 2, matrix: {python: ["3.12", 3.13], on: [linux, gpu]}}
    steps: [{run: "make test", continue-on-error: "${{ matrix.python == 3.13 }}"}]
  sizes:
    needs: [plan]
    runs-on: linux
    strategy: {fail-fast: false, matrix: {size: "${{ fromJSON(needs.plan.outputs.sizes) }}"}}
    steps: [{run: "true"}]
  deploy:
    needs: [test, sizes]
    if: github.event_name == 'push'
    runs-on: linux
    concurrency: {group: Deploy, cancel-in-progress: true}
    continue-on-error: true
    container: {image: alpine, env: {X: y}}
    steps: [{run: "true"}]
"""


def submission_vector() -> dict[str, object]:
    """Build a submission with every field, as JSON."""
    git = RunMetadata(sha="0" * 40, ref="refs/heads/main", ref_name="main", ref_type="branch")
    payload: dict[str, Json] = {"ref": "refs/heads/main"}
    plan = plan_workflow(FILE, WORKFLOW, event="push", github=build_static_github_context("push", payload, git))
    submission = Submission(plan, "push", payload, {}, git, {FILE: WORKFLOW}, {"": {"REGION": "eu"}})
    placements: tuple[Placement, ...] = ("job", "run")
    return {
        "about": "SPEC.md section 11, the plan",
        "document": json.loads(encode_submission(submission)),
        "tasks": {placement: list(map(_task, build_task_specs(plan, placement))) for placement in placements},
    }


def _task(task: TaskSpec) -> dict[str, object]:
    return {
        "id": task.id,
        "job": task.job,
        "needs": list(task.needs),
        "labels": list(task.labels),
        "if": task.conditional,
        "coe": task.continue_on_error,
        "fail_fast": task.fail_fast,
        "max_parallel": task.max_parallel,
        "deferred": task.deferred,
        "group": _group(task.group),
    }


def _group(group: ConcurrencyGroup | None) -> dict[str, object] | None:
    if group is None:
        return None
    return {"name": group.name, "cancel": group.cancel_in_progress, "pending": group.pending_max}
