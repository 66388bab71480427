"""What is packed for a run depends on the meaning of its workflows, not on their wording."""

import json
from pathlib import Path

import pytest

from coterie.source.requirements import SourceRequirements, find_requirements, uses_actions
from coterie_protocols.workflow.secrets.secret_usage import may_read_token

NOTHING, HISTORY = SourceRequirements(), SourceRequirements(depth=0)
DEEP_CHECKOUT = "{uses: actions/checkout@v5, with: {fetch-depth: 0}}"


def make_workflow(step: str) -> str:
    return f"on: [push, workflow_call]\njobs:\n  a:\n    runs-on: x\n    steps:\n      - {step}\n"


@pytest.mark.parametrize(
    ("step", "expected"),
    [
        (DEEP_CHECKOUT, HISTORY),
        ("{uses: Actions/Checkout@v5, with: {Fetch-Tags: TRUE}}", SourceRequirements(tags=True)),
        ("{uses: actions/checkout@v5, with: {fetch-depth: '${{ 1 && 10 }}'}}", SourceRequirements(depth=10)),
        ("{uses: actions/checkout@v5, with: {ref: main}}", SourceRequirements(names_ref=True)),
        ("{uses: actions/checkout@v5, with: {fetch-depth: 20}}", SourceRequirements(depth=20)),
        ("{uses: actions/checkout@v5, with: {fetch-depth: '1', fetch-tags: false, lfs: false}}", NOTHING),
        ("{uses: actions/checkout@v5, with: {LFS: true}}", SourceRequirements(lfs_files=True)),
        ("{uses: acme/deploy@v1, with: {ref: main, fetch-depth: 0}}", NOTHING),
        ("run: echo $/ lfs # git fetch, ref: main", NOTHING),
        ("uses: $/missing", SourceRequirements(plain_files=True)),
        ("uses: ./ci/outer", HISTORY),
        ("uses: ./ci/broken", NOTHING),
    ],
)
def test_requirements_come_from_checkout_inputs(tmp_path: Path, step: str, expected: SourceRequirements) -> None:
    actions = {"outer": "{uses: ./ci/outer}, {uses: ./ci/inner}", "inner": DEEP_CHECKOUT, "broken": "{"}
    for name, steps in actions.items():
        (tmp_path / "ci" / name).mkdir(parents=True)
        (tmp_path / "ci" / name / "action.yaml").write_text(f"runs: {{using: composite, steps: [{steps}]}}")
    assert find_requirements(tmp_path, [make_workflow(step)]) == expected
    (tmp_path / "called.yml").write_text(make_workflow(step))
    assert find_requirements(tmp_path, ["on: push\njobs: {a: {uses: ./called.yml}}"]) == expected


def test_actions_are_found_in_any_yaml_style() -> None:
    workflow = {"on": "push", "jobs": {"a": {"runs-on": "x", "steps": [{"uses": "actions/checkout@v5"}]}}}
    assert uses_actions([json.dumps(workflow)])
    assert not uses_actions([make_workflow("run: make  # uses: nothing")])


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("echo ${{ GitHub['token'] }}", True),
        ("echo ${{ secrets.github_token }}", True),
        ("echo ${{ toJSON(github) }}", True),
        ("echo ${{ secrets[format('GITHUB_{0}', 'TOKEN')] }}", True),
        ("echo ${{ github.sha }} needs no GITHUB_TOKEN", False),
    ],
)
def test_only_expressions_read_the_token(script: str, expected: bool) -> None:
    assert may_read_token(make_workflow(f"run: {script}")) is expected


@pytest.mark.parametrize(
    ("expression", "depths"),
    [
        ("github.event_name == 'pull_request' && 2 || '0'", {"pull_request": 2, "push": 0, "": 0}),
        ("github.event_name != 'release' && 3", {"push": 3, "release": 0, "": 0}),
        ("github.event_name == 'push' && github.event.forced && '0' || 2", {"push": 0}),
        ("github.event_name-x || 2", {"push": 0}),
        ("inputs.depth || 2", {"push": 0}),
        ("hashFiles('a') && '0' || 2", {"push": 0}),
    ],
)
def test_a_depth_is_evaluated_if_it_depends_only_on_a_known_event(
    tmp_path: Path, expression: str, depths: dict
) -> None:
    workflow = make_workflow(DEEP_CHECKOUT.replace(": 0", f': "${{{{ {expression} }}}}"'))
    assert {event: find_requirements(tmp_path, [workflow], event).depth for event in depths} == depths
