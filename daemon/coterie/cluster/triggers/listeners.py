"""Remembers what registered workflows listen to: an event asks all of them, and most of them let it pass."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from coterie.ports.blobs import Blobs
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.known_contexts import complete_payload
from coterie_protocols.workflow.model import Json, Trigger
from coterie_protocols.workflow.plan import triggers_in
from coterie_protocols.workflow.registration import decode_registration_untrusted
from coterie_protocols.workflow.trigger_filters import TriggerDecision, decide

KNOWN_MAX: Final = 10_000
"""The number of workflows, each about a kilobyte, whose triggers are remembered."""


@dataclass(frozen=True, slots=True)
class Listener:
    """The part of a registered workflow that decides whether an event starts it."""

    file: str
    git: Mapping[str, str]
    triggers: tuple[Trigger, ...]

    def decide(self, event: str, given: Mapping[str, Json], changed: Sequence[str] | None) -> TriggerDecision:
        """Does an event start the workflow? `given` is the payload as far as it is known, `changed` the paths that the
        event touches."""
        payload = complete_payload(event, given, self.git, self.file, {})
        return decide(self.triggers, event, payload, changed)


class Listeners:
    """The listeners in `blobs`, each read once."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._known = BoundedCache[Cid, Listener](KNOWN_MAX, lru=False)

    def knows(self, cid: Cid) -> bool:
        """Was the workflow in a blob read before?"""
        return cid in self._known

    def read(self, cid: Cid) -> Listener:
        """Reads what the workflow in a blob listens to. Raises BadMessage, UnplannableWorkflow."""
        listener = self._known.get(cid)
        if listener is None:
            workflow = decode_registration_untrusted(self._blobs.content(cid))
            listener = Listener(workflow.file, workflow.git, triggers_in(workflow.file, workflow.text))
            self._known.put(cid, listener)
        return listener
