"""The part of each run that always stays in memory, so that listing runs does not reload their records."""

import sys
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Rerun, RunFacts, Submit, TriggerKey
from coterie_protocols.identity import PeerId
from coterie_protocols.names import KEEP_LABEL
from coterie_protocols.run_kinds import RunKind
from coterie_protocols.scheduling.runs.stored_kinds import read_run_kind


@dataclass(frozen=True, slots=True)
class RunOrigin:
    """The fields of a submission that are needed for queries over all runs.

    `labels` is set only for worker tasks (see `workers.py`). `file` is the repository and path by which the workflow's
    runs are numbered. `seq` is the sequence number of the submitting event.
    """

    submitter: PeerId
    submitted_ms: int
    workflow: str
    event: str
    ref: str
    trigger_key: TriggerKey | None
    rerun: Rerun | None
    labels: tuple[str, ...]
    file: tuple[str, str]
    seq: int
    is_trial: bool = False
    repository_id: str = ""
    claims_fetched: bool = False
    """The submitter's word that a poller fetched the commit. It grants no privilege."""
    tree: str = ""
    kind: RunKind = "workflow"
    keeps_results: bool = False
    """Whether the run is kept until it is delivered (see `undelivered.py`)."""


RunStatus = Literal["queued", "running", "success", "failure", "cancelled"]
Conclusion = Literal["queued", "running", "success", "failure", "cancelled", "skipped"]


@dataclass(frozen=True, slots=True)
class RunOutcome:
    """The outcome of a finished run. It stays valid until the roles of one of its `authors` change.

    `is_over` is false while a task is still claimed, even though the task may no longer be executed.
    """

    status: RunStatus
    ended_ms: int | None
    is_valid: bool
    is_over: bool
    authors: frozenset[PeerId]
    awaits_seal: bool


def build_origin(header: Header, op: Submit) -> RunOrigin:
    labels = tuple(map(sys.intern, op.tasks[0].labels)) if op.event == "task" else ()
    submitter, facts = PeerId(sys.intern(header.author)), op.facts or RunFacts()
    file = _intern((facts.repository, facts.workflow))
    workflow, event, ref = map(sys.intern, (op.workflow, op.event, facts.ref))
    kind = read_run_kind(op)
    return RunOrigin(
        submitter,
        header.time_ms,
        workflow,
        event,
        ref,
        op.trigger_key,
        op.rerun,
        labels,
        file,
        header.seq,
        facts.is_trial,
        sys.intern(facts.provenance.repository_id) if facts.provenance else "",
        bool(facts.provenance and facts.provenance.is_fetched and not op.is_debug),
        sys.intern(facts.provenance.tree) if facts.provenance else "",
        kind,
        kind == "list" and any(KEEP_LABEL in task.labels for task in op.tasks),
    )


@lru_cache(maxsize=1024)
def _intern(file: tuple[str, str]) -> tuple[str, str]:
    """Return one shared object for equal tuples, to save memory."""
    return file
