import pytest

from coterie.cli.workflow.file import needs_source
from coterie_protocols.workflow.planning.plan import plan_workflow

STEP = "runs-on: x, steps: [{{uses: '{}'}}]".format


@pytest.mark.parametrize(
    ("job", "expected"),
    [
        ("uses: acme/workflows/.github/workflows/ci.yml@v1", True),
        (STEP("acme/checkout-and-build@v1"), True),
        (STEP("Actions/Checkout@v4"), True),
        (STEP("./.github/actions/build"), True),
        (STEP("actions/upload-artifact@v4"), False),
        ("runs-on: x, steps: [{run: make}]", False),
    ],
)
def test_the_source_is_uploaded_if_another_repository_may_check_it_out(job: str, expected: bool) -> None:
    plan = plan_workflow("ci.yml", f"on: workflow_dispatch\njobs: {{a: {{{job}}}}}")
    assert needs_source(plan) is expected
