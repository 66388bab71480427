"""Conversion of ops and certificates to their wire representation."""

from collections.abc import Iterable, Mapping

from coterie_protocols.clock.decision_encoding import decision_op_to_value
from coterie_protocols.clock.decisions import Decision, Discard, SetVoters
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.clock.ops import (
    KEYED_ROLES,
    RULES_V2,
    Cache,
    Cancel,
    Certificate,
    Checkpoint,
    Claim,
    ConcurrencyGroup,
    Done,
    Expand,
    Genesis,
    HorizonPart,
    Join,
    Note,
    Op,
    RecoveryKey,
    Register,
    Release,
    Remove,
    Rerun,
    Rules,
    RunFacts,
    Saved,
    SetRoles,
    SetSuccessor,
    Submit,
    TaskSpec,
    Unknown,
    Unregister,
)
from coterie_protocols.clock.people import person_to_fields
from coterie_protocols.clock.placement_encoding import large_inputs_to_value, placement_to_value, reads_to_value
from coterie_protocols.clock.provenance import provenance_to_value
from coterie_protocols.clock.reuse import reuse_to_value
from coterie_protocols.clock.transitions import Observe, forge_order_to_value, transitions_to_value
from coterie_protocols.encoding import Value
from coterie_protocols.identity import PeerId


def build_certificate_body(certificate: Certificate) -> dict[str, Value]:
    """Return the map that the issuer of a certificate signs."""
    return {
        "coterie": certificate.coterie,
        "issuer": certificate.issuer,
        "invite": certificate.invite,
        "roles": list(certificate.roles),
        "labels": list(certificate.labels),
        "expires": certificate.expires_ms,
        "uses": certificate.uses,
    }


def certificate_to_value(certificate: Certificate) -> dict[str, Value]:
    """Return the wire representation of a certificate."""
    return {**build_certificate_body(certificate), "signature": certificate.signature.hex()}


def op_to_value(op: Op) -> dict[str, Value]:
    """Return the wire representation of an op."""
    match op:
        case Genesis():
            return {
                "op": "genesis",
                "name": op.name,
                "nonce": op.nonce.hex(),
                "policy": dict(op.policy),
                **({"version": op.version} if op.version != 1 else {}),
            }
        case Join():
            return {
                "op": "join",
                "certificate": certificate_to_value(op.certificate),
                "proof": op.proof.hex(),
                "name": op.name,
                "labels": list(op.labels),
                "slots": op.slots,
                **({"version": op.version} if op.version != 1 else {}),
            }
        case Rules():
            return {"op": "rules", "version": op.version, "void": list(op.invalidated_entries)}
        case Remove():
            return {
                "op": "remove",
                "member": op.member,
                **_log_position_to_value(op),
                "reason": op.reason,
                **({"retroactive": True} if op.retroactive else {}),
            }
        case SetRoles():
            return {
                "op": "role",
                "member": op.member,
                "roles": [role for role in op.roles if role not in KEYED_ROLES],
                **{role: True for role in op.roles if role in KEYED_ROLES},
                **_log_position_to_value(op),
                **({"after": list(op.supersedes)} if op.supersedes else {}),
                **({"certificate": certificate_to_value(op.certificate)} if op.certificate else {}),
            }
        case SetSuccessor():
            return {"op": "heir", "member": op.member}
        case RecoveryKey():
            return {"op": "recovery", "invite": op.invite}
        case Submit():
            return _submit_to_value(op)
        case Claim():
            return {
                **_attempt_to_value("claim", op),
                "supersedes": op.supersedes,
                "consumed": dict(op.consumed),
                **({"placed": placement_to_value(op.placement)} if op.placement else {}),
            }
        case Release():
            return {
                **_attempt_to_value("release", op),
                "claim": op.claim,
                "reason": op.reason,
                **({"stopped": True} if op.stopped else {}),
                **({"unstarted": True} if op.unstarted else {}),
                **({"unfit": True} if op.unfit else {}),
            }
        case Saved():
            return {
                "op": "saved",
                "run": op.run,
                "task": op.task,
                "claim": op.claim,
                "caches": _caches_to_value(op.caches),
                "state": op.has_state,
                **({"deleted": _caches_to_value(op.deleted)} if op.deleted else {}),
                **({"artifacts": list(map(_artifact_to_value, op.artifacts))} if op.artifacts else {}),
            }
        case Done():
            return _done_to_value(op)
        case Cancel():
            return {
                "op": "cancel",
                "run": op.run,
                "reason": op.reason,
                **({"task": op.task} if op.task else {}),
                **({"waiting": True} if op.waiting else {}),
                **({"force": True} if op.force else {}),
                **person_to_fields(op.person),
            }
        case Expand():
            return {
                **_attempt_to_value("expand", op),
                "claim": op.claim,
                "tasks": _tasks_to_value(op.tasks),
            }
        case Register():
            return {
                "op": "register_shared" if op.shared else "register",
                "name": op.name,
                "workflow": op.workflow,
                "source": op.source,
                "events": list(op.events),
                "schedules": [list(pair) for pair in op.schedules],
                "missed": op.missed,
                "overlap": op.overlap,
                **({"since": op.listening_since_ms} if op.listening_since_ms else {}),
            }
        case Unregister():
            return {"op": "unregister_shared" if op.shared else "unregister", "name": op.name}
        case Note():
            return {"op": "note", "topic": op.topic, "texts": dict(op.entries)}
        case Observe():
            return {"op": "observe", "transitions": transitions_to_value(op.transitions)}
        case Checkpoint():
            return _checkpoint_to_value(op)
        case HorizonPart():
            return {"op": "cut", "cut": horizon_to_value(op.horizon)}
        case Decision() | SetVoters() | Discard():
            return decision_op_to_value(op)
        case Unknown():
            raise ValueError(f"cannot encode an op of unknown kind {op.kind!r}")


def _checkpoint_to_value(op: Checkpoint) -> dict[str, Value]:
    parts: list[Value] = [part.hex() for part in op.parts]
    runs: list[Value] = [list(run_count) for run_count in op.run_counts]
    retained_runs: list[Value] = [*sorted(op.retained_runs)]
    summary: dict[str, Value] = {"lamport": op.lamport, "time": op.time_ms, "lasting": op.permanent_fingerprint.hex()}
    return {
        "op": "checkpoint",
        "cut": parts or horizon_to_value(op.horizon),
        **summary,
        "runs": runs,
        "kept": retained_runs,
    }


def horizon_to_value(horizon: Mapping[PeerId, int]) -> dict[str, Value]:
    """Return the wire representation of a horizon."""
    return dict(zip(horizon, horizon.values(), strict=True))


def _log_position_to_value(op: Remove | SetRoles) -> dict[str, Value]:
    keep: list[Value] = [prefix.hex() for prefix in sorted(op.retained_entries)]
    return {"seq": op.seq, "last": op.last, **({"keep": keep} if keep else {})}


def _attempt_to_value(kind: str, op: Claim | Release | Done | Expand) -> dict[str, Value]:
    return {"op": kind, "run": op.run, "task": op.task, "attempt": op.attempt}


def _group_to_value(group: ConcurrencyGroup) -> dict[str, Value]:
    return {
        "name": group.name,
        **({"cancel": True} if group.cancel_in_progress else {}),
        **({"pending": group.pending_max} if group.pending_max != 1 else {}),
    }


def _tasks_to_value(tasks: Iterable[TaskSpec]) -> list[Value]:
    """Return the wire representation of tasks. Each matrix combination lists only its changes from the previous one."""
    values: list[Value] = []
    previous: TaskSpec | None = None
    for task in tasks:
        is_new_job = previous is None or previous.job != task.job
        defaults = _task_to_value(TaskSpec(task.job, task.job, (), ()) if is_new_job or previous is None else previous)
        changes = {name: value for name, value in _task_to_value(task).items() if value != defaults[name]}
        values.append({"job": task.job, **changes} if is_new_job else {"id": task.id, **changes})
        previous = task
    return values


def _task_to_value(task: TaskSpec) -> dict[str, Value]:
    return {
        "id": task.id,
        "needs": list(task.needs),
        "labels": list(task.labels),
        "if": task.conditional,
        "coe": task.continue_on_error,
        "fail_fast": task.fail_fast,
        "max_parallel": task.max_parallel,
        "deferred": task.deferred,
        "always": task.always,
        "after_failure": task.after_failure,
        "role": task.role,
        "protected": task.protected,
        "omitted": task.omitted,
        "environment": task.environment,
        "unprotected": list(task.unprotected),
        "name": task.name,
        "state": task.state,
        "group": _group_to_value(task.group) if task.group else None,
    }


def _artifact_to_value(artifact: Artifact) -> Value:
    return {
        "name": artifact.name,
        "blob": artifact.blob,
        "size": artifact.size_bytes,
        **({"exclusive": True} if artifact.is_exclusive else {}),
    }


def _submit_to_value(op: Submit) -> dict[str, Value]:
    return {
        "op": "submit",
        "workflow": op.workflow,
        "event": op.event,
        "plan": op.plan,
        "source": op.source,
        "inputs": dict(op.inputs),
        "priority": op.priority,
        "placement": op.placement,
        "care": op.guarantee,
        "retries": op.retries,
        "tasks": _tasks_to_value(op.tasks),
        **({"group": _group_to_value(op.group)} if op.group else {}),
        **({"occasion": [op.trigger_key.workflow, op.trigger_key.key]} if op.trigger_key else {}),
        # An older release would report a `rerun` as the status of the original run's commit.
        **({"debug_rerun" if op.is_debug else "rerun": _rerun_to_value(op.rerun)} if op.rerun else {}),
        **({"facts": _facts_to_value(op.facts)} if op.facts else {}),
        **({"rules": op.rules} if op.rules != RULES_V2 else {}),
        **({"epoch": op.epoch} if op.epoch else {}),
        **({"order": op.order} if op.order else {}),
        **({"large": large_inputs_to_value(op.large_inputs)} if op.large_inputs else {}),
        **({"reads": reads_to_value(op.reads)} if op.reads else {}),
        **({"artifacts": list(map(_artifact_to_value, op.artifacts))} if op.artifacts else {}),
        **({"preferred": dict(op.preferred)} if op.preferred else {}),
        **({"forge": forge_order_to_value(op.forge_order)} if op.forge_order else {}),
        **person_to_fields(op.person),
    }


def _rerun_to_value(rerun: Rerun) -> dict[str, Value]:
    return {
        "run": rerun.run,
        "attempt": rerun.attempt,
        **({"failed": True} if rerun.failed else {}),
        **({"job": rerun.job} if rerun.job else {}),
        **({"other_jobs": list(rerun.other_jobs)} if rerun.other_jobs else {}),
        **({"first": rerun.first} if rerun.first else {}),
    }


def _facts_to_value(facts: RunFacts) -> dict[str, Value]:
    """Return the wire representation of run facts. Each action is listed once, to save space in the clock."""
    origin = {"repository": facts.repository, "ref": facts.ref, "workflow": facts.workflow}
    value: dict[str, Value] = {key: text for key, text in origin.items() if text}
    if facts.actions is not None:
        actions = sorted({action for job_actions in facts.actions.values() for action in job_actions})
        indexes = {action: index for index, action in enumerate(actions)}
        value["actions"] = list(actions)
        value["jobs"] = {
            job: [indexes[action] for action in job_actions]
            for job, job_actions in facts.actions.items()
            if job_actions
        }
    if facts.tags:
        value["tags"] = {job: list(tags) for job, tags in facts.tags.items()}
    if facts.is_trial:
        value["trial"] = True
    if facts.pause_s:
        value["pause"] = facts.pause_s
    if facts.untrusted:
        value["untrusted"] = facts.untrusted
    if facts.kind:
        value["kind"] = facts.kind
    if facts.secret_jobs:
        value["secret_jobs"] = list(facts.secret_jobs)
    if facts.provenance:
        value["provenance"] = {**provenance_to_value(facts.provenance)}
    return value


def _caches_to_value(caches: Iterable[Cache]) -> list[Value]:
    return [
        {"key": cache.key, "version": cache.version, "scope": cache.scope, "blob": cache.blob, "size": cache.size_bytes}
        for cache in caches
    ]


def _done_to_value(op: Done) -> dict[str, Value]:
    jobs: list[Value] = [
        {
            "id": job.id,
            "status": job.status,
            "started": job.started_ms,
            "ended": job.ended_ms,
            **({"reason": job.reason} if job.reason else {}),
            **({"tolerated": True} if job.tolerated else {}),
            **({"environment": job.environment} if job.environment else {}),
        }
        for job in op.jobs
    ]
    artifacts = list(map(_artifact_to_value, op.artifacts))
    caches = _caches_to_value(op.caches)
    return {
        **_attempt_to_value("done", op),
        "claim": op.claim,
        "status": op.status,
        "outputs": dict(op.outputs),
        "log": op.log,
        "started": op.started_ms,
        "ended": op.ended_ms,
        "reason": op.reason,
        **({"jobs": jobs} if jobs else {}),
        **({"artifacts": artifacts} if artifacts else {}),
        **({"caches": caches} if caches else {}),
        **({"steps": op.steps} if op.steps else {}),
        **({"inputs": op.inputs} if op.inputs else {}),
        **({"without_needs": True} if op.without_needs else {}),
        **({"after_cancel": True} if op.after_cancel else {}),
        **({"reuse": reuse_to_value(op.reuse)} if op.reuse else {}),
        **person_to_fields(op.person),
    }
