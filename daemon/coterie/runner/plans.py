"""Reads the plans of runs, and opens the secrets that were sent along.

The latest plans stay in memory: a plan holds all jobs of its run, and each of them needs it.
"""

from dataclasses import dataclass, field
from typing import Final

from coterie.ports.blobs import Blobs
from coterie.runner.runs.workflow_instance import RunValues
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import Placement, RunFacts
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.workflow.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.sealing import NotSealedForUs, open_sealed_untrusted
from coterie_protocols.workflow.task_specs import run_facts

KEPT_MAX: Final = 16
KEPT_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of all plans together, as they are on disk. In memory they take up several times as much."""


@dataclass(slots=True)
class KnownPlan:
    """A plan, and what it tells of its run by `placement`."""

    submission: Submission
    size: int
    _facts: dict[Placement, RunFacts] = field(default_factory=dict[Placement, RunFacts])

    def facts(self, placement: Placement) -> RunFacts:
        """The facts by which the policy of this machine judges the run."""
        if placement not in self._facts:
            self._facts[placement] = run_facts(self.submission, placement)
        return self._facts[placement]


class Plans:
    """The plans in `blobs`. Those that were read last are kept."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._kept = BoundedCache[Cid, KnownPlan](KEPT_MAX, max_weight=KEPT_BYTES_MAX)

    def read(self, cid: Cid) -> KnownPlan:
        """The plan in a blob that is here. Raises BadMessage."""
        plan = self._kept.get(cid)
        if plan is None:
            data = self._blobs.content(cid)
            plan = KnownPlan(decode_submission_untrusted(data), len(data))
            self._kept.put(cid, plan, plan.size)
        return plan


def open_values(submission: Submission, submitter: PeerId, key: SigningKey | None) -> RunValues:
    """Opens what was sealed for the holder of `key`. Raises BadMessage, and NotSealedForUs where that is another."""
    if not submission.secrets:
        return RunValues(variables=submission.variables)
    if key is None:
        raise NotSealedForUs("there is no key here to open the secrets of the run with")
    return RunValues(open_sealed_untrusted(submission.secrets, submitter, key), submission.variables)
