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

from coterie.settings.settings_fields import Size, Whole, map_like
from coterie_protocols.encoding import encode
from coterie_protocols.policy import NAMES_MAX, POLICY_BYTES_MAX, Policy, policy_to_value
from coterie_protocols.priority_queue import QUEUE_MAX
from coterie_protocols.scheduling.settings import QUEUED_MAX
from coterie_protocols.sync.messages import CLAIMS_SHOWN_MAX
from coterie_protocols.workflow.action_reference import IMAGE_PREFIX
from coterie_protocols.workflow.tags import TAGS, nearest_tag

NAME_CHARS_MAX: Final = 256
ALLOWED_MAX: Final = 1000
OWN_KEYS: Final = {"limits", "allow"}
"""Keys that are not announced to other members."""
PEER_ID_CHARS: Final = 52
OWNER_AND_NAME: Final = 2
_HOST: Final = re.compile(r"[^/\s]*[.:*][^/\s]*|localhost")
_ACTION: Final = re.compile(r"(?P<name>[^/@\s]+/[^/@\s]+)(?P<ref>@[^@\s]+)?")


def _name(text: str) -> str:
    if not text or len(text) > NAME_CHARS_MAX or not text.isprintable():
        raise ValueError(f"invalid name {text[:80]!r}: must be 1 to {NAME_CHARS_MAX} printable characters")
    return text


def _as_list(value: object) -> object:
    if not isinstance(value, str | list | tuple | None):
        raise ValueError("must be a list of names")
    return [value] if isinstance(value, str) else cast("object", value)


def _word(value: object) -> object:
    """Map booleans to `none` and `any`, because YAML parses `no` as false."""
    return {False: "none", True: "any"}.get(value, value) if isinstance(value, bool) else value


def _some(names: tuple[str, ...] | None) -> tuple[str, ...] | None:
    if names == ():
        raise ValueError("an empty list would allow nothing to run here; omit it to allow everything")
    return names


Name = Annotated[str, AfterValidator(_name)]
Names = Annotated[tuple[Name, ...] | None, BeforeValidator(_as_list), AfterValidator(_some)]


class LimitKeys(BaseModel):
    """Per-member limits on this machine. None selects the default (see config/coterie.yaml)."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    disk: Size | None = Field(default=None, ge=0, le=1024**5)
    queued: Whole = Field(default=QUEUED_MAX, ge=0, le=QUEUE_MAX)
    running: Whole | None = Field(default=None, ge=0, le=CLAIMS_SHOWN_MAX)


class PolicyKeys(BaseModel):
    """The keys of the `policy` setting. `submitters` may contain member names, which the daemon resolves.

    `allow` lists the repositories whose workflows are registered automatically. It applies only to this daemon.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    submitters: Names = Field(default=None, max_length=NAMES_MAX)
    repositories: Names = Field(default=None, max_length=NAMES_MAX)
    refs: Names = Field(default=None, max_length=NAMES_MAX)
    actions: Names = Field(default=None, max_length=NAMES_MAX)
    pinned: bool = False
    labels: Names = Field(default=None, max_length=NAMES_MAX)
    events: Names = Field(default=None, max_length=NAMES_MAX)
    tags: Names = Field(default=None, max_length=NAMES_MAX)
    network: Annotated[Literal["any", "none"], BeforeValidator(_word)] = "any"
    allow: Annotated[tuple[Name, ...], BeforeValidator(_as_list)] = Field(default=(), max_length=ALLOWED_MAX)
    limits: LimitKeys = LimitKeys()

    @field_validator("repositories", "refs", "actions", "labels", "events", "tags", "allow")
    @classmethod
    def _spelt(cls, names: tuple[str, ...] | None, info: ValidationInfo) -> tuple[str, ...] | None:
        """Normalize the names to the form used in task metadata."""
        assert info.field_name is not None
        return names and tuple(map(_SPELLINGS[info.field_name], names))

    @model_validator(mode="after")
    def _fits_into_announcements(self) -> Self:
        policy = self.policy()
        ids = policy.submitters and tuple("x" * PEER_ID_CHARS for _ in policy.submitters)
        size = len(encode(policy_to_value(replace(policy, submitters=ids))))
        if size > POLICY_BYTES_MAX:
            raise ValueError(
                f"is {size} bytes, but an announcement holds at most {POLICY_BYTES_MAX}; shorten it with `*` patterns"
            )
        return self

    @model_serializer(mode="wrap")
    def _shown(self, write: SerializerFunctionWrapHandler) -> dict[str, object]:
        """Serialize only the keys that differ from their defaults."""
        serialized = cast("dict[str, object]", write(self))
        model_fields = type(self).model_fields
        return {key: value for key, value in serialized.items() if getattr(self, key) != model_fields[key].default}

    def policy(self) -> Policy:
        """Convert to the core's `Policy`."""
        return Policy(**self.model_dump(exclude=OWN_KEYS))


def _repository(text: str) -> str:
    """Lowercase a repository name, as most hosts do. A repository without a remote is named after its directory."""
    host, slash, _ = text.partition("/")
    if "://" in text or "@" in text or (slash and not _HOST.fullmatch(host)):
        raise ValueError(f"invalid repository `{text}`: expected a host and path, like github.com/acme/app")
    return text.lower().removesuffix(".git")


def _ref(text: str) -> str:
    if not text.startswith(("refs/", "*")):
        raise ValueError(f"ambiguous ref `{text}`: use refs/heads/{text} or refs/tags/{text}")
    return text


def _action(text: str) -> str:
    """Lowercase an action's name, and match any ref if none is specified."""
    if text == "*" or text.startswith(IMAGE_PREFIX):
        return text
    match = _ACTION.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid action `{text}`: expected owner/name@ref, owner/name or owner/*")
    return match["name"].lower() + (match["ref"] or "@*")


def _tag(text: str) -> str:
    if "*" not in text and text.lower() not in TAGS:
        suggestion = nearest_tag(text)
        raise ValueError(
            f"unknown tag `{text}`; {f'did you mean `{suggestion}`?' if suggestion else 'use ' + ', '.join(TAGS)}"
        )
    return text.lower()


def _found(text: str) -> str:
    """Lowercase the repository and default its host to github.com. The ref is left unchanged."""
    name, at, ref = text.partition("@")
    parts = name.lower().removesuffix(".git").split("/")
    if len(parts) == OWNER_AND_NAME:
        parts = ["github.com", *parts]
    if len(parts) != OWNER_AND_NAME + 1 or not all(parts) or bool(at) != bool(ref):
        raise ValueError(
            f"invalid repository `{text}`: expected a value like acme/app, acme/*@main or git.example.org/a/b@*"
        )
    return "/".join(parts) + at + ref


_SPELLINGS: Final[Mapping[str, Callable[[str], str]]] = {
    "repositories": _repository,
    "refs": _ref,
    "actions": _action,
    "labels": str.lower,
    "events": str,
    "tags": _tag,
    "allow": _found,
}


PolicySetting = Annotated[PolicyKeys, NoDecode, BeforeValidator(map_like("{refs: [refs/heads/main], pinned: true}"))]
