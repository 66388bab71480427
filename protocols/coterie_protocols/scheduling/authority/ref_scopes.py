"""The ref under which a run saves caches and named states. Runs share one only if they may trust each other's files."""

from coterie_protocols.clock.provenance import Provenance

_PULL_PREFIX = "refs/pull/"
_PULL_MARK = ":pull/"  # no Git ref contains a colon


def has_branch_authority(ref: str, provenance: Provenance | None) -> bool:
    """Return whether a run of a pull request is on a branch, as for `pull_request_target` or after the merge."""
    return provenance is not None and provenance.pull_request > 0 and not ref.startswith(_PULL_PREFIX)


def scope_ref(ref: str, provenance: Provenance | None) -> str:
    if provenance is None or not provenance.pull_request:
        return ref
    if has_branch_authority(ref, provenance):
        # This run may use a branch's environments, so it shares no scope with the unmerged head. It also processes
        # the pull request's input, so it does not write to the branch's scope.
        return f"{ref}{_PULL_MARK}{provenance.pull_request}"
    return f"{_PULL_PREFIX}{provenance.pull_request}/merge"


def is_pull_request_scope(scope: str) -> bool:
    return scope.startswith(_PULL_PREFIX) or _PULL_MARK in scope
