"""No older release gets a job that has state, or a placeholder that it could expand to one."""

from coterie_protocols.names import STATE_LABEL
from coterie_protocols.workflow.model import RunOptions
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.task_specs import build_task_specs

WORKFLOW = """
on: push
jobs:
  plain: {runs-on: linux, steps: [run: ls]}
  direct: {runs-on: linux, steps: [{uses: Coterie/State@v1, with: {path: data}}]}
  deferred:
    needs: plain
    runs-on: linux
    strategy: {matrix: "${{ fromJSON(needs.plain.outputs.matrix) }}"}
    steps: [{uses: coterie/state@v1, with: {path: data}}]
"""


def test_only_the_jobs_that_may_have_state_are_reserved() -> None:
    plan = plan_workflow("a.yml", WORKFLOW, event="push")
    options = RunOptions(has_rules_v3=True, has_state=True)
    tasks = (*build_task_specs(plan, "job", options=options), *build_task_specs(plan, "run", options=options))
    assert {task.job for task in tasks if STATE_LABEL in task.labels} == {"direct", "deferred", "run"}
