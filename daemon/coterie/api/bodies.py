"""The JSON that the control socket takes: stable keys, only ever added to."""

from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from coterie.cluster.requests import PathText, StepId
from coterie.formats.request_fields import Short
from coterie_protocols.clock.ops import LABELS_MAX, REASON_CHARS_MAX, Role
from coterie_protocols.scheduling.approval import APPROVERS_MAX

USES_MAX = 1_000_000
VALID_S_MAX = 366 * 86_400.0
BRANCHES_MAX = 64
DOCUMENT_BYTES_MAX = 64 * 1024 * 1024
"""The size of a whole submission: 100,000 steps take about 10 MiB."""

Label = Annotated[str, Field(min_length=1, max_length=128)]
Reason = Annotated[str, Field(max_length=REASON_CHARS_MAX)]


class _Body(BaseModel):
    model_config = ConfigDict(extra="forbid")


class ValueBody(_Body):
    """A secret or variable to keep, for runs of one `repository` or with "" for those of all."""

    value: str
    environment: Short = ""
    repository: Annotated[str, Field(max_length=4096)] = ""


class EnvironmentBody(_Body):
    """The rules of an environment, for runs of one `repository` or with "" for those of all.

    `branches` and `tags` are patterns; `approvers` are members by name or id.
    """

    repository: Annotated[str, Field(max_length=4096)] = ""
    branches: Annotated[tuple[PathText, ...], Field(max_length=BRANCHES_MAX)] = ()
    tags: Annotated[tuple[PathText, ...], Field(max_length=BRANCHES_MAX)] = ()
    approvers: Annotated[tuple[Short, ...], Field(max_length=APPROVERS_MAX)] = ()


class ApprovalBody(_Body):
    """The job that may go on after an approval, all of the run where none is named; with `reject` it fails."""

    job: StepId | None = None
    reject: bool = False
    comment: Reason = ""


class CancelBody(_Body):
    """The reason for the end of a run."""

    reason: Reason = ""


class CompleteBody(_Body):
    """The output of a worker."""

    output: Any = None


class FailBody(_Body):
    """The reason why a worker could not do its task; with `retry` another one may try."""

    reason: Reason = ""
    retry: bool = False


class InviteBody(_Body):
    """The rights that a token gives; `valid_s` is in seconds."""

    roles: Annotated[tuple[Role, ...], Field(min_length=1, max_length=4)] = (
        "submit",
        "work",
    )
    labels: Annotated[tuple[Label, ...], Field(max_length=LABELS_MAX)] = ()
    uses: Annotated[int, Field(ge=1, le=USES_MAX)] = 1
    valid_s: Annotated[float, Field(gt=0.0, le=VALID_S_MAX, allow_inf_nan=False)] = 86_400.0


class UnregisterBody(_Body):
    """The workflow that is to start by itself no longer."""

    name: Annotated[str, Field(max_length=256)]


class WatchBody(_Body):
    """A git directory to watch: an absolute path on the daemon's machine. Without `branches` all of them count."""

    directory: PathText
    name: Annotated[str, Field(max_length=100)] = ""
    branches: Annotated[tuple[PathText, ...], Field(max_length=BRANCHES_MAX)] = ()


class UnwatchBody(_Body):
    """A directory that is to be watched no longer."""

    directory: PathText


class NoBody(_Body):
    """An empty body."""


class RetryBody(_Body):
    """The step that is tried again; all that failed or were cancelled where none is named."""

    step: StepId | None = None


class RerunBody(_Body):
    """The part to repeat: everything, what did not complete (`failed`), or one step and all that depends on it."""

    failed: bool = False
    step: StepId | None = None


class SkipBody(_Body):
    """The step that counts as done without a result, and the reason."""

    step: StepId
    reason: Reason = ""


class SignalBody(_Body):
    """A signal for `wait` steps."""

    name: Annotated[str, Field(min_length=1, max_length=256)]
    data: Any = None


class AnswerBody(_Body):
    """The answer to an `input` step."""

    step: StepId
    value: Any


class ValidateBody(_Body):
    """The workflow to look at; without a document the one that the path names."""

    document: dict[str, Any] | None = None


Picture = Literal["json", "text", "svg"]
