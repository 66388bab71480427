"""Reads the plans of runs and decrypts the secrets that were submitted with them.

Recent plans are cached in memory, because every job of a run needs the same plan.
"""

from dataclasses import dataclass, field
from typing import Final

from coterie.actions.runner.runs.workflow_instance import RunValues
from coterie.node.ports.blobs import Blobs
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import Placement, RunFacts
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotARecipient
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.task_specs import build_run_facts
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted

CACHED_MAX: Final = 16
CACHED_BYTES_MAX: Final = 4 * 1024 * 1024
"""The maximum total serialized size of the cached plans. Decoded plans use several times as much memory."""


@dataclass(slots=True)
class CachedPlan:
    """A plan and the memoized facts about its run, by placement."""

    submission: Submission
    size: int
    _facts: dict[Placement, RunFacts] = field(default_factory=dict[Placement, RunFacts])

    def get_facts(self, placement: Placement) -> RunFacts:
        """Return the facts that this machine's policy is evaluated against."""
        if placement not in self._facts:
            self._facts[placement] = build_run_facts(self.submission, placement)
        return self._facts[placement]


class RunPlanCache:
    """Reads plans from `blobs` and caches the most recently used ones."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._cache = BoundedCache[Cid, CachedPlan](CACHED_MAX, max_weight=CACHED_BYTES_MAX)

    def read(self, cid: Cid) -> CachedPlan:
        """Return the plan in a local blob. Raise BadMessage if it is invalid."""
        plan = self._cache.get(cid)
        if plan is None:
            data = self._blobs.read_bytes(cid)
            plan = CachedPlan(decode_submission_untrusted(data), len(data))
            self._cache.put(cid, plan, plan.size)
        return plan


def decrypt_run_values(submission: Submission, submitter: PeerId, key: SigningKey | None) -> RunValues:
    """Return the run's variables and its secrets, decrypted with `key`.

    Raise BadMessage if the secrets are malformed, or NotARecipient if they were encrypted for another key.
    """
    if not submission.secrets:
        return RunValues(variables=submission.variables)
    if key is None:
        raise NotARecipient("cannot decrypt the run's secrets: no key is available on this machine")
    return RunValues(open_sealed_untrusted(submission.secrets, submitter, key), submission.variables)
