"""The problems of machines that an operator must hear of, each with its consequence and its remedy."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from coterie.cluster.health_checks import CheckView
from coterie.formats.humanize import format_names
from coterie.system.disk import DISK_FULL_HINT
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries


@dataclass(frozen=True, slots=True)
class Incident:
    """A problem of one `machine`, or of the quorum if that is None."""

    kind: Literal["down", "fault", "draining", "quorum"]
    machine: PeerId | None
    title: str
    consequence: str
    remedy: str


def find_incidents(replica: ReplicaQueries) -> Iterator[Incident]:
    """Yield a lost quorum, and the servers that are down or unfit. Other machines may come and go."""
    members = replica.members
    if missing := replica.finality.missing_voters:
        names = format_names(sorted(map(members.get_name, missing)))
        consequence = "deployments and other protected jobs wait, and results stay provisional"
        remedy = f"start {names}; if that is impossible, run: coterie recovery status"
        yield Incident("quorum", None, f"there is no quorum without {names}", consequence, remedy)
    yield from filter(None, (_inspect(replica, server) for server in members.find_with_role("server")))


def check_machines(replica: ReplicaQueries) -> Iterator[CheckView]:
    """Report the servers that are down, and the faults of all machines. Other checks cover drains and the quorum."""
    for member in replica.members:
        incident = _inspect(replica, member)
        if incident is None or member in replica.finality.missing_voters:
            continue
        if incident.kind == "fault" or (incident.kind == "down" and replica.members.may(member, "server")):
            yield CheckView("availability", "warn", f"{incident.title}; {incident.consequence}", incident.remedy)


def _inspect(replica: ReplicaQueries, member: PeerId) -> Incident | None:
    fitness = replica.capacity.fitness
    is_online = replica.members.is_online(member)
    if is_online and fitness.is_fit(member):
        return None
    name = replica.members.get_name(member)
    consequence = _describe_consequence(replica, member)
    if not is_online:
        remedy = f"start it; if it is lost, run on an admin's machine: coterie peer replace {shlex.quote(name)}"
        if replica.members.may(member, "admin") or replica.finality.missing_voters:
            remedy = "start it; if it is lost, run: coterie recovery status"
        return Incident("down", member, f"{name} is down", consequence, remedy)
    if fault := fitness.get_fault(member):
        return Incident("fault", member, f"{name} cannot work: {fault}", consequence, f"on {name}, {DISK_FULL_HINT}")
    return Incident("draining", member, f"{name} is draining", consequence, f"on {name}, run: coterie peer drain --end")


def _describe_consequence(replica: ReplicaQueries, member: PeerId) -> str:
    members = replica.members
    if not members.may(member, "server"):
        return "it takes no jobs"
    online = filter(members.is_online, members.find_with_role("server"))
    names = sorted(map(members.get_name, filter(replica.capacity.fitness.is_fit, online)))
    if not names:
        return "no server is left to take its work, so pushes and schedules may not run"
    return f"it takes no jobs, and its work falls to {format_names(names)}"
