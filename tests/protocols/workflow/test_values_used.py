"""Tests that a run includes only the secrets that its workflow can read."""

import pytest

from coterie_protocols.workflow.secrets.secret_usage import ALL, find_secret_usage, resolve_for_environment


def used(step: str) -> set[str]:
    return find_secret_usage([f"on: push\njobs: {{a: {{runs-on: x, steps: [{{run: '{step}'}}]}}}}"]).secrets


@pytest.mark.parametrize(
    ("step", "names"),
    [
        ("echo secrets.PLAIN", set[str]()),
        ("echo ${{ secrets.Token }} ${{ github.ref }}", {"TOKEN"}),
        ("gh pr list ${{ github.token }}", {"GITHUB_TOKEN"}),
        ('${{ SECRETS["x"] }}', set[str]()),  # double quotes do not form a string, so this can never be evaluated
        ("${{ secrets[''''a''''] }}".replace("''''", "''"), {"A"}),
        ("${{ secrets.A || secrets.b }}", {"A", "B"}),
        ("${{ toJSON(secrets) }}", {ALL}),
        ("${{ secrets[matrix.name] || secrets.A }}", {"A", ALL}),
        ("${{ secrets.* }}", {ALL}),
        ("${{ github.event.secrets.x }}", set[str]()),
    ],
)
def test_secrets_that_a_step_reads(step: str, names: set[str]) -> None:
    assert used(step) == names


def test_yaml_escapes_are_resolved_before_scanning() -> None:
    assert find_secret_usage(['on: push\nenv: {A: "${{ \\u0073ecrets.T }}"}']).secrets == {"T"}


def test_a_condition_needs_no_braces() -> None:
    assert find_secret_usage(["jobs: {a: {if: vars.deploy == 'yes'}}"]).variables == {"DEPLOY"}


def test_inherit_means_all() -> None:
    assert find_secret_usage(["jobs: {a: {uses: ./x.yml, secrets: inherit}}"]).secrets == {ALL}


def test_environments() -> None:
    text = "jobs: {a: {environment: Prod}, b: {environment: {name: Stage, url: u}}}"
    assert find_secret_usage([text]).environments == {"", "prod", "stage"}
    assert ALL in find_secret_usage(["jobs: {a: {environment: '${{ inputs.to }}'}}"]).environments


def test_selects_only_the_needed_stored_values() -> None:
    stored_values = {"": {"A": "1", "B": "2"}, "prod": {"A": "3"}, "stage": {"A": "4"}}
    uses = find_secret_usage(["jobs: {a: {environment: prod, env: {X: '${{ secrets.a }}', Y: '${{ vars.b }}'}}}"])
    assert uses.select_secrets(stored_values) == {"": {"A": "1"}, "prod": {"A": "3"}}
    assert uses.select_variables(stored_values) == {"": {"B": "2"}}


def test_debug_logging_values_are_included() -> None:
    stored_values = {"": {"ACTIONS_STEP_DEBUG": "true", "OTHER": "x"}}
    assert find_secret_usage(["jobs: {}"]).select_variables(stored_values) == {"": {"ACTIONS_STEP_DEBUG": "true"}}


def test_an_environment_overrides() -> None:
    values = {"": {"A": "1", "B": "2"}, "prod": {"A": "3"}}
    assert resolve_for_environment(values, "") == {"A": "1", "B": "2"}
    assert resolve_for_environment(values, "PROD") == {"A": "3", "B": "2"}
    assert resolve_for_environment(values, "other") == {"A": "1", "B": "2"}
