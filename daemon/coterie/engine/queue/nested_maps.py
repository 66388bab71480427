"""Runs the items of a map of maps. The queue has the outer items, and each is an execution with its inner items.

The ledger does not see the inner items, so it cannot give them their turns. Instead, the list has a fixed number of
lanes, and each of them gets an equal part of an inner `rate` or `host_rate`.
"""

from dataclasses import replace

from coterie.engine.distributed.job import JobAssignment
from coterie.engine.distributed.job_engine import NESTED_ROLE, prepare_engine
from coterie.engine.distributed.maps import FixedExpander
from coterie.engine.executor.execution import LiveExecution
from coterie.engine.executor.host import ExecutionHost
from coterie.engine.executor.pacing import Pacer
from coterie.engine.failures import StepFailed
from coterie.engine.model import Json
from coterie.formats.generated_steps import LANES_OUTPUT
from coterie_protocols.names import ITEMS_SUFFIX


async def run_nested_map(work: JobAssignment, pilot: ExecutionHost, index: int, item: Json) -> bytes:
    """Return the JSON of an outer item's result. Raise StepFailed once the inner items have had all their retries.

    Each item needs its own engine, because all executions have the run's ID, with which idempotency keys begin.
    The engines share the workers, directories and output of the `pilot`, which is the host of the lease's workspace.
    """
    lanes = int(work.needs[work.step + ITEMS_SUFFIX].outputs[LANES_OUTPUT])

    def prepare(live: LiveExecution, now_ms: int) -> None:
        live.steps.indexes[live.steps.position(work.step)] = [index]
        # An item that follows another in its lane waits for a whole turn, because that one may have just had its last.
        live.pacer = Pacer(lanes, first_turn=min(index, lanes), is_in_pilot=True)

    # It runs the inner items one at a time, unless their map has `max_parallel`.
    engine, record = prepare_engine(replace(work, role=NESTED_ROLE))
    engine.core.output = pilot.core.output
    engine.core.observers.clear()
    engine.submissions.directories = pilot.submissions.directories
    host = pilot.share_resources(engine.core, engine.submissions)
    host.set_executor("map", FixedExpander([item], host))
    position = len(work.build_spec().steps)  # the first child follows the steps of the plan
    try:
        await engine.submissions.run(record, host, prepare)
        row = engine.core.journal.row(record.id, position)
        assert row is not None, "the execution has ended"
        if row.state not in ("completed", "skipped"):
            raise StepFailed(row.reason, detail="")
        return engine.core.journal.result(record.id, position) or b"null"
    finally:
        engine.close()
