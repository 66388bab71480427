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
from coterie.formats.findings import format_on_machine
from coterie.node.interface import Node
from coterie_protocols.scheduling.repositories import PROBLEMS, Repository, build_topic


def find_outages(node: Node) -> dict[str, str]:
    """Return, by name, why the workflows or statuses of a repository have stopped, unless a member took over."""
    problems = {item.name: add_token_advice(_explain_outage(node, item), item) for item in _list_added(node)}
    return {name: problem for name, problem in problems.items() if problem}


def find_alerts(node: Node) -> dict[tuple[str, str], str]:
    """Return the outages and the expiring tokens, by the name of their repository and a key for their subject."""
    expiries: dict[tuple[str, str], str] = {
        (repository.name, member): text
        for repository in _list_added(node)
        for member, text in list_expiries(node, repository).items()
    }
    return {**expiries, **{(name, "outage"): problem for name, problem in find_outages(node).items()}}


def _list_added(node: Node) -> list[Repository]:
    return [item for item in node.coterie.repositories if item.mode == "added" and item.state != "archived"]


def _explain_outage(node: Node, repository: Repository) -> str:
    leader = elect_leader(node, repository)
    if leader is None or repository.state:
        return next(list_access_problems(node, repository, leader))
    if (status := read_pollers(node, repository)[leader]) != READY:
        return format_on_machine(node.members.get_name(leader), status)
    poll_problem = read_notes(node, build_topic(repository.id, PROBLEMS)).get("poll", "")
    return poll_problem or next(
        chain(list_report_problems(node, repository), list_handover_problems(node, repository)), ""
    )
