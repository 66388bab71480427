"""Decides which other runs a job can look up, for example to download their artifacts."""

from coterie_protocols.clock.submission import RunFacts
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.runs.run import Run


def may_read_run(reader: Run, target: Run, *, crosses_repositories: bool = False) -> bool:
    """Return whether the jobs of `reader` may read `target`. `crosses_repositories` applies only to trusted jobs."""
    if reader.submission is None or target.submission is None:
        return False
    own, other = (op.facts or RunFacts() for op in (reader.submission.op, target.submission.op))
    if reader.id == target.id or _is_same_repository(own, other):
        return True
    # Runs outside any repository can follow, and be followed by, those of all repositories. See `may_follow`.
    is_fetched = own.provenance is not None and own.provenance.is_fetched
    follows = reader.submission.op.event == "workflow_run" and not is_fetched
    return not get_declared_origin(own) and (
        crosses_repositories or (follows and "" in (own.repository, other.repository))
    )


def _is_same_repository(first: RunFacts, second: RunFacts) -> bool:
    """Compare by ID where possible, because repositories in different directories can have the same name."""
    if first.provenance is not None and second.provenance is not None:
        if first.provenance.repository_id == second.provenance.repository_id:
            return True
        if first.provenance.is_added == second.provenance.is_added:
            return False
    return first.repository == second.repository and bool(first.repository or not get_declared_origin(first))
