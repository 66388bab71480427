"""Builds errors that explain why a blob is unavailable and which machines may still have it."""

from collections.abc import Iterable
from dataclasses import dataclass

from coterie.cluster.view_builders import format_run_command
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Network
from coterie.node.transfer.blob_fetcher import format_removal
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run


class FileGone(NotFound):
    """A file of a finished run has been deleted by retention."""

    code = "file-gone"


@dataclass(frozen=True, slots=True)
class MissingBlobErrors:
    """Explains missing blobs, based on local deletion records and on which peers are connected."""

    replica: ReplicaQueries
    blobs: Blobs
    network: Network

    def build_error(self, run: Run, description: str, blob: Cid, holders: Iterable[PeerId]) -> UserError:
        """Return the error for a missing blob.

        `description` names the blob, as in "the log of build". `holders` are the peers that once had it, according to
        the clock.
        """
        if self.replica.members.lacks_privilege(self.replica.me, "files"):
            message = f"cannot read {description}: this machine {explain_missing_privilege('files')}"
            return NotAllowed(message, "run the command on another machine")
        removal = self.blobs.get_removal(blob)
        message = (
            f"no reachable machine has {description}"
            if removal is None
            else f"{description} was deleted from this machine {format_removal(removal)}"
        )
        absent = [peer for peer in dict.fromkeys(holders) if peer not in (*self.network.connected(), self.replica.me)]
        offline = [peer for peer in absent if peer not in self.replica.members.former]
        if offline:
            names = " and ".join(self.replica.members.get_name(peer) or peer for peer in offline)
            return TryLater(f"{message}; {names} (offline) may still have it", "see: coterie peer list")
        if absent:
            message += f"; it was on {' and '.join(map(self.replica.members.get_name, absent))} (removed)"
        recreate = f"to create it again: {format_run_command('rerun', run)}"
        if removal is None:
            return TryLater(message, f"the machines that have it may be busy, or it may be lost; {recreate}")
        return FileGone(message, f"{recreate}; to retain the files of a run for longer: coterie workflow keep RUN")
