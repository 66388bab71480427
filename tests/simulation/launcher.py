"""A launcher for peers without a forge, and a fake that gives every registered workflow one job."""

from coterie.cluster.triggers.automatic_runs import AutomaticSubmitter, TriggerLauncher
from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.replica.replica import Replica


async def do_nothing(*_, **__) -> None:
    pass


def prepare_one_job(start: StartWorkflow, replica: Replica) -> Submit | None:
    """Return a submission with one unlabeled task."""
    return Submit(
        workflow=start.register.name,
        event=start.event,
        plan=start.register.workflow,
        source=start.register.source,
        inputs={},
        priority=3.0,
        placement="job",
        guarantee="normal",
        retries=0,
        tasks=(TaskSpec("tick", "tick", (), ()),),
        trigger_key=start.trigger_key,
    )


def build_launcher(peer, blob_fetcher, prepare=prepare_one_job) -> TriggerLauncher:
    """Return a launcher that neither copies blobs nor refreshes workflows."""
    return TriggerLauncher(AutomaticSubmitter(peer.node, do_nothing), blob_fetcher, prepare, do_nothing)
