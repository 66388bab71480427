"""The files of a schedule with a record outlast every limit until they are delivered, with real stores."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.retention.eviction import RetentionLimits
from coterie.cluster.retention.undelivered import explain_lack_of_room
from coterie_protocols.clock.ops import RunFacts, RunId
from coterie_protocols.names import KEEP_LABEL
from coterie_protocols.scheduling.notes import DELIVERED_TOPIC
from daemon.cluster.retention.test_attached_blobs import Holder

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def run_schedule(holder: Holder) -> RunId:
    node = holder.member.peer.node
    op = node.runs.get(await holder.run()).submission.op
    tasks = tuple(replace(task, labels=(*task.labels, KEEP_LABEL)) for task in op.tasks)
    run = await node.submit(replace(op, workflow="news", tasks=tasks, facts=RunFacts(kind="list")))
    await holder.finish(run)
    return run


async def test_results_outlast_all_limits_and_fill_the_room_until_they_are_delivered(tmp_path: Path) -> None:
    holder = Holder(tmp_path)
    async with holder.member.start():
        run = await run_schedule(holder)
        blob = await holder.store(run, os.urandom(50_000))
        holder.limits = RetentionLimits(30, 200_000)
        assert await explain_lack_of_room(holder.inventory) == ""

        holder.limits = RetentionLimits(30, 1000)
        await holder.collect(days=400)
        await holder.disk.free(2**40, dry_run=False)
        assert holder.blobs.has(blob)
        assert await holder.node.read_log(run, "build")
        assert "coterie output news --new" in await explain_lack_of_room(holder.inventory)
        [schedule] = (await holder.disk.measure_usage()).undelivered
        assert (schedule.name, schedule.runs) == ("news", 1)
        assert schedule.bytes >= 50_000

        node = holder.member.peer.node
        await node.write_notes(DELIVERED_TOPIC, {run: str(node.runs.get_ended_ms(node.runs.get(run)))})
        assert await explain_lack_of_room(holder.inventory) == ""
        await holder.collect(days=1)
        assert not holder.blobs.has(blob)
