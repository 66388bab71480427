"""JSON request bodies of the API. Keys are stable: they may be added, but never renamed or removed."""

from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from coterie.cluster.requests import PathText, StepId
from coterie.formats.request_fields import ShortString
from coterie_protocols.clock.ops import LABELS_MAX, REASON_CHARS_MAX, Role
from coterie_protocols.privileges import PRIVILEGES, Privilege
from coterie_protocols.scheduling.authority.approval import APPROVERS_MAX

USES_MAX = 1_000_000
VALID_S_MAX = 366 * 86_400.0
BRANCHES_MAX = 64
DOCUMENT_BYTES_MAX = 64 * 1024 * 1024
"""The maximum size of an execution submission. 100,000 steps take about 10 MiB."""

Label = Annotated[str, Field(min_length=1, max_length=128)]
Reason = Annotated[str, Field(max_length=REASON_CHARS_MAX)]


class _Body(BaseModel):
    model_config = ConfigDict(extra="forbid")


class ValueBody(_Body):
    """A secret or variable to store. It applies to runs of `repository`, or to all runs if that is empty.

    By default, it is `shared` only if the repository was added. If `repository` is a pattern, such as
    `github.com/acme/*`, a secret applies only to private repositories unless it is `public`.
    """

    shared: bool | None = None
    public: bool = False
    value: str
    environment: ShortString = ""
    repository: Annotated[str, Field(max_length=4096)] = ""


class EnvironmentBody(_Body):
    """The protection rules of an environment. They apply to runs of `repository`, or to all runs if that is empty.

    `branches` and `tags` are patterns. `approvers` are member names or IDs, `@login` or `@org/team`. By default, the
    rules are `shared` only if the repository was added.
    """

    shared: bool | None = None
    repository: Annotated[str, Field(max_length=4096)] = ""
    branches: Annotated[tuple[PathText, ...], Field(max_length=BRANCHES_MAX)] = ()
    tags: Annotated[tuple[PathText, ...], Field(max_length=BRANCHES_MAX)] = ()
    approvers: Annotated[tuple[ShortString, ...], Field(max_length=APPROVERS_MAX)] = ()
    protected: bool | None = None
    prevent_self_review: bool = False


class ApprovalBody(_Body):
    """A decision on `job`, or on all of the run's waiting jobs if it is omitted. With `reject`, the jobs fail."""

    job: StepId | None = None
    reject: bool = False
    comment: Reason = ""


class CancelBody(_Body):
    """The reason for a cancellation."""

    reason: Reason = ""


class CompleteBody(_Body):
    """The output of a completed task."""

    output: Any = None


class FailBody(_Body):
    """The reason why a worker failed a task. With `retry`, another worker may attempt the task."""

    reason: Reason = ""
    retry: bool = False


class InviteBody(_Body):
    """The roles and labels that an invitation grants, its maximum number of `uses`, and its lifetime in seconds."""

    roles: Annotated[tuple[Role, ...], Field(min_length=1, max_length=4)] = (
        "submit",
        "work",
    )
    labels: Annotated[tuple[Label, ...], Field(max_length=LABELS_MAX)] = ()
    uses: Annotated[int, Field(ge=1, le=USES_MAX)] = 1
    valid_s: Annotated[float, Field(gt=0.0, le=VALID_S_MAX, allow_inf_nan=False)] = 86_400.0
    server: bool = False
    """Whether the machine becomes a server."""
    temporary: bool = False
    """Whether the machines are expected to vanish. `roles` must then be only `work`."""
    privileges: Annotated[tuple[Privilege, ...], Field(max_length=len(PRIVILEGES))] = ()
    """What temporary machines get beyond the files of the runs that they may take."""
    contact: Annotated[str, Field(max_length=512)] = ""
    """An address of a member, with its peer ID, that the token must have because the machine can reach it."""


class UnregisterBody(_Body):
    """The name of the workflow to unregister."""

    name: Annotated[str, Field(max_length=256)]


class WatchBody(_Body):
    """A git repository to watch, as an absolute path on the daemon's machine. Empty `branches` means all branches."""

    directory: PathText
    name: Annotated[str, Field(max_length=100)] = ""
    branches: Annotated[tuple[PathText, ...], Field(max_length=BRANCHES_MAX)] = ()


class _AdditionBody(_Body):
    location: PathText
    name: Annotated[str, Field(max_length=100)] = ""
    token: Annotated[str, Field(max_length=4096, repr=False)] = ""
    pull_request_target: bool | None = None
    comment_commands: bool | None = None
    default_permissions: Literal["read", "write"] | None = None
    reuse_results: bool | None = None
    share_workflows: bool | None = None
    workflows: Annotated[tuple[PathText, ...], Field(max_length=500)] = ()
    shared: bool = False


class AddRepositoryBody(_AdditionBody):
    """A repository to add: a URL, or an absolute path on the daemon's machine, which `name` can name.

    The daemon stores `token` and uses it instead of the one in its environment. A null option stays unchanged.
    If there are `workflows`, only those files run, or all if one of them is `*`. With `shared`, an admin gives the
    repository and its credentials to all servers. With `confirm_owner`, an admin releases its secrets to a new owner.
    """

    confirm_owner: bool = False


class AddPatternBody(_AdditionBody):
    """A pattern to add, such as `acme/*`, with the token and the options for its repositories.

    With `auto`, new private repositories that are not forks need no admin. The repositories of a pattern that is first
    added with `migration` start without running workflows.
    """

    name: Literal[""] = ""
    auto: bool | None = None
    migration: bool = False


class SharedSettingBody(_Body):
    """A setting to share, with its value as words of a command line. Without `values`, it is no longer shared."""

    name: Annotated[str, Field(max_length=200)]
    values: Annotated[tuple[Annotated[str, Field(max_length=65_536)], ...], Field(max_length=100, repr=False)] = ()


class AppKeyBody(_Body):
    """The name or ID of the member that gets this machine's GitHub App key, or with `withdraw` stops using it."""

    member: Label
    withdraw: bool = False


class RemoveRepositoryBody(_Body):
    """The ID, name, URL or path of a repository to remove. With `local`, only this machine's access is removed."""

    repository: PathText
    local: bool = False


class UnwatchBody(_Body):
    """A git repository to stop watching."""

    directory: PathText


class NoBody(_Body):
    """An empty body."""


class RetryBody(_Body):
    """The step to retry. If it is omitted, all failed and cancelled steps are retried."""

    step: StepId | None = None


class RerunBody(_Body):
    """The steps to rerun: all (the default), those that did not complete (`failed`), or `step` and its dependents."""

    failed: bool = False
    step: StepId | None = None


class SkipBody(_Body):
    """The step to mark as finished without a result, and the reason."""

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
    """The workflow to validate. If `document` is omitted, the workflow named in the URL path is validated."""

    document: dict[str, Any] | None = None


TimelineFormat = Literal["json", "text", "svg"]
