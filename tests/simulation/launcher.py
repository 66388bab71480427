"""The `Launcher` port without files: every registered workflow has one job."""

from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.scheduling.state import State


class PretendLauncher:
    """Wants a run for every occasion."""

    def prepare(self, start: StartWorkflow, state: State) -> Submit | None:
        """Makes a run with one task without labels."""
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
