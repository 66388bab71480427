"""Recognizes what a forge did to a pull request in reaction to a job's pushes. Like those, it starts no workflows.

The rules compare commits. Only changes of reviewers, which name no commit, also depend on the time.
`features/relay/side_effects.py` denies the writes for which that is not enough.
"""

from collections.abc import Sequence
from typing import Final

from coterie.cluster.repository_records import OPENED_PULL
from coterie.forge.events.activities import Activity, State
from coterie.forge.events.job_pushes import JobPushes
from coterie.forge.events.merges import has_ancestor
from coterie.forge.events.pull_request_events import get_head_branch, is_from_fork, is_merged
from coterie.forge.events.pushes import BRANCH
from coterie.forge.repositories.forge_queries import Document
from coterie.forge.repositories.git import GitRepository
from coterie.source.git.changes import NULL_SHA

_CODE_OWNERS: Final = tuple(f"{prefix}CODEOWNERS" for prefix in ("", "docs/", ".github/", ".gitea/", ".forgejo/"))


async def is_reviewer_changed_by_job(
    git: GitRepository, job_pushes: JobPushes, pull_request: Document, activity: Activity, bases: Sequence[str]
) -> bool:
    """Return whether a job's push or pull request can have caused an activity. May raise GitReadError.

    A forge then asks the code owners, which it reads from one of the commits `bases`, and dismisses stale reviews.
    """
    if activity.action not in ("review_requested", "review_request_removed") or is_from_fork(pull_request):
        return False
    branch, head = get_head_branch(pull_request), str(pull_request["head"]["sha"])
    if not any(job_pushes.has_just_pushed(prefix + branch, head) for prefix in (BRANCH, OPENED_PULL)):
        return False
    if activity.action == "review_request_removed":
        return True
    return any([await git.run_git("ls-tree", base, "--", *_CODE_OWNERS) for base in bases])


def is_retargeted_by_job(job_pushes: JobPushes, old: State, activity: Activity) -> bool:
    """Return whether an activity only replaces a base branch that a job has deleted."""
    changes = activity.payload.get("changes")
    return (
        isinstance(changes, dict) and set(changes) == {"base"} and job_pushes.has_deleted(BRANCH + old.get("base", ""))
    )


async def is_closed_by_job(
    git: GitRepository, job_pushes: JobPushes, old: State, pull_request: Document, commit: str
) -> bool:
    """Return whether a job's push closed or merged a pull request. May raise GitReadError.

    `commit` is its merge commit or, if it is not merged, the head of its base branch.
    """
    head, base_ref = str(pull_request["head"]["sha"]), BRANCH + str(pull_request["base"]["ref"])
    if is_merged(pull_request):
        moves = job_pushes.list_moves(base_ref)
        return any([await _is_added_by(git, moves, merged) for merged in {head, commit}])
    if job_pushes.has_deleted(base_ref):
        return True
    if is_from_fork(pull_request):
        return False
    branch = BRANCH + get_head_branch(pull_request)
    if head in job_pushes.trace(branch, NULL_SHA):
        return True
    # GitHub closes a pull request once its head has no commits of its own.
    return old["head"] in job_pushes.trace(branch, head)[1:] and await has_ancestor(git, commit, head)


async def _is_added_by(git: GitRepository, moves: Sequence[tuple[str, str]], commit: str) -> bool:
    """Return whether one of the moves of a branch brought `commit` into its history."""
    tips = {tip for move in moves for tip in move if tip.strip("0")}
    if not tips:
        return False
    options = ("--ancestry-path", "--ignore-missing", f"^{commit}", "--stdin")
    descendants = {commit, *(await git.run_git("rev-list", *options, stdin="\n".join(tips))).split()}
    return any(after in descendants and before not in descendants for before, after in moves)
