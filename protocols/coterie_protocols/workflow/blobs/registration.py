"""Encode and decode the blob of a registered workflow, which contains everything that a peer needs to start a run."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, cast

from coterie_protocols.clock.ops import EXECUTION_GUARANTEES, INPUTS_MAX, PLACEMENTS, ExecutionGuarantee, Placement
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.workflow.authority.environment_rules import (
    EnvironmentRules,
    Rules,
    parse_rules_untrusted,
    serialize_rules,
)
from coterie_protocols.workflow.run_metadata import RunMetadata

FORMAT: Final = "coterie.registration/1"
FORMAT_WITH_RULES: Final = "coterie.registration/2"
"""The format that adds environment rules. Peers that do not support the rules must not start these runs."""
REGISTRATION_BYTES_MAX: Final = 16 * 1024 * 1024
FILES_MAX: Final = 1_000
TEXT_CHARS_MAX: Final = 1024 * 1024
SECRETS_CHARS_MAX: Final = 4 * 1024 * 1024
GIT_METADATA_MAX: Final = 64
ENVIRONMENTS_MAX: Final = 256
VARIABLES_MAX: Final = 1_000
RETRIES_MAX: Final = 100
PRIORITY_MAX: Final = 1_000.0
PRECEDENCE_ENTRIES_MAX: Final = 100_000
PASSED_EXPLICITLY: Final = "explicit"
BOUND_TO_REPOSITORY: Final = "repository"
BOUND_TO_PATTERN: Final = "pattern"


@dataclass(frozen=True, slots=True)
class RegisteredWorkflow:
    """A registered workflow with its secrets and variables.

    `files`, `variables` and `secrets` have the same meaning as in `model.Submission`. `git` is the metadata of the
    source tree, and `inputs` apply to `workflow_dispatch` runs. `environments` holds the rules of the environments that
    its jobs can use.

    `precedence` marks the values that shared values do not simply replace, by the key from `build_precedence_key`. A
    value that was PASSED_EXPLICITLY is never replaced. One that is BOUND_TO_REPOSITORY is replaced only by a value that
    is shared for that repository, and one that is BOUND_TO_PATTERN also by one for a pattern.
    """

    file: str
    text: str
    git: RunMetadata = field(default_factory=RunMetadata)
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    files: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: Mapping[str, Mapping[str, str]] = field(default_factory=dict[str, Mapping[str, str]])
    secrets: str = ""
    priority: float = 3.0
    placement: Placement = "job"
    care: ExecutionGuarantee = "normal"
    retries: int = 0
    environments: Rules = field(default_factory=dict[str, EnvironmentRules])
    precedence: Mapping[str, str] = field(default_factory=dict[str, str])


def build_precedence_key(kind: str, name: str) -> str:
    """Return the key in `precedence` for a value. `kind` is `secret` or `variable`."""
    return f"{kind}/{name.upper()}"


def encode_registration(workflow: RegisteredWorkflow) -> bytes:
    """Encode a registration as canonical JSON: compact UTF-8 with sorted keys.

    Raise UserError if it is too large or contains invalid Unicode.
    """
    value = {
        "format": FORMAT_WITH_RULES if workflow.environments else FORMAT,
        "file": workflow.file,
        "text": workflow.text,
        "git": workflow.git.to_map(),
        "inputs": dict(workflow.inputs),
        "files": dict(workflow.files),
        "variables": {name: dict(values) for name, values in workflow.variables.items()},
        "secrets": workflow.secrets,
        "priority": workflow.priority,
        "placement": workflow.placement,
        "care": workflow.care,
        "retries": workflow.retries,
        **({"environments": serialize_rules(workflow.environments)} if workflow.environments else {}),
        **({"precedence": dict(workflow.precedence)} if workflow.precedence else {}),
    }
    try:
        data = json.dumps(value, sort_keys=True, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
    except ValueError:
        raise UserError(f"{workflow.file}: contains invalid Unicode", "save the file as UTF-8") from None
    if len(data) > REGISTRATION_BYTES_MAX:
        message = (
            f"{workflow.file}: the registration is {len(data)} bytes, including called workflows; the limit is "
            f"{REGISTRATION_BYTES_MAX}"
        )
        raise UserError(message, "move long scripts into files in the source tree")
    return data


def decode_registration_untrusted(data: bytes) -> RegisteredWorkflow:
    """Decode a registration. Invalid data raises BadMessage and never any other exception."""
    if len(data) > REGISTRATION_BYTES_MAX:
        raise BadMessage(f"registration: {len(data)} bytes; the limit is {REGISTRATION_BYTES_MAX}")
    try:
        value: object = json.loads(data.decode())
    except (ValueError, RecursionError) as error:
        raise BadMessage(f"registration: invalid JSON: {str(error)[:120]}") from None
    fields = Fields(value, "registration")
    if fields.raw("format") not in (FORMAT, FORMAT_WITH_RULES):
        raise BadMessage(f"registration: unsupported format; expected {FORMAT}")
    return RegisteredWorkflow(
        file=fields.text("file", TEXT_CHARS_MAX),
        text=fields.text("text", TEXT_CHARS_MAX),
        git=RunMetadata.from_map(fields.string_map("git", GIT_METADATA_MAX, TEXT_CHARS_MAX)),
        inputs=fields.string_map("inputs", INPUTS_MAX, TEXT_CHARS_MAX),
        files=fields.string_map("files", FILES_MAX, TEXT_CHARS_MAX),
        variables=fields.mapping("variables", ENVIRONMENTS_MAX, _parse_variables),
        secrets=fields.text("secrets", SECRETS_CHARS_MAX),
        priority=fields.number("priority", 0.0, PRIORITY_MAX),
        placement=cast(Placement, fields.choice("placement", PLACEMENTS)),
        care=cast(ExecutionGuarantee, fields.choice("care", EXECUTION_GUARANTEES)),
        retries=fields.integer("retries", 0, RETRIES_MAX),
        environments=fields.mapping("environments", ENVIRONMENTS_MAX, parse_rules_untrusted),
        precedence=fields.string_map("precedence", PRECEDENCE_ENTRIES_MAX, TEXT_CHARS_MAX),
    )


def _parse_variables(value: object) -> Mapping[str, str]:
    return Fields({"values": value}, "variables").string_map("values", VARIABLES_MAX, TEXT_CHARS_MAX)
