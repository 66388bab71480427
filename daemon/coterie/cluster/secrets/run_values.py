"""Combines a submitter's own secrets, variables and environment rules with the shared ones when a run starts."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import structlog

from coterie.cluster.requests import SubmitRequest
from coterie.cluster.secrets.recipients import list_run_readers
from coterie.cluster.secrets.repository_owners import mark_unconfirmed_owner
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_store import apply_overrides, seal_for_members
from coterie_protocols.errors import TryLater
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules, Rules
from coterie_protocols.workflow.authority.job_authority import JobAuthority, derive_authority
from coterie_protocols.workflow.blobs.registration import (
    BOUND_TO_PATTERN,
    BOUND_TO_REPOSITORY,
    PASSED_EXPLICITLY,
    build_precedence_key,
)
from coterie_protocols.workflow.secrets.secret_usage import ScopedValues, SecretUsage, list_unset_secrets
from coterie_protocols.workflow.secrets.shared_values import SharedRecord
from coterie_protocols.workflow.secrets.value_scopes import ALL_LEVEL, PATTERN_LEVEL, REPOSITORY_LEVEL, rank_scope

_LEVELS: Final = {BOUND_TO_PATTERN: PATTERN_LEVEL, BOUND_TO_REPOSITORY: REPOSITORY_LEVEL}

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class OwnValues:
    """The values that are stored on the submitting machine or in a registered workflow.

    `precedence` has the same meaning as in `RegisteredWorkflow`.
    """

    secrets: ScopedValues = field(repr=False)
    variables: ScopedValues
    rules: Rules
    precedence: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class RunValues:
    """The variables (by environment) and the sealed secrets that are sent with a run.

    `rules` are the protection rules of the environments that the workflow references, and `denied` has the reason for
    each environment that the run may not use. `shared_secrets` has the same meaning as in `Submission`.
    """

    variables: ScopedValues = field(default_factory=dict[str, Mapping[str, str]])
    secrets: str = field(default="", repr=False)
    rules: Rules = field(default_factory=dict[str, EnvironmentRules])
    denied: Mapping[str, str] = field(default_factory=dict[str, str])
    shared_secrets: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    has_pattern_secrets: bool = False


def resolve_run_values(
    own: OwnValues, request: SubmitRequest, used: SecretUsage, shared: SharedStore, replica: ReplicaQueries
) -> RunValues:
    """Return only the values that the run can read, with the secrets sealed for the members that run jobs.

    Shared secrets are left to the machine that runs the job. May raise UserError.
    """
    if used.environments - {""} and replica.finality.awaits_lost_events:
        raise TryLater(
            "this machine has lost its database, so it does not know the shared rules of the workflow's environments",
            "start the other machines; if they are lost, run: coterie recovery status",
        )
    selection = shared.select(used, request.git, request.git.provenance)
    rules = _merge_rules(own.rules, selection.rules, request)
    selection = replace(selection, secrets=tuple(_filter_outranked(selection.secrets, own, own.secrets)))
    git = mark_unconfirmed_owner(replica, request.git)
    authority = derive_authority(
        request.event, request.payload, git, rules, environments=used.environments, shared=selection
    )
    shared_variables = {record: record.content for record in _filter_outranked(selection.variables, own, own.variables)}
    variables = apply_overrides(_overlay(own.variables, shared_variables), request.variables)
    shared_secrets = dict.fromkeys(
        record for record in selection.secrets if authority.is_trusted and authority.allows_secrets(record.environment)
    )
    values = apply_overrides(authority.filter_secrets(_overlay(own.secrets, shared_secrets)), request.secrets)
    if authority.is_fetched and authority.gets_credentials:
        _log_unset_secrets(request, used, authority, {record.name for record in shared_secrets}.union(*values.values()))
    values = used.select_secrets(values)
    return RunValues(
        used.select_variables(authority.filter_variables(variables)),
        seal_for_members(values, replica.me, list_run_readers(replica, values)),
        rules,
        authority.denied,
        {
            environment: tuple(sorted(record.name for record in shared_secrets if record.environment == environment))
            for environment in sorted({record.environment for record in shared_secrets})
        },
        any(record.pattern for record in shared_secrets),
    )


def _merge_rules(own: Rules, shared: Rules, request: SubmitRequest) -> Rules:
    """Return rules under which a run needs to satisfy both kinds. Shared approvers replace the submitter's."""
    denied_by_own = derive_authority(request.event, request.payload, request.git.with_pause(0), own).denied
    merged = dict(own)
    for name, rules in shared.items():
        if name not in own:
            merged[name] = rules
        elif name not in denied_by_own:
            prevent = rules.prevent_self_review or own[name].prevent_self_review
            merged[name] = replace(rules, approvers=rules.approvers or own[name].approvers, prevent_self_review=prevent)
        if name in own and (rules.protected is not None or own[name].protected is not None):
            merged[name] = replace(merged[name], protected=bool(rules.protected or own[name].protected))
    return merged


def _filter_outranked(records: Iterable[SharedRecord], own: OwnValues, values: ScopedValues) -> Iterator[SharedRecord]:
    """Yield the records over which none of the submitter's `values` takes precedence."""
    for record in records:
        precedence = own.precedence.get(build_precedence_key(record.kind, record.name), "")
        is_less_specific = rank_scope(record.repository_id)[0] < _LEVELS.get(precedence, ALL_LEVEL)
        is_outranked = is_less_specific and record.name in values.get(record.environment, {})
        if precedence != PASSED_EXPLICITLY and not is_outranked:
            yield record


def _overlay(values: ScopedValues, shared: Mapping[SharedRecord, str | None]) -> ScopedValues:
    """Replace values with shared ones. A shared value of None removes the value."""
    merged = {environment: dict(entries) for environment, entries in values.items()}
    for record, value in shared.items():
        entries = merged.setdefault(record.environment, {})
        if value is None:
            entries.pop(record.name, None)
        else:
            entries[record.name] = value
    return merged


def _log_unset_secrets(request: SubmitRequest, used: SecretUsage, authority: JobAuthority, names: set[str]) -> None:
    """Warn about missing secrets of a run that no user submitted. They may be stored on the previous poller."""
    unset = list_unset_secrets(used.secrets, names, request.git.host_type)
    if not authority.denied and unset:
        log.warning(
            "a workflow uses secrets that are neither shared with it nor stored on this machine; they will be empty",
            workflow=request.file,
            names=", ".join(sorted(unset)),
            hint="on the machine that stores them, run: coterie secret share NAME",
        )
