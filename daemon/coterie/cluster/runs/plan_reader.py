"""Implements the port `PlanReader` for the plans of GitHub Actions workflows."""

from dataclasses import dataclass

from coterie.cluster.runs.fork_requests import find_rejection
from coterie.node.ports.blobs import Blobs
from coterie_protocols.effects import StartTask
from coterie_protocols.names import RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.workflow.authority.job_authority import derive_authority
from coterie_protocols.workflow.blobs.document import decode_trigger_data_untrusted


@dataclass(frozen=True, slots=True)
class StoredPlans:
    """Reads the plans that are in `blobs`."""

    replica: ReplicaQueries
    blobs: Blobs

    def is_trusted(self, task: StartTask) -> bool:
        """Ask the plan, because the op of an older poller does not declare Dependabot's code."""
        git, payload = decode_trigger_data_untrusted(self.blobs.read_bytes(task.plan))
        return derive_authority(task.event, payload, git).is_trusted

    def find_rejection(self, task: StartTask) -> RunId | None:
        run = self.replica.runs.get(task.run)
        request = None if run is None else find_rejection(run, self.replica, self.blobs)
        return None if request is None else request.id
