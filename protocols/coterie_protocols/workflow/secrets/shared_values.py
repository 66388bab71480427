"""Shared secrets, variables and environment rules: their records, and which of them a run may use.

The submitting peer and the peer that runs a job evaluate the same records, so neither relies on the other's word.
SPEC.md section 11 defines the format.
"""

import hashlib
import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Final, Literal, cast

from coterie_protocols.clock.ops import MS_MAX
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.authority.environment_rules import (
    EnvironmentRules,
    Rules,
    parse_rules_untrusted,
    serialize_rules,
)
from coterie_protocols.workflow.secrets.sealed_secrets import (
    RANDOM_BYTES,
    SEALED_CHARS_MAX,
    open_sealed_untrusted,
    seal,
)
from coterie_protocols.workflow.secrets.secret_usage import ALL, RUNNER_DEBUG_NAMES, SecretUsage
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE
from coterie_protocols.workflow.secrets.value_scopes import is_pattern_scope, rank_scope, selects_repository

SharedKind = Literal["secret", "variable", "environment"]
_KINDS: Final = frozenset({"secret", "variable", "environment"})
_SALT_BYTES: Final = 16
SECRET_RANDOM_BYTES: Final = _SALT_BYTES + RANDOM_BYTES
_ID_CHARS: Final = 32
_NAME_CHARS_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class SharedRecord:
    """A shared secret, a shared variable, or the shared rules of `environment`, in which case `name` is empty.

    `repository_id` can also be a pattern, or empty for all repositories. `content` is the sealed secret, the variable's
    value, or the rules as JSON. `digest` is a salted hash of a secret, against which re-encrypted copies are verified.
    """

    kind: SharedKind
    repository_id: str
    environment: str
    name: str
    content: str = ""
    digest: str = ""
    repository_name: str = ""
    """The repository's name when the record was written, which is shown if the repository is no longer recorded."""
    updated_ms: int = 0
    includes_public: bool = False
    """Whether a pattern's secret also applies to repositories that are not known to be private."""

    @property
    def pattern(self) -> str:
        """The pattern of its repositories, or "" if it has none."""
        return self.repository_id if is_pattern_scope(self.repository_id) else ""

    def selects(self, repository: Repository | None) -> bool:
        """Return whether it applies to a recorded repository through its pattern."""
        private_only = self.kind == "secret" and not self.includes_public
        return selects_repository(self.pattern, repository, private_only=private_only)

    @property
    def job_environment(self) -> str:
        """The environment whose jobs see the value, or "" for all jobs of the runs that receive it."""
        return "" if self.environment == DEPENDABOT_SCOPE else self.environment

    @property
    def id(self) -> str:
        """The key under which the record is stored. A newer record with the same ID replaces it."""
        scope = json.dumps([self.kind, self.repository_id, self.environment, self.name])
        return hashlib.sha256(scope.encode()).hexdigest()[:_ID_CHARS]


def encode_record(record: SharedRecord) -> str:
    return json.dumps(asdict(record), sort_keys=True, separators=(",", ":"))


def decode_record_untrusted(text: str) -> SharedRecord:
    """Decode a record. Raise BadMessage if it is invalid."""
    fields = Fields(_load_json(text), "shared value")
    record = SharedRecord(
        kind=cast(SharedKind, fields.choice("kind", _KINDS)),
        repository_id=fields.text("repository_id"),
        environment=fields.text("environment"),
        name=fields.text("name"),
        content=fields.text("content", SEALED_CHARS_MAX),
        digest=fields.text("digest"),
        repository_name=fields.text("repository_name", _NAME_CHARS_MAX),
        updated_ms=fields.integer("updated_ms", 0, MS_MAX),
        includes_public=fields.has("includes_public") and fields.flag("includes_public"),
    )
    if record.kind == "environment":
        read_rules(record)
    return record


def encode_rules(rules: EnvironmentRules) -> str:
    """Return the `content` of a record that holds an environment's rules."""
    return json.dumps(serialize_rules({"": rules})[""])


def read_rules(record: SharedRecord) -> EnvironmentRules:
    """Return the rules in a record of the kind `environment`. Raise BadMessage if they are invalid."""
    return parse_rules_untrusted(_load_json(record.content))


def _load_json(text: str) -> object:
    try:
        value: object = json.loads(text)
    except (ValueError, RecursionError):
        raise BadMessage("shared value: invalid JSON") from None
    return value


def seal_secret(value: str, readers: Collection[PeerId], random: bytes) -> tuple[str, str]:
    """Return the `content` and `digest` of a secret. `random` must be SECRET_RANDOM_BYTES fresh random bytes."""
    plaintext = {"salt": random[:_SALT_BYTES].hex(), "value": value}
    digest = _compute_digest(plaintext)
    # The digest takes the place of the submitter, so no member can pass the ciphertext off as the secrets of its run.
    return seal({"": plaintext}, PeerId(digest), readers, random[_SALT_BYTES:]), digest


def reseal_secret(sealed: str, digest: str, key: SigningKey, readers: Collection[PeerId], random: bytes) -> str:
    """Encrypt a secret for `readers` with a new key. May raise NotARecipient or BadMessage."""
    return seal({"": _open_verified(sealed, digest, key)}, PeerId(digest), readers, random)


def open_secret_untrusted(sealed: str, digest: str, key: SigningKey) -> str:
    """Decrypt a secret. Raise NotARecipient if it is sealed for others, and BadMessage if it is not authentic."""
    return _open_verified(sealed, digest, key).get("value", "")


def _open_verified(sealed: str, digest: str, key: SigningKey) -> Mapping[str, str]:
    plaintext = open_sealed_untrusted(sealed, PeerId(digest), key).get("", {})
    if _compute_digest(plaintext) != digest:
        raise BadMessage("shared secret: the value does not match its digest")
    return plaintext


def _compute_digest(plaintext: Mapping[str, str]) -> str:
    return hashlib.sha256(json.dumps(dict(plaintext), sort_keys=True).encode()).hexdigest()


@dataclass(frozen=True, slots=True)
class SharedSelection:
    """The shared records that apply to a run.

    `repository_rules` names the environments whose rules were not set for all repositories. `closed` has the
    reason for each environment that the repository cannot use until it has rules of its own.
    """

    secrets: tuple[SharedRecord, ...]
    variables: tuple[SharedRecord, ...]
    rules: Rules
    repository_rules: frozenset[str]
    closed: Mapping[str, str] = field(default_factory=dict[str, str])


def select_records(applicable: Iterable[SharedRecord], used: SecretUsage) -> SharedSelection:
    """Return those of its repository's records that a run references. The most specific scope wins."""
    effective = {
        (record.kind, record.environment, record.name): record
        for record in sorted(applicable, key=lambda record: rank_scope(record.repository_id))
        if _is_referenced(record, used)
    }.values()
    secrets = tuple(record for record in effective if record.kind == "secret")
    variables = tuple(record for record in effective if record.kind == "variable")
    environments = [record for record in effective if record.kind == "environment"]
    rules = {record.environment: read_rules(record) for record in environments}
    bound = frozenset(record.environment for record in environments if record.repository_id)
    return SharedSelection(secrets, variables, rules, bound)


def _is_referenced(record: SharedRecord, used: SecretUsage) -> bool:
    if record.environment != DEPENDABOT_SCOPE and used.environments.isdisjoint((record.environment, ALL)):
        return False
    names = used.secrets if record.kind == "secret" else used.variables
    return record.kind == "environment" or record.name in RUNNER_DEBUG_NAMES or not names.isdisjoint((record.name, ALL))
