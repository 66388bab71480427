"""Tests for the rules that decide which runs may use an environment and which jobs need approval."""

import pytest

from coterie_protocols.errors import BadMessage, InvalidWorkflow
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.authority.approval import Gate
from coterie_protocols.scheduling.authority.trust import is_from_fork
from coterie_protocols.workflow.authority.environment_rules import (
    EnvironmentRules,
    parse_rules_untrusted,
    serialize_rules,
)
from coterie_protocols.workflow.authority.environments import build_gates, get_denial_reason, restrict_environments
from coterie_protocols.workflow.authority.job_authority import JobAuthority, derive_authority
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.task_specs import build_task_specs
from coterie_protocols.workflow.run_metadata import RunMetadata

ANNA, BERT = PeerId("anna"), PeerId("bert")
MAIN = RunMetadata(ref="refs/heads/main")


@pytest.mark.parametrize(
    ("branches", "tags", "ref", "admitted"),
    [
        ((), (), "refs/heads/side", True),
        ((), (), "", True),
        (("main", "release/*"), (), "refs/heads/release/2", True),
        (("main", "release/*"), (), "refs/heads/release/2/x", False),
        (("main",), (), "refs/tags/main", False),
        ((), ("v*",), "refs/tags/v1", True),
        ((), ("v*",), "refs/heads/v1", False),
        (("**", "!wip/**"), (), "refs/heads/wip/a", False),
        (("main",), (), "refs/pull/7/merge", False),
        (("refs/pull/*/merge",), (), "refs/pull/7/merge", True),
        (("**",), (), "", False),
    ],
)
def test_patterns_allow_branches_and_tags(
    branches: tuple[str, ...], tags: tuple[str, ...], ref: str, admitted: bool
) -> None:
    assert EnvironmentRules(branches, tags).allows(ref) == admitted


OURS, FORK = {"repo": {"full_name": "acme/app"}}, {"repo": {"full_name": "eve/app"}}


@pytest.mark.parametrize(
    ("event", "payload", "of_fork"),
    [
        ("pull_request", {"pull_request": {"head": FORK, "base": OURS}}, True),
        ("pull_request", {"pull_request": {"head": OURS, "base": OURS}}, False),
        ("pull_request", {"pull_request": {"head": FORK}, "repository": OURS["repo"]}, True),
        ("pull_request", {"pull_request": {"head": {"repo": None}, "base": OURS}}, True),
        ("pull_request", {"pull_request": {"head": {"ref": "side"}}}, False),
        ("pull_request_review", {"pull_request": {"head": FORK, "base": OURS}}, True),
        ("pull_request_target", {"pull_request": {"head": FORK, "base": OURS}}, False),
        ("push", {"pull_request": {"head": FORK, "base": OURS}}, False),
        ("pull_request", {}, False),
    ],
)
def test_fork_pull_request_is_detected_from_its_payload(event: str, payload: dict[str, object], of_fork: bool) -> None:
    assert is_from_fork(event, payload) == of_fork


def test_run_cannot_read_a_restricted_environment() -> None:
    rules = {"prod": EnvironmentRules(("main",), ("v*", "w*")), "test": EnvironmentRules(approvers=(ANNA,))}
    stored_values = {"": {"A": "1"}, "prod": {"A": "2"}, "test": {"A": "3"}, "free": {"A": "4"}}
    side = derive_authority("push", {}, RunMetadata(ref="refs/heads/side"), rules)
    assert (
        side.filter_secrets(stored_values)
        == side.filter_variables(stored_values)
        == {name: stored_values[name] for name in ("", "test", "free")}
    )
    why = (
        "the environment prod is restricted to the branch main and the tags v*, w*, but this run is for the branch side"
    )
    assert side.denied == {"prod": why}
    assert derive_authority("push", {}, MAIN, rules).filter_secrets(stored_values) == stored_values
    assert derive_authority("push", {}, MAIN, rules).approvers == {"test": (ANNA,)}


def test_fork_cannot_read_secrets_or_environments() -> None:
    payload = {"pull_request": {"head": FORK, "base": OURS}}
    access = derive_authority("pull_request", payload, MAIN, {"prod": EnvironmentRules(approvers=(ANNA,))})
    stored_values = {"": {"A": "1"}, "free": {"A": "4"}}
    assert (access.filter_secrets(stored_values), access.filter_variables(stored_values)) == ({}, {"": {"A": "1"}})
    assert (access.approvers, "forks" in access.denied["prod"]) == ({}, True)


def submission(text: str, files: dict[str, str] | None = None) -> Submission:
    plan = plan_workflow("ci.yml", text, event="push", files=files or {})
    return Submission(plan, "push", {}, {}, MAIN, {**(files or {}), "ci.yml": text})


def job(rest: str) -> str:
    return f"on: push\njobs:\n  a: {{runs-on: x, steps: [{{run: a}}]}}\n  b: {{{rest}}}\n"


STEPS = "runs-on: x, steps: [{run: b}]"
ASKING = {"prod": (ANNA, BERT), "test": (BERT,)}


@pytest.mark.parametrize(
    ("rest", "gates"),
    [
        (f"environment: Prod, {STEPS}", {"b": ("prod",)}),
        (f"environment: {{name: prod, url: x}}, {STEPS}", {"b": ("prod",)}),
        (f"environment: free, {STEPS}", {}),
        (STEPS, {}),
        (
            f'environment: "${{{{ matrix.e }}}}", strategy: {{matrix: {{e: [prod, free, test]}}}}, {STEPS}',
            {"b (prod)": ("prod",), "b (test)": ("test",)},
        ),
        (f'needs: a, environment: "${{{{ needs.a.outputs.e }}}}", {STEPS}', {"b (...)": ("prod", "test")}),
        (
            f'needs: a, environment: prod, strategy: {{matrix: "${{{{ fromJSON(needs.a.outputs.m) }}}}"}}, {STEPS}',
            {"b (...)": ("prod",)},
        ),
    ],
)
def test_jobs_wait_for_the_approvers_of_their_environment(rest: str, gates: dict[str, tuple[str, ...]]) -> None:
    built_gates = build_gates(submission(job(rest)), ASKING)
    assert {id: gate.environments for id, gate in built_gates.items()} == gates
    for gate in built_gates.values():
        assert gate.approvers == ((ANNA, BERT) if gate.environments == ("prod",) else (BERT,))


CALLED = """
on: {workflow_call: {inputs: {to: {type: string}}}}
jobs:
  c: {environment: "${{ inputs.to }}", runs-on: x, steps: [{run: c}]}
"""


@pytest.mark.parametrize(
    ("with_", "environments"),
    [("prod", ("prod",)), ("free", None), ("${{ needs.a.outputs.to }}", ("prod", "test"))],
)
def test_caller_waits_for_environments_of_the_called_workflow(with_: str, environments: tuple[str, ...] | None) -> None:
    called = "./.github/workflows/called.yml"
    text = job(f'needs: a, uses: {called}, with: {{to: "{with_}"}}')
    built_gates = build_gates(submission(text, {called: CALLED}), ASKING)
    assert {id: gate.environments for id, gate in built_gates.items()} == ({"b": environments} if environments else {})


def test_rejects_a_job_that_no_single_peer_can_approve() -> None:
    text = job(f'needs: a, environment: "${{{{ needs.a.outputs.e }}}}", {STEPS}')
    with pytest.raises(InvalidWorkflow, match="prod, test, and no single machine can approve all of them"):
        build_gates(submission(text), {"prod": (ANNA,), "test": (BERT,)})


def test_gate_is_created_per_job_and_per_matrix_combination() -> None:
    rest = f"needs: a, if: always(), concurrency: one, strategy: {{matrix: {{v: [1, 2]}}}}, environment: prod, {STEPS}"
    plan = submission(job(rest)).plan
    gate = Gate(("prod",), (ANNA,))
    _, first, second = build_task_specs(plan, "job", {"b (1)": gate, "b (2)": gate})
    assert (first.id, first.job, first.needs, first.labels) == ("b (1) (...)", "b", ("a",), gate.to_labels())
    assert (first.deferred, first.conditional, first.group, second.id) == (True, True, None, "b (2) (...)")
    with pytest.raises(InvalidWorkflow, match="requires approval"):
        build_task_specs(plan, "run", {"b (1)": gate})


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("concurrency: one", "one"),
        ("concurrency: one, name: '${{ needs.a.result }}'", "one"),
        ("concurrency: '${{ needs.a.result }}'", None),
        ("concurrency: 'one-${{ matrix.v }}', strategy: {matrix: {v: ['${{ needs.a.result }}']}}", None),
    ],
)
def test_gate_holds_the_group_of_its_job_if_that_is_known(settings: str, expected: str | None) -> None:
    plan = submission(job(f"needs: a, {settings}, environment: prod, {STEPS}")).plan
    _, gate = build_task_specs(plan, "job", {plan.jobs[1].id: Gate(("prod",), (ANNA,))})
    assert (gate.group and gate.group.name) == expected
    assert not any(task.deferred and task.group for task in build_task_specs(plan, "job"))


def test_workers_get_the_denial_reason() -> None:
    access = JobAuthority(denied={"prod": "it is closed"}, approvers={"test": (ANNA,)})
    job_body = f'strategy: {{matrix: {{e: [prod, test, free]}}}}, environment: "${{{{ matrix.e }}}}", {STEPS}'
    decoded = decode_submission_untrusted(encode_submission(restrict_environments(submission(job(job_body)), access)))
    plain, closed, gated, free = decoded.plan.jobs
    assert [step.run for step in closed.steps] == ["exit 1"], "workers of release 0.1.0 do not enforce the rules"
    assert [get_denial_reason(decoded, planned_job, ()) for planned_job in (plain, closed, free)] == [
        "",
        "it is closed",
        "",
    ]
    assert (
        "none of its approvers" in get_denial_reason(decoded, gated, ()),
        get_denial_reason(decoded, gated, ("test",)),
    ) == (True, "")
    assert decoded.environments == {"prod": "it is closed", "test": ""}


def test_rules_round_trip_and_invalid_ones_are_rejected() -> None:
    rules = EnvironmentRules(("main",), ("v*",), (ANNA,))
    assert parse_rules_untrusted(serialize_rules({"prod": rules})["prod"]) == rules
    for value in ({"branches": ["[a"]}, {"tags": "v*"}, {"approvers": [7]}, []):
        with pytest.raises(BadMessage):
            parse_rules_untrusted(value)


def test_a_ref_that_is_named_like_a_full_ref_does_not_match_as_that_ref() -> None:
    rules = EnvironmentRules(branches=("refs/heads/main", "refs/pull/*/merge"), tags=("refs/tags/v*",))
    assert rules.allows("refs/pull/1/merge")
    posing = ("refs/heads/refs/heads/main", "refs/heads/refs/pull/1/merge", "refs/tags/refs/tags/v1")
    assert not any(map(rules.allows, posing))
