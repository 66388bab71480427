"""What the clock says about the members and the earlier attempts behind a run, whatever its plan claims."""

from collections.abc import Iterator
from itertools import filterfalse, takewhile

from coterie_protocols.clock.people import Person
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.claims.task_facts import list_requesters
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.run_metadata import RunMetadata


def iter_attempts(run: Run, replica: ReplicaQueries) -> Iterator[Run]:
    """Yield a run, then the run that it repeats, and so on, as far as they have not been pruned."""
    attempt: Run | None = run
    while attempt is not None:
        yield attempt
        attempt = _find_previous(attempt, replica)


def has_same_files(first: Run, second: Run) -> bool:
    """Return whether two runs have the same plan, including its secrets, and the same source tree."""
    ops = [run.submission.op for run in (first, second) if run.submission]
    return len(ops) == 2 and (ops[0].plan, ops[0].source) == (ops[1].plan, ops[1].source)


def list_causers(run: Run, replica: ReplicaQueries) -> tuple[PeerId, ...]:
    """Return the members that policies must allow for the runs that follow `run`. A poller only relays an event."""
    assert run.submission is not None, "only submitted runs have activities"
    runs = replica.runs
    causers = [*list_requesters(run.submission.op), *(runs.get_owners(run) if run.submission.op.rerun else ())]
    causers += (owner for attempt in _iter_unfetched(run, replica) for owner in runs.get_owners(attempt))
    return tuple(dict.fromkeys(causers))


def list_causing_people(run: Run, git: RunMetadata, replica: ReplicaQueries) -> tuple[str, ...]:
    """Return the `upstream_people` of the runs that follow `run`, whose metadata is `git`."""
    people = (item.to_approver() for item in replica.runs.list_all_initiators(run) if isinstance(item, Person))
    return (*git.upstream_people, *people)


def list_non_pollers(run: Run, replica: ReplicaQueries) -> list[str]:
    """Return the causers that cannot read the secrets of other members' runs anyway.

    Anyone may have chosen the files of a pruned attempt, so its ID stands in for them.
    """
    members: list[str] = [*filterfalse(replica.coterie.repositories.is_poller, list_causers(run, replica))]
    pruned = _find_pruned_attempt(run, replica)
    return [*members, pruned] if pruned else members


def has_foreign_files(run: Run, replica: ReplicaQueries) -> bool:
    """Return whether another member may have chosen a run's files. This machine's own secrets are not for those."""
    for attempt in _iter_unfetched(run, replica):
        previous = _find_previous(attempt, replica)
        if not (previous and has_same_files(attempt, previous)) and replica.runs.get_owners(attempt) != (replica.me,):
            return True
    return _find_pruned_attempt(run, replica) is not None


def confirm_metadata(git: RunMetadata, run: Run | None, replica: ReplicaQueries) -> RunMetadata:
    """Return a plan's metadata as its jobs get it. Their authority and their cache scopes follow from it."""
    if run is not None and replica.coterie.repositories.is_fetched(run):
        return git.with_repeated_fetch(False).with_cache_submitters(())
    repeats_fetch = run is not None and _repeats_fetch(run, replica)
    submitters = [] if run is None or run.submission is None or repeats_fetch else list_non_pollers(run, replica)
    return git.without_fetch().with_repeated_fetch(repeats_fetch).with_cache_submitters(submitters)


def _repeats_fetch(run: Run, replica: ReplicaQueries) -> bool:
    """Return whether a rerun's result stands for a fetched run's. Submitters' caches must not affect it then."""
    if run.submission is None or run.submission.op.is_debug:
        return False
    runs = replica.runs
    return replica.coterie.repositories.is_fetched(runs.get_original(run)) and runs.is_faithful_rerun(run)


def _iter_unfetched(run: Run, replica: ReplicaQueries) -> Iterator[Run]:
    """Yield the attempts since the last fetched one. A rerun has the files of its predecessor, unless it is forged."""
    is_fetched = replica.coterie.repositories.is_fetched
    return takewhile(lambda item: item.submission is not None and not is_fetched(item), iter_attempts(run, replica))


def _find_pruned_attempt(run: Run, replica: ReplicaQueries) -> str | None:
    """Return the ID of the missing run, if the attempts since the last fetched one lead to one."""
    for attempt in _iter_unfetched(run, replica):
        if attempt.origin is not None and attempt.origin.rerun is not None and _find_previous(attempt, replica) is None:
            return attempt.origin.rerun.run
    return None


def _find_previous(run: Run, replica: ReplicaQueries) -> Run | None:
    rerun = run.origin.rerun if run.origin is not None else None
    return None if rerun is None else replica.runs.get(rerun.run)
