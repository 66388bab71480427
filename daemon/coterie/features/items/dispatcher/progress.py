"""Describes a list for its views: what its journal has, and what its machines are doing."""

from dataclasses import replace
from typing import Final

from coterie.features.items.dispatcher.crew import Crew
from coterie.features.items.dispatcher.item_list import ItemList
from coterie.features.items.journal.manifest import Manifest
from coterie.features.items.ledger.ledger import Ledger
from coterie.formats.map_progress import Activity, BatchProgress, MachineShare, NamedItem
from coterie.lists.plan import Item
from coterie.lists.tallies import number_item, select_commonest, shorten_text

CURRENT_ITEMS_MAX: Final = 3
"""For each pilot."""


def describe_results(manifest: Manifest, restored: int) -> BatchProgress:
    return BatchProgress(
        manifest.done,
        manifest.failed,
        restored,
        tuple(manifest.failures),
        manifest.total,
        manifest.output_bytes,
        select_commonest(manifest.errors.values()),
        tuple(share for _, share in sorted(manifest.machines.items())),
        tuple(manifest.history),
        has_outputs=manifest.has_outputs,
    )


def add_activity(progress: BatchProgress, crew: Crew, ledger: Ledger, items: ItemList) -> BatchProgress:
    """A machine can have several pilots, and is ready once one of them is."""
    shares = {share.name: share for share in progress.machines}
    current: list[tuple[str, NamedItem]] = []
    for claim, member in crew.claims.items():
        name = shorten_text(crew.node.members.get_name(member))
        share = shares.get(name) or MachineShare(name)
        pilot = ledger.find_pilot(claim)
        positions = pilot.list_current() if pilot else []
        is_ready = share.activity == "ready" or (pilot is not None and pilot.is_ready)
        activity: Activity = "ready" if is_ready else "preparing"
        shares[name] = replace(share, activity=activity, running=share.running + len(positions))
        current += ((name, _name_item(items, position)) for position in positions[:CURRENT_ITEMS_MAX])
    return replace(progress, machines=tuple(share for _, share in sorted(shares.items())), current=tuple(current))


def _name_item(items: ItemList, position: int) -> NamedItem:
    item = Item.decode(items.read(position))
    return NamedItem(number_item(position, item.shift, is_map=items.plan.has_json_items), shorten_text(item.text))
