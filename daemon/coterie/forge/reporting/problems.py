"""Publishes why statuses are missing, so that `coterie repository list` shows it on every member."""

from collections.abc import Mapping

import structlog

from coterie.cluster.repository_records import update_notes
from coterie.node.interface import Node
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import REPORT_PROBLEMS, build_topic

log = structlog.get_logger(__name__)


async def publish_report_problems(node: Node, problems: Mapping[str, str]) -> None:
    """Record one of this member's errors per repository, given the errors by run, and clear those that are resolved."""
    runs, repositories, me = node.runs, node.coterie.repositories, node.me
    by_repository: dict[str, str] = {}
    for run_id, problem in sorted(problems.items()):
        run = runs.get(RunId(run_id))
        if run is not None and (provenance := repositories.get_provenance(runs.get_original(run))):
            by_repository.setdefault(provenance.repository_id, problem)
    try:
        for repository in repositories if repositories.is_poller(me) else ():
            topic = build_topic(repository.id, REPORT_PROBLEMS)
            await update_notes(node, topic, {me: by_repository.get(repository.id, "")})
    except UserError as error:  # the next call tries again
        log.warning("cannot publish reporting problems", reason=error.message)
