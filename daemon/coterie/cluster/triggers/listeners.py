"""Caches the triggers of registered workflows, because every event is checked against all of them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from coterie.node.ports.blobs import Blobs
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.blobs.registration import decode_registration_untrusted
from coterie_protocols.workflow.events.trigger_filters import TriggerDecision, decide
from coterie_protocols.workflow.model import Json, Trigger
from coterie_protocols.workflow.planning.plan import parse_triggers
from coterie_protocols.workflow.planning.static_contexts import complete_payload
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.workflow_name import read_top_level_name

CACHED_MAX: Final = 10_000
"""The maximum number of cached workflows. Each takes about a kilobyte."""


@dataclass(frozen=True, slots=True)
class Listener:
    """The part of a registered workflow that decides whether an event starts it."""

    file: str
    git: RunMetadata
    triggers: tuple[Trigger, ...]
    title: str = ""
    """The workflow's `name`."""

    def decide(self, event: str, partial_payload: Mapping[str, Json], changed: Sequence[str] | None) -> TriggerDecision:
        """Decide whether an event starts the workflow. `changed` lists the paths that the event changed."""
        payload = complete_payload(event, partial_payload, self.git, self.file, {})
        return decide(self.triggers, event, payload, changed)


class ListenerCache:
    """Reads listeners from `blobs` and caches them."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._cache = BoundedCache[Cid, Listener](CACHED_MAX, lru=False)

    def is_cached(self, cid: Cid) -> bool:
        """Return whether the workflow in the blob `cid` is cached."""
        return cid in self._cache

    def read(self, cid: Cid) -> Listener:
        """Return the listener of the workflow in the blob `cid`. May raise BadMessage or UnplannableWorkflow."""
        listener = self._cache.get(cid)
        if listener is None:
            workflow = decode_registration_untrusted(self._blobs.read_bytes(cid))
            triggers = parse_triggers(workflow.file, workflow.text)
            listener = Listener(workflow.file, workflow.git, triggers, read_top_level_name(workflow.text))
            self._cache.put(cid, listener)
        return listener
