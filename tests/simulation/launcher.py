"""A fake `Launcher` that gives every registered workflow one job."""

from coterie_protocols.clock.ops import Submit, TaskSpec
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.scheduling.state import State


class FakeLauncher:
    """Starts a run for every trigger."""

    def prepare(self, start: StartWorkflow, state: State) -> Submit | None:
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
