"""Which runs execute untrusted code."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.clock.submission import RunFacts
from coterie_protocols.scheduling.authority.trust import find_untrusted_origin, get_declared_origin
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.static_contexts import merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata

FETCHED = Provenance("r1", "github", is_added=True, is_fetched=True)
MAIN, MERGE, BUMP = "refs/heads/main", "refs/pull/1/merge", "dependabot/pip/trio-1"
BOT = "dependabot[bot]"


def pull(author: str = "ada", head: str = "fix", repository: str = "acme/app", **more: object) -> dict[str, object]:
    sides = {"head": {"ref": head, "repo": {"full_name": repository}}, "base": {"repo": {"full_name": "acme/app"}}}
    return {"pull_request": {"user": {"login": author}, **sides, **more}}


@pytest.mark.parametrize(
    ("event", "ref", "actor", "payload", "origin"),
    [
        ("push", MAIN, "ada", {}, ""),
        ("push", MAIN, BOT, {}, ""),
        ("push", f"refs/heads/{BUMP}", "ada", {}, "dependabot"),
        ("push", "refs/heads/dependabot-npm_and_yarn-left-pad-2", "ada", {}, "dependabot"),
        ("push", "refs/heads/dependabot-config", "ada", {}, ""),
        ("push", "refs/heads/deps/left-pad", BOT, {}, "dependabot"),
        ("workflow_dispatch", f"refs/heads/{BUMP}", "ada", {}, "dependabot"),
        ("pull_request", MERGE, "ada", pull(), ""),
        ("pull_request", MERGE, "ada", pull(author=BOT), "dependabot"),
        ("pull_request", MERGE, "ada", pull(head=BUMP), "dependabot"),
        ("pull_request", MAIN, "ada", pull(author=BOT, head=BUMP, merged=True), ""),
        ("pull_request", MERGE, "ada", pull(head=BUMP, repository="eve/app"), "fork"),
        ("pull_request_target", MAIN, BOT, pull(author=BOT, head=BUMP), ""),
        ("pull_request_target", MERGE, "ada", pull(head=BUMP), "dependabot"),  # submitted from that branch
        ("pull_request_target", MERGE, "ada", pull(author=BOT), ""),
        ("pull_request_target", MAIN, "eve", pull(repository="eve/app"), ""),
    ],
)
def test_the_origin_follows_the_code_and_survives_debugging(
    event: str, ref: str, actor: str, payload: dict[str, object], origin: str
) -> None:
    git = RunMetadata(ref=ref, actor=actor, default_branch="main").with_provenance(FETCHED)
    assert find_untrusted_origin(event, payload, git) == origin
    assert find_untrusted_origin(event, payload, git.with_pause(60)) == origin


@pytest.mark.parametrize(
    ("event", "payload"),
    [
        ("push", {"ref": MAIN}),
        ("pull_request", {"number": 1, **pull()}),
        ("pull_request", {"number": 1, **pull(head=BUMP, merged=True)}),
        ("pull_request_target", {"number": 1, **pull()}),
    ],
)
@pytest.mark.parametrize(("branch", "origin"), [(BUMP, "dependabot"), ("fix", "")])
def test_a_payload_cannot_hide_the_branch_that_was_submitted(
    event: str, payload: dict[str, Json], branch: str, origin: str
) -> None:
    checkout = RunMetadata(ref=f"refs/heads/{branch}", default_branch="main")
    sent = RunMetadata.from_map(merge_git_metadata(event, payload, checkout).to_map())  # the client merges first
    git = merge_git_metadata(event, payload, sent.with_provenance(replace(FETCHED, is_fetched=False)))
    assert find_untrusted_origin(event, payload, git) == origin


def test_a_local_run_on_a_dependabot_branch_is_trusted() -> None:
    assert find_untrusted_origin("push", {}, RunMetadata(ref=f"refs/heads/{BUMP}")) == ""


def test_the_facts_of_an_older_release_reveal_forks_and_dependabot_branches() -> None:
    assert get_declared_origin(RunFacts(provenance=replace(FETCHED, is_fork=True))) == "fork"
    assert get_declared_origin(RunFacts(ref=f"refs/heads/{BUMP}", provenance=FETCHED)) == "dependabot"
    assert get_declared_origin(RunFacts(ref=MAIN, provenance=FETCHED)) == get_declared_origin(None) == ""
