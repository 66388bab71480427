"""The `policy` setting: its keys, and their normalization and validation."""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Annotated, Final, Literal, Self, cast

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    SerializerFunctionWrapHandler,
    ValidationInfo,
    field_validator,
    model_serializer,
    model_validator,
)
from pydantic_settings import NoDecode

from coterie.settings.settings_fields import Integer, Size, build_map_parser
from coterie_protocols.encoding import encode
from coterie_protocols.names import IMAGE_PREFIX
from coterie_protocols.policy import PATTERNS_MAX, POLICY_BYTES_MAX, Policy, policy_to_value
from coterie_protocols.priority_queue import QUEUE_MAX
from coterie_protocols.scheduling.settings import QUEUED_MAX
from coterie_protocols.sync.messages import ANNOUNCED_CLAIMS_MAX
from coterie_protocols.workflow.syntax.tags import TAGS, suggest_tag

NAME_CHARS_MAX: Final = 256
ALLOWED_MAX: Final = 1000
LOCAL_KEYS: Final = {"limits", "allow"}
"""Keys that are not announced to other members."""
PEER_ID_CHARS: Final = 52
REPOSITORY_PARTS: Final = 2
_HOST: Final = re.compile(r"[^/\s]*[.:*][^/\s]*|localhost")
_ACTION: Final = re.compile(r"(?P<name>[^/@\s]+/[^/@\s]+)(?P<ref>@[^@\s]+)?")


def _validate_name(text: str) -> str:
    if not text or len(text) > NAME_CHARS_MAX or not text.isprintable():
        raise ValueError(f"invalid name {text[:80]!r}: must be 1 to {NAME_CHARS_MAX} printable characters")
    return text


def coerce_to_list(value: object) -> object:
    if not isinstance(value, str | list | tuple | None):
        raise ValueError("must be a list of names")
    return [value] if isinstance(value, str) else cast("object", value)


def _parse_network(value: object) -> object:
    """Map booleans to `none` and `any`, because YAML parses `no` as false."""
    return {False: "none", True: "any"}.get(value, value) if isinstance(value, bool) else value


def _require_nonempty(names: tuple[str, ...] | None) -> tuple[str, ...] | None:
    if names == ():
        raise ValueError("an empty list would allow nothing to run here; omit it to allow everything")
    return names


Name = Annotated[str, AfterValidator(_validate_name)]
Names = Annotated[tuple[Name, ...] | None, BeforeValidator(coerce_to_list), AfterValidator(_require_nonempty)]


class LimitsConfig(BaseModel):
    """Per-member limits on this machine. None selects the default (see `coterie config policy`)."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    disk: Size | None = Field(default=None, ge=0, le=1024**5)
    queued: Integer = Field(default=QUEUED_MAX, ge=0, le=QUEUE_MAX)
    running: Integer | None = Field(default=None, ge=0, le=ANNOUNCED_CLAIMS_MAX)


class PolicyConfig(BaseModel):
    """The keys of the `policy` setting. `submitters` may contain member names, which the daemon resolves.

    A name stays bound to the member that had it when it was first resolved.

    `allow` lists the repositories whose workflows are registered automatically. It applies only to this daemon.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    submitters: Names = Field(default=None, max_length=PATTERNS_MAX)
    repositories: Names = Field(default=None, max_length=PATTERNS_MAX)
    refs: Names = Field(default=None, max_length=PATTERNS_MAX)
    actions: Names = Field(default=None, max_length=PATTERNS_MAX)
    pinned: bool = False
    labels: Names = Field(default=None, max_length=PATTERNS_MAX)
    events: Names = Field(default=None, max_length=PATTERNS_MAX)
    tags: Names = Field(default=None, max_length=PATTERNS_MAX)
    network: Annotated[Literal["any", "none"], BeforeValidator(_parse_network)] = "any"
    shells: bool = True
    untrusted: bool = True
    allow: Annotated[tuple[Name, ...], BeforeValidator(coerce_to_list)] = Field(default=(), max_length=ALLOWED_MAX)
    limits: LimitsConfig = LimitsConfig()

    @field_validator("repositories", "refs", "actions", "labels", "events", "tags", "allow")
    @classmethod
    def _normalize(cls, names: tuple[str, ...] | None, info: ValidationInfo) -> tuple[str, ...] | None:
        """Normalize the names to the form used in task metadata."""
        assert info.field_name is not None
        return names and tuple(map(_NORMALIZERS[info.field_name], names))

    @model_validator(mode="after")
    def _validate_size(self) -> Self:
        policy = self.to_policy()
        ids = policy.submitters and tuple("x" * PEER_ID_CHARS for _ in policy.submitters)
        size = len(encode(policy_to_value(replace(policy, submitters=ids))))
        if size > POLICY_BYTES_MAX:
            raise ValueError(
                f"is {size} bytes, but an announcement holds at most {POLICY_BYTES_MAX}; shorten it with `*` patterns"
            )
        return self

    @model_serializer(mode="wrap")
    def _serialize_non_defaults(self, write: SerializerFunctionWrapHandler) -> dict[str, object]:
        """Serialize only the keys that differ from their defaults."""
        serialized = cast("dict[str, object]", write(self))
        model_fields = type(self).model_fields
        return {key: value for key, value in serialized.items() if getattr(self, key) != model_fields[key].default}

    def to_policy(self) -> Policy:
        """Convert to the core's `Policy`."""
        return Policy(**self.model_dump(exclude=LOCAL_KEYS))


def normalize_repository(text: str) -> str:
    """Lowercase a repository name, as most hosts do. A repository without a remote is named after its directory."""
    host, slash, _ = text.partition("/")
    if "://" in text or "@" in text or (slash and not _HOST.fullmatch(host)):
        raise ValueError(f"invalid repository `{text}`: expected a host and path, like github.com/acme/app")
    return text.lower().removesuffix(".git")


def _validate_ref(text: str) -> str:
    if not text.startswith(("refs/", "*")):
        raise ValueError(f"ambiguous ref `{text}`: use refs/heads/{text} or refs/tags/{text}")
    return text


def _normalize_action(text: str) -> str:
    """Lowercase an action's name, and match any ref if none is specified."""
    if text == "*" or text.startswith(IMAGE_PREFIX):
        return text
    match = _ACTION.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid action `{text}`: expected owner/name@ref, owner/name or owner/*")
    return match["name"].lower() + (match["ref"] or "@*")


def _normalize_tag(text: str) -> str:
    if "*" not in text and text.lower() not in TAGS:
        suggestion = suggest_tag(text)
        raise ValueError(
            f"unknown tag `{text}`; {f'did you mean `{suggestion}`?' if suggestion else 'use ' + ', '.join(TAGS)}"
        )
    return text.lower()


def _normalize_allow_entry(text: str) -> str:
    """Lowercase the repository and default its host to github.com. The ref is left unchanged."""
    name, at, ref = text.partition("@")
    parts = name.lower().removesuffix(".git").split("/")
    if len(parts) == REPOSITORY_PARTS:
        parts = ["github.com", *parts]
    if len(parts) != REPOSITORY_PARTS + 1 or not all(parts) or bool(at) != bool(ref):
        raise ValueError(
            f"invalid repository `{text}`: expected a value like acme/app, acme/*@main or git.example.org/a/b@*"
        )
    return "/".join(parts) + at + ref


_NORMALIZERS: Final[Mapping[str, Callable[[str], str]]] = {
    "repositories": normalize_repository,
    "refs": _validate_ref,
    "actions": _normalize_action,
    "labels": str.lower,
    "events": str,
    "tags": _normalize_tag,
    "allow": _normalize_allow_entry,
}


PolicySetting = Annotated[
    PolicyConfig, NoDecode, BeforeValidator(build_map_parser("{refs: [refs/heads/main], pinned: true}"))
]
