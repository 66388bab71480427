"""Finds out whether the quorum depends on machines that sleep, while there is still a quorum to change that."""

import shlex
from typing import NamedTuple

from coterie.formats.humanize import format_names
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.finality.voter_selection import DEFAULT_VOTERS_MAX
from coterie_protocols.replica.queries.interface import ReplicaQueries


class VoterRisk(NamedTuple):
    """A warning and its remedy, both empty if all is well."""

    warning: str = ""
    fix: str = ""


def find_voter_risk(replica: ReplicaQueries) -> VoterRisk:
    """Judge the voters that are about to take over, so that a warning ends as soon as an admin has acted on it."""
    members, voters = replica.members, replica.finality.desired_voters
    reasons = {peer: reason for peer in members if (reason := _explain_absences(replica, peer))}
    steady = [peer for peer in members.find_permanent_workers() if peer not in reasons and members.is_online(peer)]
    if len(members) == 1 or reasons.keys().isdisjoint(voters) or is_quorum(voters, steady):
        return VoterRisk()
    unsteady = [f"{members.get_name(peer)} ({reasons.get(peer, 'offline')})" for peer in voters if peer not in steady]
    warning = f"deployments wait while too many of these voters are away: {format_names(unsteady)}"
    better = [peer for peer in members.find_with_role("server") if peer not in reasons] or steady
    if not better or set(better) == set(voters):
        return VoterRisk(warning, "add a machine that stays on: coterie invite --server")
    command = shlex.join(("coterie", "voters", "set", *map(members.get_name, better[:DEFAULT_VOTERS_MAX])))
    return VoterRisk(warning, f"while they are online, run as an admin: {command}")


def _explain_absences(replica: ReplicaQueries, peer: PeerId) -> str:
    """A server stays on even if it has a battery, because an admin has said so."""
    machine = replica.capacity.get_machine(peer)
    if machine is not None and machine.has_battery and not replica.members.may(peer, "server"):
        return "has a battery"
    return "often absent" if machine is not None and machine.is_often_absent else ""
