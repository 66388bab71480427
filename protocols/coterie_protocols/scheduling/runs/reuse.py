"""Decides whether a job may take the result of an earlier, identical one. See docs/concepts/reuse.md.

The holder of a claim decides, and records an ordinary result. Agreement and finality therefore need no further rules.

What a job reads is known only once it has run. An earlier job thus names its inputs, and a later one is identical if it
has the same value for each: starting from the same definition, it would have read exactly those.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.ops import Cache, Done, RunId, Submit
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.names import RUN_CHARS_SHOWN
from coterie_protocols.scheduling.authority.trust import get_declared_origin

AGE_MS_MAX: Final = 24 * 3600 * 1000
CLOCK_SKEW_MS_MAX: Final = 5 * 60 * 1000
TAKING_EVENTS: Final = frozenset({"push", "pull_request", "merge_group"})
PROVIDING_EVENTS: Final = TAKING_EVENTS | {"workflow_dispatch"}
CONTEXT_PREFIX: Final = "context "
"""The start of the name of an input such as `github.ref`. These are the cheapest to evaluate."""
OLDER_MEMBER: Final = "a member had an older release when its run started"
FAILED: Final = "it failed"


@dataclass(frozen=True, slots=True)
class Candidate:
    """The result of the same task in an earlier run of the same tree. `obstacle` is what the clock holds against it.

    `receivers` are the results of that run's tasks that have dependencies, and so could receive outputs or artifacts.
    """

    run: RunId
    done: Done
    record: ReuseRecord
    is_same_ref: bool
    obstacle: str = ""
    receivers: tuple[Done, ...] = ()


@dataclass(frozen=True, slots=True)
class Demand:
    """A job that is about to start. `inputs` has the digests of the inputs that every job has.

    `caches` are those that it could restore, and `artifacts` are the names that its run has already. `output_reader`
    and `artifact_reader` name a privileged job that its outputs or artifacts can reach, if there is one. `gated` names
    one that depends on its result.
    """

    inputs: Mapping[str, str]
    caches: tuple[Cache, ...] = ()
    artifacts: AbstractSet[str] = frozenset()
    output_reader: str = ""
    artifact_reader: str = ""
    has_dependents: bool = False
    gated: str = ""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The `match`, a `note` that says why there is none, or the `unknown` inputs that are needed to decide."""

    match: Candidate | None = None
    note: str = ""
    unknown: tuple[str, ...] = ()


def digest_input(value: object) -> str:
    """Return the digest of a JSON value. The order of keys counts, because steps can observe it."""
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:32]


def digest_cache(cache: Cache) -> str:
    """An earlier commit of a branch can have saved any content under a key, and the same content under any key."""
    return digest_input([cache.key, cache.version, cache.blob])


def find_run_obstacle(op: Submit, provenance: Provenance) -> str:
    """Return why a run's jobs neither provide nor take results. The clock must have confirmed `provenance`."""
    if provenance.is_fork or get_declared_origin(op.facts):
        return "its code is from a fork or Dependabot"
    if not provenance.is_fetched or provenance.is_shadow or (op.facts and op.facts.is_trial):
        return "it is part of a submitted, trial or shadow run"
    if op.event not in PROVIDING_EVENTS:
        return f"the event {op.event} always runs its jobs"
    if op.placement != "job" or op.guarantee == "at-most-once":
        return "its run is placed as a whole, or is at-most-once"
    if provenance.tree:
        return ""
    return OLDER_MEMBER if op.source else "its run has no source tree"


def find_trigger_obstacle(op: Submit) -> str:
    """Return why a run that may provide results does not take any."""
    if op.rerun is not None:
        return "a rerun always runs its jobs"
    if op.facts and op.facts.ref.startswith("refs/tags/"):  # build tools read the tag from the checkout
        return "a tag always runs its jobs"
    return "" if op.event in TAKING_EVENTS else f"the event {op.event} always runs its jobs"


def decide(demand: Demand, candidates: Iterable[Candidate], known: Mapping[str, str], now_ms: int) -> Verdict:
    """Find the newest identical job. `known` has the digests of the job's other inputs, as far as they were needed."""
    if demand.gated:
        return Verdict(note=f"it gates {demand.gated}")
    note, current = "", {**known, **demand.inputs}
    for candidate in sorted(candidates, key=lambda item: (item.done.ended_ms, item.run), reverse=True):
        inputs, run = candidate.record.inputs, candidate.run[:RUN_CHARS_SHOWN]
        differing = [name for name, digest in demand.inputs.items() if inputs.get(name) != digest]
        if candidate.record.obstacle == FAILED and not (inputs and differing):  # unrecorded inputs may be the same
            return Verdict(note=note or f"the same job failed in run {run}")
        obstacle = "" if differing else _find_obstacle(demand, candidate, now_ms)
        differing = differing or [name for name, digest in inputs.items() if current.get(name, digest) != digest]
        if obstacle or differing:
            note = note or f"run {run} has the same tree, but {obstacle or _describe_difference(differing)}"
            if obstacle and candidate.record.obstacle:  # its inputs may be the same, and it contradicts older results
                break
        elif unknown := [name for name in inputs if name not in current]:
            return Verdict(unknown=tuple([name for name in unknown if name.startswith(CONTEXT_PREFIX)] or unknown))
        else:
            return Verdict(candidate)
    return Verdict(note=note or f"the job has not run for this tree in the last {AGE_MS_MAX // 3600_000} hours")


def _describe_difference(names: list[str]) -> str:
    return "these inputs differ or are unknown: " + ", ".join(map(_describe_input, names))


def _describe_input(name: str) -> str:
    tool = re.match(r'tool \["([\w.-]+)"', name)
    return f"the selected version of {tool[1]}" if tool else name.removeprefix(CONTEXT_PREFIX)


def _find_obstacle(demand: Demand, candidate: Candidate, now_ms: int) -> str:
    done, record = candidate.done, candidate.record
    if obstacle := record.obstacle or candidate.obstacle or ("" if done.status == "success" else "it did not succeed"):
        return obstacle
    if not is_recent(done.ended_ms, now_ms):
        return "its result is too old"
    if not can_restore(demand, done):
        return "it restored a cache that this job cannot restore"
    if not has_saved_caches(demand, done):
        return "this ref lacks a cache that the job saves"
    if any(artifact.name in demand.artifacts for artifact in done.artifacts):
        return "this run already has one of its artifacts"
    if not candidate.is_same_ref and (reader := find_reader(demand, done)):
        return f"it is for another ref, and its outputs or artifacts could reach {reader}"
    # The receivers in a tainted run save no caches, so this ref would never get those that it lacks.
    for other in candidate.receivers if would_taint(demand, candidate) else ():
        if not (can_restore(demand, other) and has_saved_caches(demand, other)):
            return f"it is for another ref, and this ref lacks a cache of the later job {other.task}"
    return ""


def would_taint(demand: Demand, candidate: Candidate) -> bool:
    """Return whether taking a result would give other jobs the artifacts or outputs of another ref."""
    done = candidate.done
    return not candidate.is_same_ref and bool(done.artifacts or (done.outputs and demand.has_dependents))


def is_recent(ended_ms: int, now_ms: int) -> bool:
    return -CLOCK_SKEW_MS_MAX <= now_ms - ended_ms <= AGE_MS_MAX


def can_restore(demand: Demand, done: Done) -> bool:
    return not (done.reuse and done.reuse.restored) or set(done.reuse.restored) <= set(map(digest_cache, demand.caches))


def has_saved_caches(demand: Demand, done: Done) -> bool:
    return all(any((own.key, own.version) == (it.key, it.version) for own in demand.caches) for it in done.caches)


def find_reader(demand: Demand, done: Done) -> str:
    return (demand.output_reader if done.outputs else "") or (demand.artifact_reader if done.artifacts else "")
