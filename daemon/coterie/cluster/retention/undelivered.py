"""Measures the results of schedules that are kept until they are delivered, and says when they fill the store."""

from collections import defaultdict

import trio

from coterie.cluster.retention.inventory import BlobListing, Inventory
from coterie.cluster.retention.views import UndeliveredView
from coterie.formats.humanize import format_binary_size
from coterie_protocols.clock.ops import get_referenced_blobs
from coterie_protocols.names import Cid, RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run_numbers import get_first_run


async def measure_undelivered(replica: ReplicaQueries, listing: BlobListing) -> list[UndeliveredView]:
    """Return the schedules with finished runs that await delivery, largest first. Source trees do not count."""
    runs = replica.runs
    counts = defaultdict[str, int](int)
    blobs = defaultdict[str, set[Cid]](set)
    names: dict[RunId, str] = {}
    for run in runs.all:
        if run.origin is None or not runs.awaits_delivery(run) or not runs.has_ended(run):
            continue
        name = names[get_first_run(run)] = run.origin.workflow
        counts[name] += 1
        for done in runs.get_results(run):
            blobs[name].update(get_referenced_blobs(done.op))
        await trio.lowlevel.checkpoint()
    for cid, attached in listing.attached.items():
        for series in attached.series:
            if series in names:
                blobs[names[series]].add(cid)
    sizes = {blob.cid: blob.bytes for blob in listing.stored}
    views = [UndeliveredView(name, counts[name], sum(sizes.get(cid, 0) for cid in blobs[name])) for name in counts]
    return sorted(views, key=lambda view: -view.bytes)


async def explain_lack_of_room(inventory: Inventory) -> str:
    """Return why this machine cannot keep further results until their delivery, or "". Raise UserError."""
    listing = await inventory.scan()
    schedules = await measure_undelivered(inventory.replica, listing)
    size = sum(schedule.bytes for schedule in schedules)
    bytes_max = inventory.compute_limits(listing.evictable, kept_bytes=size).bytes_max
    if bytes_max is None or size <= bytes_max:
        return ""
    machine = inventory.replica.members.get_name(inventory.replica.me)
    return (
        f"there is no room for more results: those that were never delivered take {format_binary_size(size)} on "
        f"{machine}, which keeps at most {format_binary_size(bytes_max)}; "
        f"run `coterie output {schedules[0].name} --new`, or increase keep.disk there"
    )
