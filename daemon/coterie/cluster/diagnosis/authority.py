"""Describes a run's authority."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from coterie.cluster.runs.lineage import confirm_metadata, iter_attempts
from coterie.formats.humanize import format_names, truncate
from coterie.node.ports.blobs import Blobs
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid, PeerId, UntrustedOrigin
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import get_gate, is_fork_request
from coterie_protocols.scheduling.authority.trust import find_untrusted_origin, get_declared_origin
from coterie_protocols.scheduling.claims.task_facts import list_requesters
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.job_authority import JobAuthority, derive_authority, get_declared_authority
from coterie_protocols.workflow.blobs.document import decode_trigger_data_untrusted
from coterie_protocols.workflow.planning.static_contexts import merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata

PLANS_CACHED_MAX: Final = 64
UNDECLARED_CACHED_MAX: Final = 10_000
ACTOR_CHARS_SHOWN: Final = 100


class PlannedTrigger(NamedTuple):
    """What only a run's plan says about its authority."""

    git: RunMetadata
    origin: UntrustedOrigin


_triggers = BoundedCache[tuple[Cid, str], PlannedTrigger](PLANS_CACHED_MAX)
"""A client that watches a run requests it after every change, and a plan can have megabytes."""
_undeclared = BoundedCache[Cid, PlannedTrigger | None](UNDECLARED_CACHED_MAX)


def read_trigger(blobs: Blobs, plan: Cid, event: str) -> PlannedTrigger | None:
    """Return the trigger in a plan, or None if the plan is invalid or not stored locally."""
    if (trigger := _triggers.get((plan, event))) is None and blobs.has(plan):
        with suppress(KeyError, OSError, BadMessage):
            git, payload = decode_trigger_data_untrusted(blobs.read_bytes(plan))
            trigger = PlannedTrigger(
                merge_git_metadata(event, payload, git), find_untrusted_origin(event, payload, git)
            )
            _triggers.put((plan, event), trigger)
    return trigger


def read_undeclared_trigger(blobs: Blobs, replica: ReplicaQueries, run: Run) -> PlannedTrigger | None:
    """Return the trigger of a run with untrusted code that its op does not declare. Lists read no other plans.

    Pollers before 0.4.0 declare neither the origin nor the tree.
    """
    provenance = replica.coterie.repositories.get_provenance(run)
    if run.submission is None or provenance is None or not provenance.is_fetched or provenance.tree:
        return None
    op = run.submission.op
    if get_declared_origin(op.facts):
        return None
    if op.plan not in _undeclared and (trigger := read_trigger(blobs, op.plan, op.event)):
        _undeclared.put(op.plan, trigger if trigger.origin else None)
    return _undeclared.get(op.plan)


def explain_authority(replica: ReplicaQueries, run: Run, trigger: PlannedTrigger | None) -> str:
    """Return what the jobs of a run may do, and who asked for them. The cache scopes require the plan's `trigger`."""
    assert run.submission is not None, "only submitted runs are shown"
    repositories = replica.coterie.repositories
    requested = f"; requested by {names}" if (names := name_requesters(replica, run.id, trigger)) else ""
    if is_fork_request(run) and repositories.is_fetched(run):
        limits = "an approved fork gets the strict sandbox, no secrets and a read-only token"
        return f"a request that runs no code; {limits}{requested}"
    authority = _derive(replica, run, trigger)
    caches = ""
    if trigger is not None:
        caches = f"; {authority.describe_caches(authority.cache_access)}"
        caches += ", unless `cache-mode` says so" if authority.cache_access != authority.cache_access_max else ""
    return f"{authority.describe()}{caches}{requested}"


def is_restricted(replica: ReplicaQueries, run: Run, trigger: PlannedTrigger | None) -> bool:
    return is_fork_request(run) or _derive(replica, run, trigger).is_restricted


def _derive(replica: ReplicaQueries, run: Run, trigger: PlannedTrigger | None) -> JobAuthority:
    assert run.submission is not None, "only submitted runs are shown"
    op = run.submission.op
    if trigger is None:
        return get_declared_authority(op, replica.coterie.repositories.get_provenance(run))
    return derive_authority(op.event, {}, confirm_metadata(trigger.git, run, replica), declared_origin=trigger.origin)


def name_requesters(replica: ReplicaQueries, run_id: RunId, trigger: PlannedTrigger | None) -> str:
    """Return who asked for a run's first attempt and who reran it, or "" if that is unknown."""
    runs, run = replica.runs, replica.runs.get(run_id)
    if run is None or run.submission is None:
        return ""
    *reruns, first = iter_attempts(run, replica)
    initiators = runs.list_initiators(first)
    if first.origin is not None and first.origin.rerun is not None:  # its predecessor has been pruned
        initiators = tuple(dict.fromkeys((*list_requesters(run.submission.op), *initiators)))
    # Only the actor of a polled event is more than the submitter's word.
    actor = trigger.git.actor if trigger and replica.coterie.repositories.is_fetched(first) else ""
    names = name_initiators(replica, initiators) or truncate(actor.encode(errors="replace").decode(), ACTOR_CHARS_SHOWN)
    repeaters = dict.fromkeys(item for attempt in reversed(reruns) for item in runs.list_initiators(attempt))
    return ", rerun by ".join(filter(None, (names, name_initiators(replica, tuple(repeaters)))))


def name_initiators(replica: ReplicaQueries, initiators: Sequence[PeerId | Person]) -> str:
    names = [item.login if isinstance(item, Person) else replica.members.get_name(item) for item in initiators]
    return format_names(names) if names else ""


def list_authority_warnings(replica: ReplicaQueries, run: Run) -> tuple[str, ...]:
    """Warn if a rerun lacks what its first run had."""
    warnings: list[str] = []
    original = replica.runs.get_original(run)
    is_automatic = original.origin and original.origin.trigger_key and not is_fork_request(original)
    is_debug = run.submission is not None and run.submission.op.is_debug  # never reported, whoever requested it
    if is_automatic and not is_debug and not replica.runs.is_faithful_rerun(run):
        warnings.append(
            "this rerun is not reported to the forge, because a machine with only the `submit` role changed the run's "
            f"secrets or files, or reran a job with an environment; rerun {original.id} on an admin's or a poller's "
            "machine"
        )
    if _needs_approval_without_fetch(replica, run, original):
        warnings.append(
            "this rerun has only the authority of `coterie submit`, so a job that reads the shared secrets of an "
            "environment that is restricted to a repository, branches or tags fails even if it is approved; "
            f"rerun {original.id} on an admin's or a poller's machine"
        )
    return tuple(warnings)


def _needs_approval_without_fetch(replica: ReplicaQueries, run: Run, original: Run) -> bool:
    """Return whether a rerun asks for an approval, although it no longer counts as a commit that a poller fetched."""
    if run is original or not any(map(get_gate, run.specs.values())):
        return False
    first, current = map(replica.coterie.repositories.get_provenance, (original, run))
    return first is not None and first.is_fetched and not (current and current.is_fetched)
