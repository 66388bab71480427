"""Says what became of a file that this machine has no longer, and who may still have it."""

from collections.abc import Iterable
from dataclasses import dataclass

from coterie.peer.copies import in_words
from coterie.ports.blobs import Blobs
from coterie.ports.network import Network
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica


class FileGone(NotFound):
    """Files of ended runs go at last, and this one has gone."""

    code = "file-gone"


@dataclass(frozen=True, slots=True)
class GoneFiles:
    """Knows what `blobs` had, and who is in reach of the `network`."""

    replica: Replica
    blobs: Blobs
    network: Network

    def error(self, what: str, blob: Cid, makers: Iterable[PeerId]) -> UserError:
        """The error for `what`, as in "the log of build". `makers` had it once, as far as the clock knows."""
        removal = self.blobs.removal_of(blob)
        told = f"no machine in reach has {what}" if removal is None else f"{what} was removed here {in_words(removal)}"
        away = [peer for peer in dict.fromkeys(makers) if peer not in (*self.network.connected(), self.replica.me)]
        if away:
            names = " and ".join(self.replica.members.name_of(peer) or peer for peer in away)
            return TryLater(f"{told}; {names}, away now, may still have it", "see: coterie peer list")
        if removal is None:
            return TryLater(told, "it may have gone by age, or those that have it are busy: try again in a moment")
        return FileGone(told, "what you need for longer is kept by: coterie workflow keep RUN")
