"""Compares `github.event` with GitHub's example payloads: a key that all examples have must be present or listed."""

import json
from functools import cache

from coterie.forge.repositories.absences import ABSENT_ANSWERS_MIN
from daemon.forge.test_added_on_github import CI, open_pull_request, push
from support.fake_forge.descriptions import read_github_file
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.repository_harness import JOBS, RepositoryHarness

EVENTS = ("create", "delete", "merge_group", "pull_request", "push", "release")
OMISSIONS = {
    "merge_group": "installation organization.description organization.hooks_url organization.issues_url "
    "organization.members_url organization.public_members_url",
    # A list of pull requests omits these.
    "pull_request": "pull_request.comments pull_request.maintainer_can_modify pull_request.mergeable "
    "pull_request.mergeable_state pull_request.merged_by pull_request.rebaseable pull_request.review_comments",
    # GitHub Actions omits the lists of files too.
    "push": "commits.added commits.modified commits.removed head_commit.added head_commit.modified head_commit.removed "
    "pusher.email repository.master_branch repository.owner.email repository.stargazers",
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


async def test_events_have_the_fields_of_the_examples(tmp_path):
    github = FakeForge()
    github.state.users |= {"ada", "ghost"}
    for name in ("pull-request-simple", "release", "full-repository"):  # GitHub sends their optional fields too
        schema = github.description.spec["schemas"][name]
        schema["required"] = list(schema["properties"])
    github.state.git_root = tmp_path / "git"
    repo = github.state.push("acme/app", {CI: f"on: [{', '.join(EVENTS)}]\n{JOBS}"})
    with serve_forge(github):
        harness = RepositoryHarness(tmp_path, github.get_environment())
        async with harness.start():
            await harness.service.add(f"{github.url}/acme/app", "", "", None)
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
    missing = {plan.event: list_missing(plan.payload, load_examples()[plan.event]) for plan in harness.list_plans()}
    assert missing == {event: OMISSIONS.get(event, "").split() for event in EVENTS}
