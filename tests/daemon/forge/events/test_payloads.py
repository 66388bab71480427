"""Compares `github.event` with GitHub's example payloads: a key that all examples have must be present or listed."""

import json
from fnmatch import fnmatch
from functools import cache

import pytest

from coterie.cluster.triggers.workflow_runs import build_workflow_run_event
from coterie.forge.events.absences import ABSENT_ANSWERS_MIN
from coterie_protocols.workflow.planning.static_contexts import complete_payload
from daemon.forge.sync.test_added_on_github import CI, open_pull_request, push
from support.fake_forge.descriptions import read_github_file
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.repository_harness import JOBS, RepositoryHarness

EVENTS = ("create", "delete", "merge_group", "pull_request", "pull_request_target", "push", "release")
OMISSIONS = {
    "merge_group": "installation organization.description organization.hooks_url organization.issues_url "
    "organization.members_url organization.public_members_url",
    # A list of pull requests omits these.
    "pull_request": "pull_request.comments pull_request.maintainer_can_modify pull_request.mergeable "
    "pull_request.mergeable_state pull_request.merged_by pull_request.rebaseable pull_request.review_comments",
    # GitHub Actions omits the lists of files too.
    "push": "commits.added commits.modified commits.removed head_commit.added head_commit.modified head_commit.removed "
    "pusher.email repository.master_branch repository.owner.email repository.stargazers",
    # A member can request a run, and has no account.
    "workflow_dispatch": "organization.description organization.*_url sender.*",
    # The forge knows nothing about the followed run, and is not asked about the repository.
    "workflow_run": "organization repository.* sender.* workflow.*url workflow.*_at workflow.node_id "
    "workflow_run.*url workflow_run.check_suite_* workflow_run.node_id workflow_run.*repository.*",
}


@cache
def load_examples():
    return {event["name"]: event["examples"] for event in json.loads(read_github_file("webhooks.json"))}


def list_missing(payload, examples, prefix=""):
    if isinstance(payload, list):
        items = [item for example in examples for item in example or ()]
        return list_missing(payload[0], items, prefix) if payload and items else []
    examples = [example for example in examples if isinstance(example, dict)]
    if not isinstance(payload, dict) or not examples:
        return []
    missing = []
    for key in sorted(set.intersection(*map(set, examples))):
        values = [example[key] for example in examples]
        missing += list_missing(payload[key], values, f"{prefix}{key}.") if key in payload else [prefix + key]
    return missing


@pytest.mark.slow
async def test_events_have_the_fields_of_the_examples(tmp_path):
    github = FakeForge()
    github.state.users |= {"ada", "ghost"}
    for name in ("pull-request-simple", "release", "full-repository"):  # GitHub sends their optional fields too
        schema = github.description.spec["schemas"][name]
        schema["required"] = list(schema["properties"])
    github.state.git_root = tmp_path / "git"
    repo = github.state.push("acme/app", {CI: f"on: [{', '.join(EVENTS)}, workflow_dispatch]\n{JOBS}"})
    with serve_forge(github):
        harness = RepositoryHarness(tmp_path, github.get_environment())
        async with harness.start():
            await harness.service.add(f"{github.url}/acme/app", "", "", True)
            push(github, "refs/heads/topic", {"a": "1"})
            push(github, "refs/tags/v1", {"a": "2"})
            push(github, f"refs/heads/gh-readonly-queue/main/pr-1-{repo.commit}", {"a": "3"})
            open_pull_request(github, {"b": "1"})
            author = github.description.fill_required("simple-user", {"login": "ada"})
            repo.releases.append({"id": 1, "tag_name": "v1", "author": author})
            await harness.poll()
            WorkTree(github.state.git_root / "work").git("push", "--quiet", "origin", ":topic")
            repo.pushed_at += 1
            for _ in range(ABSENT_ANSWERS_MIN):
                await harness.poll()
            [repository] = harness.replica.coterie.repositories
            await harness.service.dispatcher.dispatch(repository.id, CI, "", {})
    plans, runs = {plan.event: plan for plan in harness.list_plans()}, harness.replica.runs
    payloads = {event: plan.payload for event, plan in plans.items()}
    run = next(run for run in runs.all if run.origin.event == "push")
    event = build_workflow_run_event("requested", run, plans["push"], runs)
    payloads["workflow_run"] = complete_payload("workflow_run", event, plans["push"].git, CI, {})
    assert [event["workflow_run"]["repository"][key] for key in ("id", "private")] == [repo.id, False]
    assert payloads.keys() == {*EVENTS, "workflow_dispatch", "workflow_run"}
    for event, payload in payloads.items():
        kind = event.removesuffix("_target")  # GitHub sends the same payload for both
        missing, patterns = list_missing(payload, load_examples()[kind]), OMISSIONS.get(kind, "").split()
        assert [key for key in missing if not any(fnmatch(key, pattern) for pattern in patterns)] == [], event
        assert [pattern for pattern in patterns if not any(fnmatch(key, pattern) for key in missing)] == [], event
