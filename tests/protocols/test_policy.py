"""Tests for policies: each key on its own, unknown facts, and encoding."""

import re
from dataclasses import fields, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.encoding import decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import (
    ALLOW_ALL,
    POLICY_BYTES_MAX,
    Policy,
    TaskFacts,
    allows_discovered_workflows,
    find_action_violation,
    find_policy_violation,
    matches_pattern,
    parse_policy_untrusted,
    policy_to_value,
)

ALICE, BOB = PeerId("12D3KooWAlice"), PeerId("12D3KooWBob")
COMMIT = "0123456789abcdef" * 2 + "01234567"
FACTS = TaskFacts(
    owners=(ALICE,),
    event="push",
    labels=frozenset({"self-hosted", "gpu", "offline"}),
    repository="github.com/acme/app",
    ref="refs/heads/main",
    actions=("actions/checkout@v4", f"acme/deploy@{COMMIT}"),
    tags=("p2p-eligible", "web-scraping"),
)
UNKNOWN = TaskFacts((ALICE,), "push", frozenset())


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        (Policy(submitters=(ALICE,)), ""),
        (Policy(submitters=(BOB,)), "its submitter is not allowed by `submitters`"),
        (Policy(repositories=("github.com/acme/*",)), ""),
        (Policy(repositories=("github.com/acme", "acme/app")), "the repository github.com/acme/app is not allowed by"),
        (Policy(refs=("refs/tags/*", "refs/heads/main")), ""),
        (Policy(refs=("refs/heads/main2",)), "the ref refs/heads/main is not allowed by `refs`"),
        (Policy(actions=("actions/*@*", "acme/deploy@*")), ""),
        (Policy(actions=("actions/*@*",)), f"the action acme/deploy@{COMMIT} is not allowed by `actions`"),
        (
            Policy(pinned=True),
            "the action actions/checkout@v4 is not pinned to a full commit hash, and `pinned` is set",
        ),
        (Policy(labels=("gpu", "big")), ""),
        (Policy(labels=("big", "arm64")), "it requests none of the allowed `labels`: big, arm64"),
        (Policy(events=("push",)), ""),
        (Policy(events=("schedule",)), "the event push is not allowed by `events`"),
        (Policy(network="none"), ""),
        (Policy(tags=("web-*",)), ""),
        (Policy(tags=("unit-test", "p2p-only")), "it has none of the allowed `tags`: unit-test, p2p-only"),
    ],
)
def test_each_key_allows_only_its_listed_values(policy: Policy, reason: str) -> None:
    violation = find_policy_violation(policy, FACTS)
    assert violation.startswith(reason) if reason else violation == ""


@pytest.mark.parametrize(
    ("action", "pinned"),
    [
        (f"a/b@{COMMIT}", True),
        (f"a/b@{COMMIT[:-1]}", False),
        (f"a/b@{COMMIT.upper()}", False),
        (f"a/b@v1{COMMIT}", False),
        ("docker://alpine:3", False),
        (f"docker://alpine@{COMMIT}", False),
        ("docker://alpine@sha256:" + "ab" * 32, True),
    ],
)
def test_pinned_requires_a_full_commit_or_digest(action: str, pinned: bool) -> None:
    assert (find_policy_violation(Policy(pinned=True), replace(FACTS, actions=(action,))) == "") is pinned


@pytest.mark.parametrize(
    ("policy", "what"),
    [
        (Policy(repositories=("*",)), "repository"),
        (Policy(refs=("*",)), "ref"),
        (Policy(actions=("*",)), "actions"),
        (Policy(pinned=True), "pinned"),
    ],
)
def test_unknown_facts_fail_a_configured_key(policy: Policy, what: str) -> None:
    assert "unknown" in find_policy_violation(policy, UNKNOWN)
    assert what in find_policy_violation(policy, UNKNOWN)
    assert find_policy_violation(policy, replace(UNKNOWN, repository="x", ref="x", actions=())) == ""


def test_a_task_without_steps_has_neither_labels_nor_a_network() -> None:
    strict = Policy(labels=("gpu",), network="none")
    assert "gpu" in find_policy_violation(strict, UNKNOWN)
    assert "offline" in find_policy_violation(Policy(network="none"), UNKNOWN)
    assert find_policy_violation(strict, replace(UNKNOWN, steps=False)) == ""
    assert find_policy_violation(replace(strict, events=("schedule",)), replace(UNKNOWN, steps=False)) != ""


names = st.none() | st.lists(st.text("ab/*", max_size=4), min_size=1, max_size=3).map(tuple)
policies = st.builds(
    Policy, names, names, names, names, st.booleans(), names, names, st.sampled_from(["any", "none"]), names
)
texts = st.text("ab/", max_size=4)
facts = st.builds(
    TaskFacts,
    st.lists(texts.map(PeerId), min_size=1, max_size=2).map(tuple),
    texts,
    st.frozensets(texts, max_size=2),
    texts,
    texts,
    st.none() | st.lists(texts, max_size=2).map(tuple),
    st.booleans(),
    st.lists(texts, max_size=2).map(tuple),
)


@pytest.mark.slow
@given(policies, facts)
def test_task_is_allowed_only_if_every_key_allows_it(policy: Policy, task: TaskFacts) -> None:
    alone = [replace(ALLOW_ALL, **{key.name: getattr(policy, key.name)}) for key in fields(Policy)]
    assert (find_policy_violation(policy, task) == "") == all(find_policy_violation(item, task) == "" for item in alone)
    assert find_policy_violation(ALLOW_ALL, task) == ""


@pytest.mark.parametrize(
    ("pattern", "ref", "allowed"),
    [
        ("github.com/acme/app", "refs/heads/main", True),
        ("github.com/acme/app", "refs/heads/next", False),
        ("github.com/acme/app", "refs/tags/main", False),
        ("github.com/acme/*@next", "refs/heads/next", True),
        ("github.com/acme/*@v*", "refs/tags/v1", True),
        ("github.com/acme/*@refs/tags/*", "refs/heads/v1", False),
        ("github.com/acme/*@v*", "refs/heads/refs/tags/v1", False),
        ("github.com/acme/*@refs/heads/main", "refs/tags/refs/heads/main", False),
        ("github.com/acme/*@*", "refs/heads/a/b", True),
        ("git.example.org/acme/app@*", "refs/heads/main", False),
        ("github.com/acme/ap@*", "refs/heads/main", False),
    ],
)
def test_discovered_workflow_requires_an_allowed_repository_and_ref(pattern: str, ref: str, allowed: bool) -> None:
    assert allows_discovered_workflows(("github.com/x/y@*", pattern), "github.com/acme/app", ref, "main") is allowed
    assert not allows_discovered_workflows((), "github.com/acme/app", ref, "main")


@given(st.text("ab*", max_size=8), st.text("ab", max_size=12))
def test_star_matches_any_text(pattern: str, text: str) -> None:
    assert matches_pattern(pattern, text) == (re.fullmatch(pattern.replace("*", ".*"), text) is not None)


@pytest.mark.slow
@given(policies)
def test_policy_round_trips(policy: Policy) -> None:
    assert parse_policy_untrusted(decode_value_untrusted(encode(policy_to_value(policy)), POLICY_BYTES_MAX)) == policy


def test_unknown_keys_are_ignored_and_invalid_ones_rejected() -> None:
    assert policy_to_value(ALLOW_ALL) == {}
    assert parse_policy_untrusted({"moon": "full", "refs": ["a"]}) == Policy(refs=("a",))
    for spoilt in ({"refs": "a"}, {"refs": ["a"] * 65}, {"pinned": 1}, {"network": "some"}, []):
        with pytest.raises(BadMessage):
            parse_policy_untrusted(spoilt)


@pytest.mark.parametrize(
    ("policy", "changes", "expected"),
    [
        (ALLOW_ALL, {}, ""),
        (Policy(untrusted=False), {}, "`untrusted` is false"),
        (Policy(untrusted=False), {"steps": False}, "`untrusted` is false"),
        (Policy(sandbox_gap="packages"), {}, "install slirp4netns and nftables"),
        (Policy(sandbox_gap="tun"), {}, "/dev/net/tun"),
        (Policy(sandbox_gap="kernel"), {}, "`untrusted_isolation: standard`"),
        (Policy(sandbox_gap="kernel"), {"steps": False}, ""),
        (Policy(sandbox_gap="containers"), {}, ""),
        (Policy(sandbox_gap="containers"), {"labels": frozenset({"containers"})}, "cannot confine containers"),
        (Policy(sandbox_gap="containers"), {"labels": frozenset({"containers"})}, "start the program in a step"),
    ],
)
def test_untrusted_code_needs_consent_and_the_strict_sandbox(policy: Policy, changes: dict, expected: str) -> None:
    announced, facts = parse_policy_untrusted(policy_to_value(policy)), replace(FACTS, **changes)
    reason = find_policy_violation(announced, replace(facts, is_untrusted=True))
    assert expected in reason if expected else not reason
    assert not find_policy_violation(announced, facts)


def test_a_sandbox_gap_from_a_newer_release_still_declines() -> None:
    assert find_policy_violation(parse_policy_untrusted({"sandbox_gap": "new"}), replace(FACTS, is_untrusted=True))


def test_no_policy_denies_the_pilot_action() -> None:
    policy = Policy(actions=(), pinned=True)
    assert find_action_violation(policy, "coterie/pilot@v1") == ""
    assert find_action_violation(policy, "coterie/other@v1")
