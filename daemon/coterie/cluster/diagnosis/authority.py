"""Describes a run's authority, and the members whose release would not enforce it."""

from collections.abc import Sequence

from coterie.formats.humanize import format_names
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.people import Person
from coterie_protocols.names import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.approval import get_gate, is_fork_request
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.task_facts import list_requesters
from coterie_protocols.scheduling.trust import FORK_EVENTS, get_declared_origin
from coterie_protocols.sync.messages import UNTRUSTED_CODE_VERSION
from coterie_protocols.workflow.job_authority import get_declared_authority


def explain_authority(replica: Replica, run: Run) -> str:
    """Return what the jobs of a run may do, and who asked for them."""
    assert run.submission is not None, "only submitted runs are shown"
    if is_fork_request(run):
        return "a request that runs no code; an approved fork gets the strict sandbox, no secrets and a read-only token"
    authority = get_declared_authority(run.submission.op, replica.coterie.repositories.get_provenance(run))
    older = () if authority.is_trusted else replica.members.find_older_than(UNTRUSTED_CODE_VERSION)
    exception = (
        " (older members do not enforce these limits)"
        if any(replica.members.may(peer, "work") for peer in older)
        else ""
    )
    requested = f"; requested by {names}" if (names := name_requesters(replica, run.id)) else ""
    return f"{authority.describe()}{exception}{requested}"


def name_requesters(replica: Replica, run_id: RunId) -> str:
    """Return the person or the members that asked for a run, or "" if it is unknown or a poller relayed it."""
    run = replica.runs.get(run_id)
    if run is None or run.submission is None:
        return ""
    requesters = () if replica.runs.get_person(run) else list_requesters(run.submission.op)
    return name_initiators(replica, requesters or replica.runs.list_initiators(run))


def name_initiators(replica: Replica, initiators: Sequence[PeerId | Person]) -> str:
    names = [item.login if isinstance(item, Person) else replica.members.get_name(item) for item in initiators]
    return format_names(names) if names else ""


def list_authority_warnings(replica: Replica, run: Run) -> tuple[str, ...]:
    """Warn if older members could take the jobs of an untrusted run, or if a rerun lacks what its first run had."""
    warnings: list[str] = []
    if _may_be_untrusted(replica, run) and (warning := describe_unsafe_members(replica)):
        warnings.append(warning)
    original = replica.runs.get_original(run)
    is_automatic = original.origin and original.origin.trigger_key and not is_fork_request(original)
    is_debug = run.submission is not None and run.submission.op.is_debug  # never reported, whoever requested it
    if is_automatic and not is_debug and not replica.runs.is_faithful_rerun(run):
        warnings.append(
            "this rerun is not reported to the forge, because a member with only the `submit` role changed the run's "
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


def _may_be_untrusted(replica: Replica, run: Run) -> bool:
    """Return whether a run is untrusted, or is for a pull request whose author an older member did not record."""
    if run.submission is None:
        return False
    op, author = run.submission.op, run.submission.header.author
    return bool(get_declared_origin(op.facts)) or (
        op.event in FORK_EVENTS and author in replica.members.find_older_than(UNTRUSTED_CODE_VERSION)
    )


def _needs_approval_without_fetch(replica: Replica, run: Run, original: Run) -> bool:
    """Return whether a rerun asks for an approval, although it no longer counts as a commit that a poller fetched."""
    if run is original or not any(map(get_gate, run.specs.values())):
        return False
    first, current = map(replica.coterie.repositories.get_provenance, (original, run))
    return first is not None and first.is_fetched and not (current and current.is_fetched)


def describe_unsafe_members(replica: Replica) -> str:
    """Name the older members that can run or start the jobs of forks and Dependabot. Return "" if there are none."""
    members = replica.members
    older = members.find_older_than(UNTRUSTED_CODE_VERSION)
    risks = {
        "run code from forks and Dependabot outside the strict sandbox, and give Dependabot's jobs shared secrets": [
            peer for peer in older if members.may(peer, "work")
        ],
        "start Dependabot's runs with all secrets": [peer for peer in older if members.may(peer, "submit")],
    }
    problems = [
        f"{format_names(sorted(map(members.get_name, peers)))} can {risk}" for risk, peers in risks.items() if peers
    ]
    return f"until they are upgraded to 0.4.0, {', and '.join(problems)}" if problems else ""
