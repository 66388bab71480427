"""Requests that start runs, shared by the API and the services behind it.

The API enforces the limits in the field annotations. `__qualname__` sets the name of a request's schema in
/v1/openapi.json, and must never change.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, ClassVar, Final

from pydantic import AfterValidator, ConfigDict, Field, GetPydanticSchema, JsonValue

from coterie.formats.request_fields import OPTIONAL, Priority, ShortString
from coterie_protocols.clock.ops import INPUTS_MAX, ExecutionGuarantee, MissedRunPolicy, OverlapPolicy, Placement
from coterie_protocols.clock.submission import INPUT_ARTIFACTS_MAX, RERUN_JOBS_MAX
from coterie_protocols.names import PAUSE_S_MAX
from coterie_protocols.workflow.blobs.document_values import TEXT_CHARS_MAX
from coterie_protocols.workflow.planning.calls import CALLED_WORKFLOWS_MAX
from coterie_protocols.workflow.run_metadata import RunMetadata

GIT_FACTS_MAX: Final = 16
VALUES_MAX: Final = 200
REPOSITORY_NAMES_MAX: Final = 4
PATHS_MAX: Final = 100_000
EVENT_PATTERN: Final = "^[a-z_]+$"

PathText = Annotated[str, Field(min_length=1, max_length=4096)]
StepId = Annotated[str, Field(min_length=1, max_length=512)]
PauseSeconds = Annotated[int, Field(ge=0, le=PAUSE_S_MAX)]
WorkflowText = Annotated[str, Field(max_length=TEXT_CHARS_MAX)]

Payload = Annotated[Mapping[str, JsonValue], OPTIONAL]
Inputs = Annotated[Mapping[ShortString, str], Field(max_length=INPUTS_MAX), OPTIONAL]
ValueOverrides = Annotated[Mapping[ShortString, str], Field(max_length=VALUES_MAX), OPTIONAL]
_GitMap = Annotated[Mapping[ShortString, Annotated[str, Field(max_length=4096)]], Field(max_length=GIT_FACTS_MAX)]
GitMetadata = Annotated[
    RunMetadata,
    GetPydanticSchema(lambda _, build: build(Annotated[_GitMap, AfterValidator(RunMetadata.from_map)])),
    OPTIONAL,
]


@dataclass(frozen=True, slots=True)
class SubmitRequest:
    """A run to submit. `source` is the ID that /v1/sources returned for the source tree.

    `care` is the execution guarantee.
    """

    __qualname__ = "SubmitBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    file: PathText
    text: WorkflowText
    """The workflow file's contents. The daemon always plans the workflow itself, even if the client already did."""
    event: Annotated[str, Field(min_length=1, max_length=64)] = "workflow_dispatch"
    payload: Payload = field(default_factory=dict[str, JsonValue])
    inputs: Inputs = field(default_factory=dict[str, str])
    priority: Priority = 3.0
    placement: Placement = "job"
    care: ExecutionGuarantee = "normal"
    retries: Annotated[int, Field(ge=0, le=100)] = 0
    source: ShortString | None = None
    git: GitMetadata = field(default_factory=RunMetadata)
    """Git metadata supplied by the client: sha, ref, ref_name, repository, actor."""
    secrets: ValueOverrides = field(default_factory=dict[str, str], repr=False)
    """Secrets for this run only. Like `variables`, they override the stored values."""
    variables: ValueOverrides = field(default_factory=dict[str, str])
    files: Annotated[Mapping[ShortString, WorkflowText], Field(max_length=CALLED_WORKFLOWS_MAX), OPTIONAL] = field(
        default_factory=dict[str, str]
    )
    """The reusable workflows that are called, keyed by reference, such as `./.github/workflows/a.yml`."""
    repositories: Annotated[tuple[PathText, ...], Field(max_length=REPOSITORY_NAMES_MAX)] = ()
    """The names of the source repository as in `coterie secret list`, with the most specific name last."""
    jobs: Annotated[tuple[ShortString, ...], Field(max_length=VALUES_MAX)] = ()
    """The jobs to run, along with their dependencies. Empty means all."""
    matrix: Annotated[Mapping[ShortString, tuple[ShortString, ...]], Field(max_length=VALUES_MAX), OPTIONAL] = field(
        default_factory=dict[str, tuple[str, ...]]
    )
    """The values to run for each matrix key."""
    env: ValueOverrides = field(default_factory=dict[str, str])
    """Environment variables for every step. Unlike secrets, they are visible to all members."""
    skip_other_platforms: bool | None = None
    """Whether to skip the Windows and macOS jobs that no member can run. The default is the daemon's setting."""
    pause_s: PauseSeconds = 0
    """If not 0, this is a debug run: a failed job pauses for this many seconds, so that a shell can be opened in it."""
    artifacts: Annotated[Mapping[ShortString, ShortString], Field(max_length=INPUT_ARTIFACTS_MAX), OPTIONAL] = field(
        default_factory=dict[str, str]
    )
    """The artifacts that the run starts with: the CID of a zip file on this machine for each name."""
    stored_source: Annotated[ShortString | None, OPTIONAL] = None
    """Instead of `source`: the CID of a source tree that /v1/sources/find has found on this machine."""


@dataclass(frozen=True, slots=True)
class RerunRequest:
    """The jobs to rerun: all (the default), the unsuccessful ones (`failed`), or `job` and `jobs`, plus dependents.

    `secrets` override the secrets of the original run. Code from a fork or Dependabot gets them only if an admin sets
    `allow_untrusted`. A `pause_s` other than 0 requests a debug run.
    """

    __qualname__ = "RepeatBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    failed: bool = False
    job: StepId | None = None
    secrets: ValueOverrides = field(default_factory=dict[str, str], repr=False)
    pause_s: PauseSeconds = 0
    allow_untrusted: bool = False
    jobs: Annotated[tuple[StepId, ...], Field(max_length=RERUN_JOBS_MAX)] = ()


@dataclass(frozen=True, slots=True)
class RegisterRequest:
    """A workflow to register. The event and the payload in `submit` are ignored."""

    __qualname__ = "RegisterBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    submit: SubmitRequest
    name: Annotated[str, Field(max_length=200)] = ""
    """The name of the registration. Defaults to the name of the workflow."""
    missed: MissedRunPolicy = "latest"
    overlap: OverlapPolicy = "allow"


@dataclass(frozen=True, slots=True)
class TriggerRequest:
    """An event to trigger. `changed` lists the changed paths, or is null if they are unknown.

    If `workflow` is set, only the registered workflow with that name receives the event.
    """

    __qualname__ = "TriggerBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    event: Annotated[str, Field(max_length=64, pattern=EVENT_PATTERN)]
    payload: Payload = field(default_factory=dict[str, JsonValue])
    inputs: Inputs = field(default_factory=dict[str, str])
    changed: Annotated[tuple[str, ...], Field(max_length=PATHS_MAX)] | None = None
    workflow: ShortString = ""
