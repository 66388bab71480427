"""Orders the protected tasks of one ref by the forge's history instead of by their time of submission."""

import hashlib
from collections.abc import Sequence
from typing import Final

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.notes import is_authorized_poller
from coterie_protocols.scheduling.runs.run import Run

_PREFIX: Final = "REF "
"""The names of concurrency groups are lowercase, so no workflow can name these groups."""


def list_ref_groups(run: Run, spec: TaskSpec, groups: Sequence[str], authority: Authority) -> tuple[str, ...]:
    """Return the groups that remember the last state of the run's ref for which a task like this one has started.

    There is one for each of the task's concurrency `groups`, or else one for its environment. The last grant of a
    concurrency group itself would not do, because it may belong to another ref.
    """
    order = _get_order(run, authority)
    if order is None:
        return ()
    scopes = [f"group {name}" for name in groups] or [f"environment {spec.environment.lower()}"]
    return tuple(f"{_PREFIX}{order.chain} {hashlib.sha256(scope.encode()).hexdigest()[:24]}" for scope in scopes)


def is_later_state(run: Run, other: Run, authority: Authority) -> bool:
    """Return whether `run` is for a later state of the same ref than `other`."""
    one, two = _get_order(run, authority), _get_order(other, authority)
    return one is not None and two is not None and one.chain == two.chain and one.position > two.position


def _get_order(run: Run, authority: Authority) -> ForgeOrder | None:
    """Only a poller's word counts. A false position would cancel all later deployments of the ref."""
    if run.submission is None or not is_authorized_poller(run.submission.header, authority):
        return None
    order = run.submission.op.forge_order
    return order if order is not None and order.chain else None
