"""Ends a loop in which the coterie's jobs and the forge's own Actions keep starting each other with their pushes.

The forge takes a job's push for a person's, and starts its own workflows. If one of them pushes with a personal token,
that looks like a person's push here. No workflow file shows this reliably, but the history of the branch does.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from coterie.cluster.repository_records import JOB_PUSHES, build_job_push_key, read_notes
from coterie.forge.repositories.events import RepositoryEvent
from coterie.forge.repositories.forge_actions import ForgeActions, ForgeRun
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.job_pushes import JobPushes
from coterie.forge.repositories.pushes import BRANCH
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.responses import ApiError
from coterie.peer.peer import Peer
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.workflow.trigger_filters import get_string_at

ROUNDS_MAX: Final = 10
"""A person can commit on top of a job's push while the forge is still running it, but hardly this often in a row."""
COMMITS_MAX: Final = 200
CLOCK_SKEW_S: Final = 5.0
_PUSH_EVENTS: Final = ("push", "pull_request", "pull_request_target", "workflow_run")
"""The events that a push causes. A schedule or dispatch also runs for a job's commit, but would have run without it."""


class _Round(NamedTuple):
    """A commit that a job pushed, and when the commits on top of it were made."""

    commit: str
    times_s: Sequence[int]


async def require_no_loop(peer: Peer, subscription: Subscription, git: GitRepository, event: RepositoryEvent) -> None:
    """Raise UserError if an event continues a loop, and TryLater if the forge does not answer."""
    if event.name == "push":
        ref, head = event.ref, event.commit
    elif event.payload.get("action") == "synchronize" and not event.is_fork:
        branch, head = (get_string_at(event.payload, "pull_request", "head", key) for key in ("ref", "sha"))
        ref = BRANCH + branch
    else:
        return
    repository, prefix = subscription.repository, build_job_push_key(ref, "")
    pushes = sum(key.startswith(prefix) for key in read_notes(peer, build_topic(repository.id, JOB_PUSHES)))
    if subscription.api is None or pushes < ROUNDS_MAX:
        return
    rounds, files = await _list_rounds(JobPushes(peer, repository.id), git, ref, head), set[str]()
    if len(rounds) < ROUNDS_MAX:
        return
    if len(rounds[0].times_s) > max(len(item.times_s) for item in rounds[1:]):
        return  # a push after the one that was stopped
    for commit, times_s in rounds:
        try:
            runs = await ForgeActions(subscription.api, repository.full_name).list_runs(commit) or ()
        except ApiError as error:
            raise TryLater(error.message, error.hint) from None
        if not (running := {run.file for run in runs if _was_running(run, times_s)}):
            return
        files |= running
    raise UserError(
        f"stopped a loop: {ROUNDS_MAX} times in a row, a job here pushed to {ref.removeprefix(BRANCH)}, and another "
        f"push followed while the forge ran {', '.join(sorted(files))} for it; run both workflows on one side"
    )


async def _list_rounds(job_pushes: JobPushes, git: GitRepository, ref: str, head: str) -> list[_Round]:
    """Return the latest rounds, newest first, as far back as one author made all the commits between them."""
    log = await git.run_git("log", "--first-parent", f"--max-count={COMMITS_MAX}", "--format=%H %ct %ae", head, "--")
    rounds, times_s, authors, resume_at = list[_Round](), list[int](), set[str](), ""
    for line in log.split("\n")[:-1]:  # an address can contain other line separators
        commit, time_s, author = line.split(" ", 2)
        if resume_at not in ("", commit):  # a job can push several commits at once
            continue
        resume_at = job_pushes.rewind(ref, NULL_SHA, commit, include_handled=True)
        if resume_at == commit:
            resume_at = ""
            times_s.append(int(time_s))
            authors.add(author)
        elif len(authors) == 1 and len(rounds) < ROUNDS_MAX:
            rounds.append(_Round(commit, times_s))
            times_s = []
        else:
            break
    return rounds


def _was_running(run: ForgeRun, times_s: Sequence[int]) -> bool:
    first_s, last_s = run.started_s - CLOCK_SKEW_S, run.idle_since_s + CLOCK_SKEW_S
    return run.event in _PUSH_EVENTS and all(first_s <= time_s <= last_s for time_s in times_s)
