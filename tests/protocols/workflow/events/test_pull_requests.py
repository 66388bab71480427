"""Tests for deriving a default pull request payload from git, and git facts from the payload."""

import pytest

from coterie_protocols.scheduling.authority.trust import is_from_fork
from coterie_protocols.workflow.events.pull_requests import SYNTHETIC_NUMBER_MIN, build_pull_request_payload
from coterie_protocols.workflow.model import Json, Trigger
from coterie_protocols.workflow.planning.static_contexts import merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata

GIT = RunMetadata(
    sha="b" * 40,
    ref="refs/heads/topic",
    ref_name="topic",
    ref_type="branch",
    repository="acme/app",
    default_branch="trunk",
    base_sha="a" * 40,
    title="Count sheep",
    actor="ann",
)


def request_in(payload: dict[str, Json]) -> dict[str, Json]:
    request = payload["pull_request"]
    assert isinstance(request, dict)
    return request


def test_base_defaults_to_the_default_branch() -> None:
    payload = build_pull_request_payload("pull_request", {}, GIT)
    request, facts = request_in(payload), merge_git_metadata("pull_request", payload, GIT)
    assert (request["title"], payload["action"], payload["number"]) == ("Count sheep", "opened", request["number"])
    assert [(request[side]["ref"], request[side]["sha"][0]) for side in ("head", "base")] == [
        ("topic", "b"),
        ("trunk", "a"),
    ]
    assert not is_from_fork("pull_request", payload)
    assert (facts.head_ref, facts.base_ref, facts.sha) == ("topic", "trunk", GIT.sha)
    assert facts.ref == f"refs/pull/{payload['number']}/merge"
    assert build_pull_request_payload("pull_request", payload, facts) == payload, "the daemon may complete it again"


def test_synthetic_number_depends_on_the_branch_and_avoids_real_numbers() -> None:
    first, again, other = (
        build_pull_request_payload("pull_request", {}, GIT | RunMetadata(ref=ref))["number"]
        for ref in ("refs/heads/topic", "refs/heads/topic", "refs/heads/other")
    )
    assert first == again != other
    assert min(first, other) >= SYNTHETIC_NUMBER_MIN


@pytest.mark.parametrize("event_fields", [{"number": 7}, {"pull_request": {"number": 7}}])
def test_given_payload_takes_precedence(event_fields: dict[str, Json]) -> None:
    supplied_payload: dict[str, Json] = {**event_fields, "repository": {"full_name": "Acme/App"}}
    payload = build_pull_request_payload(
        "pull_request", supplied_payload, GIT, [Trigger("pull_request", types=("closed",))]
    )
    assert (payload["number"], request_in(payload)["number"], payload["action"]) == (7, 7, "closed")
    assert merge_git_metadata("pull_request", payload, GIT).ref == "refs/pull/7/merge"
    fork = {"pull_request": {"head": {"ref": "trunk", "repo": {"full_name": "eve/app"}}}}
    payload = build_pull_request_payload("pull_request", fork, GIT)
    assert is_from_fork("pull_request", payload)
    assert merge_git_metadata("pull_request", payload, GIT).ref.startswith("refs/pull/"), (
        "and not the branch's own name"
    )


def test_other_events_and_directories_keep_the_given_payload() -> None:
    assert build_pull_request_payload("push", {"ref": "refs/heads/x"}, GIT) == {"ref": "refs/heads/x"}
    assert build_pull_request_payload("pull_request", {"number": 3}, RunMetadata()) == {"number": 3}
