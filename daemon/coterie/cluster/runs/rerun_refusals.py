"""Says why a run cannot be rerun, whoever asks."""

from coterie.cluster.runs.fork_requests import find_fork_refusal
from coterie.node.ports.blobs import Blobs
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.stored_kinds import has_batches, read_run_kind


def find_rerun_refusal(run: Run, replica: ReplicaQueries, blobs: Blobs | None) -> UserError | None:
    if run.submission is None or not has_batches(run.submission.op):
        return find_fork_refusal(run, replica, blobs)
    hint = "submit the workflow again, or start its schedule with `coterie trigger -w NAME`"
    if read_run_kind(run.submission.op) == "batches":
        hint = (
            f"get its output and its remaining items: coterie output {run.id[:RUN_CHARS_SHOWN]} --failed rest.txt; "
            "then repeat its command with --each rest.txt, or with --each-file for those files"
        )
    return UserError("this run has batches, which can be read but not continued", hint)
