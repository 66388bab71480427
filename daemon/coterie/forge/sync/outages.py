"""The added repositories whose workflows or statuses have stopped. Any member can tell this from the clock."""

from itertools import chain

from coterie.cluster.repository_records import read_notes
from coterie.forge.sync.added_poller import READY, elect_leader, read_pollers
from coterie.forge.sync.listing import (
    add_token_advice,
    list_access_problems,
    list_expiries,
    list_handover_problems,
    list_report_problems,
)
from coterie.peer.peer import Peer
from coterie_protocols.scheduling.repositories import PROBLEMS, Repository, build_topic


def find_outages(peer: Peer) -> dict[str, str]:
    """Return, by name, why the workflows or statuses of a repository have stopped, unless a member took over."""
    problems = {item.name: add_token_advice(_explain_outage(peer, item), item) for item in _list_added(peer)}
    return {name: problem for name, problem in problems.items() if problem}


def find_alerts(peer: Peer) -> dict[tuple[str, str], str]:
    """Return the outages and the expiring tokens, by the name of their repository and a key for their subject."""
    expiries: dict[tuple[str, str], str] = {
        (repository.name, member): text
        for repository in _list_added(peer)
        for member, text in list_expiries(peer.replica, repository).items()
    }
    return {**expiries, **{(name, "outage"): problem for name, problem in find_outages(peer).items()}}


def _list_added(peer: Peer) -> list[Repository]:
    return [item for item in peer.replica.coterie.repositories if item.mode == "added" and item.state != "archived"]


def _explain_outage(peer: Peer, repository: Repository) -> str:
    leader = elect_leader(peer, repository)
    if leader is None or read_pollers(peer, repository)[leader] != READY:
        return "; ".join(list_access_problems(peer, repository, leader))
    poll_problem = read_notes(peer, build_topic(repository.id, PROBLEMS)).get("poll", "")
    return poll_problem or next(
        chain(list_report_problems(peer, repository), list_handover_problems(peer, repository)), ""
    )
