"""Tests for warnings about script injection."""

import pytest

from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.syntax.script_injection import find_script_injections

FILE = """on: [issues, push]
jobs:
  a:
    runs-on: ubuntu-latest
    strategy: {{matrix: {{os: [one, two]}}}}
    steps:
      - run: {script}
"""


def warned(script):
    plan = plan_workflow("ci.yml", FILE.format(script=script).encode(), event="push")
    return find_script_injections(plan.jobs)


@pytest.mark.parametrize(
    ("expression", "path"),
    [
        ("github.event.issue.title", "github.event.issue.title"),
        ("github.event['comment'].body", "github.event.comment.body"),
        ("format('{0}', github.event.commits[0].message)", "github.event.commits[0].message"),
        ("join(github.event.commits.*.author.name)", "github.event.commits.*.author.name"),
        ("github.event.workflow_run.head_branch", "github.event.workflow_run.head_branch"),
        ("github.event.repository.description", "github.event.repository.description"),
        ("github.event.repository.default_branch", "github.event.repository.default_branch"),
        ("github.ref", "github.ref"),
        ("github.base_ref", "github.base_ref"),
        ("github.workflow_ref", "github.workflow_ref"),
        ("github.event.base_ref", "github.event.base_ref"),
        ("github.event.release.tag_name", "github.event.release.tag_name"),
        ("github.event.release.target_commitish", "github.event.release.target_commitish"),
        ("github.head_ref || github.sha", "github.head_ref"),
    ],
)
def test_untrusted_input_in_a_script_is_reported_once_with_a_fix(expression, path):
    [problem] = warned(f'echo "${{{{ {expression} }}}}"')
    assert (problem.severity, problem.position.line) == ("warning", 7)
    assert f"${{{{ {path} }}}}" in problem.message
    assert f'"${path.rsplit(".", 1)[-1].upper()}"' in problem.message


@pytest.mark.parametrize(
    "expression",
    ["github.sha", "github.event.number", "github.event.repository.name", "matrix.os", "inputs.title", "env.TITLE"],
)
def test_trusted_input_is_not_reported(expression):
    assert warned(f"echo ${{{{ {expression} }}}}") == ()
