"""Requests to start runs, the same from the control socket to the clock.

The socket holds clients to the bounds that the fields name. `__qualname__` names a request's schema in
/v1/openapi.json, for ever.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, ClassVar, Final

from pydantic import ConfigDict, Field, JsonValue

from coterie.formats.request_fields import OPTIONAL, Priority, Short
from coterie_protocols.clock.ops import INPUTS_MAX, Care, Missed, Overlap, Placement
from coterie_protocols.workflow.calls import CALLED_MAX
from coterie_protocols.workflow.document_values import TEXT_CHARS_MAX

GIT_FACTS_MAX: Final = 16
VALUES_MAX: Final = 200
REPOSITORY_NAMES_MAX: Final = 4
PATHS_MAX: Final = 100_000
EVENT_PATTERN: Final = "^[a-z_]+$"

PathText = Annotated[str, Field(min_length=1, max_length=4096)]
StepId = Annotated[str, Field(min_length=1, max_length=512)]
WorkflowText = Annotated[str, Field(max_length=TEXT_CHARS_MAX)]

Payload = Annotated[Mapping[str, JsonValue], OPTIONAL]
Inputs = Annotated[Mapping[Short, str], Field(max_length=INPUTS_MAX), OPTIONAL]
GivenValues = Annotated[Mapping[Short, str], Field(max_length=VALUES_MAX), OPTIONAL]


@dataclass(frozen=True, slots=True)
class SubmitRequest:
    """A run to submit. `source` is what /v1/sources answered for the source tree."""

    __qualname__ = "SubmitBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    file: PathText
    text: WorkflowText
    """Planned by the daemon again, whatever the client made of it."""
    event: Annotated[str, Field(min_length=1, max_length=64)] = "workflow_dispatch"
    payload: Payload = field(default_factory=dict[str, JsonValue])
    inputs: Inputs = field(default_factory=dict[str, str])
    priority: Priority = 3.0
    placement: Placement = "job"
    care: Care = "normal"
    retries: Annotated[int, Field(ge=0, le=100)] = 0
    source: Short | None = None
    git: Annotated[
        Mapping[Short, Annotated[str, Field(max_length=4096)]], Field(max_length=GIT_FACTS_MAX), OPTIONAL
    ] = field(default_factory=dict[str, str])
    """The client's knowledge of the tree: sha, ref, ref_name, repository, actor."""
    secrets: GivenValues = field(default_factory=dict[str, str], repr=False)
    """Secrets for this run, which come before those that are kept here; so do `variables`."""
    variables: GivenValues = field(default_factory=dict[str, str])
    files: Annotated[Mapping[Short, WorkflowText], Field(max_length=CALLED_MAX), OPTIONAL] = field(
        default_factory=dict[str, str]
    )
    """The reusable workflows that are called, by the names under which they are: `./.github/workflows/a.yml`."""
    repositories: Annotated[tuple[PathText, ...], Field(max_length=REPOSITORY_NAMES_MAX)] = ()
    """The names of the tree's repository in `coterie secret list`, the narrowest last."""


@dataclass(frozen=True, slots=True)
class RerunRequest:
    """The part of a run to repeat: all, what did not succeed (`failed`), or one `job`; with all that depends on it.

    `secrets` come before those that the run had.
    """

    __qualname__ = "RepeatBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    failed: bool = False
    job: StepId | None = None
    secrets: GivenValues = field(default_factory=dict[str, str], repr=False)


@dataclass(frozen=True, slots=True)
class RegisterRequest:
    """A workflow to register; the event and the payload in `submit` do not count."""

    __qualname__ = "RegisterBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    submit: SubmitRequest
    name: Annotated[str, Field(max_length=200)] = ""
    """The name of the registration; empty for that of the workflow."""
    missed: Missed = "latest"
    overlap: Overlap = "allow"


@dataclass(frozen=True, slots=True)
class TriggerRequest:
    """An event to let happen; `changed` are the paths that it touches, null where they are not known.

    With `workflow` only the registered workflow of that name hears of it.
    """

    __qualname__ = "TriggerBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    event: Annotated[str, Field(max_length=64, pattern=EVENT_PATTERN)]
    payload: Payload = field(default_factory=dict[str, JsonValue])
    inputs: Inputs = field(default_factory=dict[str, str])
    changed: Annotated[tuple[str, ...], Field(max_length=PATHS_MAX)] | None = None
    workflow: Short = ""
