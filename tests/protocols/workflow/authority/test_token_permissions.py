import pytest

from coterie_protocols.workflow.authority.token_permissions import (
    DEFAULT_PERMISSIONS,
    WRITE_ALL,
    get_default_permissions,
    resolve_permissions,
)
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata


@pytest.mark.parametrize(
    ("workflow", "job", "caller", "expected"),
    [
        ("", "", None, DEFAULT_PERMISSIONS),
        ("permissions: write-all", "", None, WRITE_ALL),
        ("permissions: write-all", "permissions: {}", None, {}),
        ("permissions: {contents: write}", "permissions: {issues: write, contents: none}", None, {"issues": "write"}),
        ("", "", {"issues": "write"}, {"issues": "write"}),
        ("permissions: write-all", "", {"contents": "read"}, {"contents": "read"}),
    ],
)
def test_a_job_overrides_its_workflow_and_never_exceeds_its_caller(workflow, job, caller, expected):
    text = f"on: workflow_dispatch\n{workflow}\njobs:\n  a:\n    {job}\n    runs-on: x\n    steps: [{{run: 'true'}}]\n"
    submission = Submission(plan_workflow("ci.yml", text), "push", {}, {}, RunMetadata(), {"ci.yml": text})
    assert resolve_permissions(submission, "a", caller) == expected


@pytest.mark.parametrize(
    ("level", "workflow", "expected"),
    [("write", "", "write"), ("write", "permissions: read-all", "read"), ("", "", "read"), ("admin", "", "read")],
)
def test_the_default_of_the_repository_applies_only_without_permissions(level, workflow, expected):
    text = f"on: workflow_dispatch\n{workflow}\njobs: {{a: {{runs-on: x, steps: [{{run: 'true'}}]}}}}"
    submission = Submission(plan_workflow("ci.yml", text), "push", {}, {}, RunMetadata(), {"ci.yml": text})
    permissions = resolve_permissions(submission, "a", default=get_default_permissions(level))
    assert (permissions["contents"], permissions.get("id-token") == "write") == (expected, False)
