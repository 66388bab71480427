"""The built-in checkout refuses a fork's code in `pull_request_target` and `workflow_run` runs."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.built_in.fork_checkout import find_approved_target, selects_dependabot, selects_fork
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.model import Json
from support.checkout_harness import CheckoutHarness, run_git
from support.runner_harness import RunnerHarness, make_single_job_workflow

OURS: Json = {"full_name": "me/it"}
FORK: Json = {"full_name": "eve/it"}
HEAD = "ab" * 20
BUMP = "dependabot/pip/trio-1"


def build_payload(event: str, source: Json) -> dict[str, Json]:
    if event == "workflow_run":
        return {"repository": OURS, event: {"event": "pull_request", "head_sha": HEAD, "head_repository": source}}
    return {"pull_request": {"head": {"sha": HEAD, "repo": source}, "base": {"repo": OURS}}}


@pytest.mark.parametrize("event", ["pull_request_target", "workflow_run"])
def test_each_name_of_a_forks_code_is_recognized(event: str) -> None:
    for ref in (HEAD, HEAD.upper(), HEAD[:7], "refs/pull/1/head", "refs/pull/1/merge", "pull/1/head"):
        results = [selects_fork(event, build_payload(event, source), "me/it", ref) for source in (FORK, None, OURS)]
        assert results == [True, True, False], ref
    payload = build_payload(event, FORK)
    assert selects_fork(event, payload, "Eve/It", "main")
    assert not any(selects_fork(event, payload, name, ref) for name in ("me/it", "me/tools") for ref in ("", "main"))
    assert not selects_fork("pull_request", payload, "me/it", HEAD)


@pytest.mark.parametrize("is_allowed", [False, True])
async def test_a_forks_commit_is_checked_out_only_on_request(tmp_path: Path, is_allowed: bool) -> None:
    harness, event = RunnerHarness(tmp_path), "pull_request_target"
    step = f"- uses: actions/checkout@v7\n  with: {{ref: {HEAD}, allow-unsafe-pr-checkout: {is_allowed}}}"
    task = harness.make_task(make_single_job_workflow(step), payload=build_payload(event, FORK))
    plan = replace(decode_submission_untrusted(harness.blobs.read_bytes(task.plan)), event=event)
    await harness.run(replace(task, plan=harness.blobs.put(encode_submission(plan))))
    assert ("without a source tree" if is_allowed else "refusing to check out a fork's code") in harness.log.text


async def check_out_after_a_later_push(directory: Path, event: str, inputs: str, branch: str) -> str:
    """Return the job's log. Commit 2 is approved, and every ref that the fork's author can move has commit 3."""
    checkout = CheckoutHarness(directory)
    harness, (approved, later) = checkout.runner_harness, run_git(checkout.root, "rev-parse", "other", "main").split()
    branch, inputs = branch.replace("LATER", later), inputs.replace("LATER", later)
    moved = ("refs/pull/1/head", "refs/pull/1/merge", "refs/pull/2/head", "refs/tags/tagged", f"refs/heads/{BUMP}")
    run_git(checkout.root, "push", "-q", "origin", *(f"main:{ref}" for ref in moved))
    for owner in ("eve", "Eve"):
        run_git(directory, "clone", "-q", "--bare", str(checkout.remote), f"server/{owner}/it")
    pull = {"number": 1, "merge_commit_sha": approved, "base": {"repo": OURS}}
    pull["head"] = {"sha": approved, "ref": branch, "repo": OURS if branch == BUMP else FORK}
    pull["merged"] = branch == BUMP
    run = {"event": "pull_request", "head_sha": approved, "head_branch": branch, "head_repository": FORK}
    payload = {"repository": OURS, **({event: run} if event == "workflow_run" else {"pull_request": pull})}
    options = f"allow-unsafe-pr-checkout: true, github-server-url: 'file://{directory}/server', {inputs}"
    report = 'echo "commit=$(cat file) later=$(git branch -r --list origin/main --contains ' + later + ')."'
    workflow = make_single_job_workflow(f"- uses: actions/checkout@v7\n  with: {{{options}}}\n- run: {report}")
    task = harness.make_task(workflow, source=checkout.pack_source_tree(workflow), payload=payload)
    plan = replace(decode_submission_untrusted(harness.blobs.read_bytes(task.plan)), event=event)
    if branch == BUMP:  # in a submitted run, the branch stands for the submitted files
        plan = replace(plan, git=plan.git.with_provenance(Provenance("r", "directory", is_fetched=True)))
    await harness.run(replace(task, plan=harness.blobs.put(encode_submission(plan))), 60)
    return harness.log.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("event", "inputs", "branch"),
    [
        ("pull_request", "ref: refs/pull/1/head", "main"),
        ("pull_request", "repository: eve/it, ref: main", "main"),
        ("pull_request", "repository: Eve/it, fetch-depth: 0", "main"),
        ("pull_request", "repository: eve/it, ref: tagged", "tagged"),
        ("pull_request_target", "ref: refs/pull/1/merge", "main"),
        ("pull_request_target", "repository: eve/it, ref: 'LATER'", "LATER"),
        ("pull_request_target", "repository: eve/it, ref: refs/heads/main", "refs/heads/main"),
        ("pull_request", f"ref: {BUMP}", BUMP),
        ("pull_request_target", "ref: refs/pull/1/head", BUMP),
        ("workflow_run", "repository: eve/it, ref: main", "main"),
        ("workflow_run", "ref: refs/pull/1/head", "main"),
    ],
)
async def test_a_forks_ref_gives_the_approved_commit_after_a_later_push(
    tmp_path: Path, event: str, inputs: str, branch: str
) -> None:
    assert "commit=2 later=." in await check_out_after_a_later_push(tmp_path, event, inputs, branch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inputs", "branch"),
    [
        ("repository: eve/it, ref: main", "topic"),
        ("ref: 'LATER'", "LATER"),
        ("ref: '\u2003LATER'", "\u2003LATER"),
        ("ref: refs/pull/2/head", "refs/pull/2/head"),
    ],
)
async def test_a_ref_that_the_approval_does_not_cover_is_refused(tmp_path: Path, inputs: str, branch: str) -> None:
    assert "refusing to check out" in await check_out_after_a_later_push(tmp_path, "pull_request", inputs, branch)


@pytest.mark.parametrize(("branch", "is_refused"), [("cd" * 20, True), ("refs/remotes/x", True), ("main", False)])
def test_a_forks_branch_name_cannot_select_a_commit_without_the_request(branch: str, is_refused: bool) -> None:
    pull: Json = {"head": {"sha": HEAD, "ref": branch, "repo": FORK}, "base": {"repo": OURS}}
    assert selects_fork("pull_request_target", {"pull_request": pull}, "me/it", branch) == is_refused


def build_update(event: str, branch: str, author: str = "ada", is_merged: bool = False) -> dict[str, Json]:
    if event == "workflow_run":
        return {event: {"event": "push", "head_sha": HEAD, "head_branch": branch}}
    head: Json = {"sha": HEAD, "ref": branch, "repo": OURS}
    return {"pull_request": {"head": head, "base": {"repo": OURS}, "user": {"login": author}, "merged": is_merged}}


@pytest.mark.parametrize("event", ["pull_request_target", "workflow_run"])
def test_each_name_of_dependabots_code_is_recognized(event: str) -> None:
    for ref in (HEAD, HEAD[:7], BUMP, f"refs/heads/{BUMP}", "refs/pull/1/merge"):
        assert selects_dependabot(event, build_update(event, BUMP), ref), ref
    assert selects_dependabot(event, build_update(event, f"\N{NO-BREAK SPACE}{BUMP}"), BUMP)  # inputs are trimmed
    assert not any(selects_dependabot(event, build_update(event, BUMP), ref) for ref in ("", "main"))
    assert not any(selects_dependabot(event, build_update(event, "fix"), ref) for ref in (HEAD, "fix"))


@pytest.mark.parametrize("event", ["pull_request_target", "workflow_run"])
@pytest.mark.parametrize("base", [BUMP, "main"])
@pytest.mark.parametrize("is_merged", [False, True])
def test_dependabots_branch_is_recognized_as_the_base_of_a_pull_request(event: str, base: str, is_merged: bool) -> None:
    tip, merge = "cd" * 20, "ef" * 20
    sides: dict[str, Json] = {"head": {"sha": HEAD, "ref": "fix"}, "base": {"sha": tip, "ref": base}}
    pull = sides | {"merge_commit_sha": merge, "merged": is_merged}
    payload = {event: {"pull_requests": [pull]}} if event == "workflow_run" else {"pull_request": pull}
    for ref in (tip, tip[:7], merge, base, f"refs/heads/{base}", "refs/pull/1/merge"):
        assert selects_dependabot(event, payload, ref) == (base == BUMP), ref
    assert not any(selects_dependabot(event, payload, ref) for ref in ("", "main", "fix", HEAD, "refs/pull/1/head"))


def test_dependabots_pull_request_is_recognized_by_its_author_until_it_is_merged() -> None:
    event = "pull_request_target"
    assert selects_dependabot(event, build_update(event, "deps", "dependabot[bot]"), "deps")
    assert not selects_dependabot(event, build_update(event, BUMP, is_merged=True), HEAD)


@pytest.mark.parametrize("ref", [HEAD, BUMP, "refs/pull/1/head"])
def test_a_merge_into_dependabots_branch_makes_no_update_trusted(ref: str) -> None:
    payload = build_update("pull_request_target", BUMP, is_merged=True)
    payload["pull_request"]["base"]["ref"] = "dependabot/pip/all"
    assert selects_dependabot("pull_request_target", payload, ref)


@pytest.mark.parametrize("event", ["pull_request", "pull_request_target"])
@pytest.mark.parametrize("ref", [BUMP, f"refs/heads/{BUMP}", "refs/pull/1/head"])
def test_the_refs_of_a_merged_update_give_the_merged_head(event: str, ref: str) -> None:
    payload = build_update(event, BUMP, is_merged=True)
    payload["pull_request"]["number"] = 1
    assert find_approved_target(event, payload, "me/it", ref, is_own=True)[1] == HEAD
    assert find_approved_target(event, payload, "me/it", "main", is_own=True) is None


def test_an_agit_pull_request_can_check_out_its_own_ref() -> None:
    ref = "refs/pull/3/head"
    pull: Json = {"number": 3, "head": {"sha": HEAD, "ref": ref, "repo": None}, "base": {"repo": OURS}}
    assert find_approved_target("pull_request", {"pull_request": pull}, "me/it", ref, is_own=True) == (ref, HEAD)


@pytest.mark.parametrize("branch", ["deps", "main"])
def test_dependabots_push_is_recognized_by_its_actor_except_on_the_default_branch(branch: str) -> None:
    run: Json = {
        "event": "push",
        "head_sha": HEAD,
        "head_branch": branch,
        "actor": {"login": "dependabot[bot]"},
        "repository": {"default_branch": "main"},
    }
    assert selects_dependabot("workflow_run", {"workflow_run": run}, HEAD) == (branch != "main")


@pytest.mark.parametrize(
    ("event", "is_fetched", "pause_s", "is_allowed"),
    [
        ("pull_request_target", True, 0, False),
        ("pull_request_target", True, 0, True),
        ("pull_request_target", True, 60, False),
        ("workflow_run", False, 0, False),
        ("workflow_run", None, 0, False),  # registered outside any repository
    ],
)
async def test_dependabots_commit_is_checked_out_only_on_request(
    tmp_path: Path, event: str, is_fetched: bool | None, pause_s: int, is_allowed: bool
) -> None:
    harness = RunnerHarness(tmp_path)
    step = f"- uses: actions/checkout@v7\n  with: {{ref: {HEAD}, allow-unsafe-pr-checkout: {is_allowed}}}"
    task = harness.make_task(make_single_job_workflow(step), payload=build_update(event, BUMP))
    plan = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
    provenance = None if is_fetched is None else Provenance("r", "github", is_fetched=is_fetched)
    git = plan.git.with_provenance(provenance).with_pause(pause_s)
    plan = replace(plan, event=event, git=git)
    await harness.run(replace(task, plan=harness.blobs.put(encode_submission(plan))))
    assert ("without a source tree" if is_allowed else "refusing to check out Dependabot's code") in harness.log.text


def test_a_space_that_the_input_loses_does_not_hide_dependabots_branch() -> None:
    branch: Json = {"ref": f"{BUMP}\u00a0", "sha": HEAD}
    assert selects_dependabot("pull_request_target", {"pull_request": {"base": branch}}, BUMP)
    merged: dict[str, Json] = {"pull_request": {"head": branch, "merged": True}}
    assert find_approved_target("pull_request", merged, "me/it", BUMP, is_own=True) == (f"refs/heads/{BUMP}", HEAD)


def test_the_previous_head_is_untrusted_unless_it_is_the_base() -> None:
    event, before = "pull_request_target", "cd" * 20
    fork, update = (
        {**payload, "before": before} for payload in (build_payload(event, FORK), build_update(event, BUMP))
    )
    assert selects_fork(event, fork, "me/it", before)
    assert selects_dependabot(event, update, before)
    fork["pull_request"]["base"]["sha"] = before
    assert not selects_fork(event, fork, "me/it", before)
