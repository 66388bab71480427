"""Gives this machine's jobs the action, and adds maps to the views of runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Literal

from coterie.api.routing import DASHBOARD
from coterie.cluster.repair.exchange import RepairClient
from coterie.features.host import FeatureHost
from coterie.features.maps.action import run_engine_step
from coterie.features.maps.progress import PROGRESS_SERVICE, ProgressBoard, Report
from coterie.features.maps.summary import summarize_maps
from coterie.formats.map_progress import BatchProgress, NamedItem
from coterie_protocols.names import ENGINE_ACTION


@dataclass(frozen=True, slots=True)
class CurrentItemsView:
    """Items in progress, by the name of their machine."""

    items: Mapping[str, Sequence[NamedItem]]
    schema: Literal["coterie.current-items/1"] = "coterie.current-items/1"


def install(host: FeatureHost) -> None:
    board = ProgressBoard(host.node, host.streams)
    host.streams.register(PROGRESS_SERVICE, board.handle_stream)
    host.extensions.tasks.append(board.share_periodically)
    repair = RepairClient(host.node, host.streams)
    host.extensions.actions[ENGINE_ACTION] = partial(
        run_engine_step, repair, host.extensions.list_results, host.settings.blob_bytes_max
    )
    host.extensions.progress_publishers.append(
        lambda task, progress: board.publish(Report(task.run, task.task, task.claim, progress))
    )
    host.extensions.map_summaries.append(lambda run: summarize_maps(run, board.get, host.node.now().wall_ms))

    @host.extensions.routes.get("/v1/lists/{run}/{job}/current", DASHBOARD, tags=["exec"])
    async def list_current_items(run: str, job: str) -> CurrentItemsView:
        """Return some of the items that each machine is running, as of the last report of the list's dispatcher."""
        items: dict[str, list[NamedItem]] = {}
        for machine, item in (board.get(run, job) or BatchProgress()).current:
            items.setdefault(machine, []).append(item)
        return CurrentItemsView(items)
