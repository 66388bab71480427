"""Views on the control socket, as plain data: field by field the JSON of the API, and of every `--json`.

Keys are stable, and only ever added to.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from coterie_protocols.clock.ops import Status
from coterie_protocols.scheduling.run import RunStatus
from coterie_protocols.scheduling.step_records import Annotation

JobStatus = Literal["waiting", "queued", "running"] | Status


@dataclass(frozen=True, slots=True)
class ObstacleView:
    """Machines that the same keeps from running a job; `why` is empty for those that could.

    `peers` has the first of them, and `count` says how many they are.
    """

    why: str
    peers: tuple[str, ...]
    count: int


@dataclass(frozen=True, slots=True)
class JobView:
    """A job of a run. Times are RFC 3339 UTC with milliseconds; `peer` is who holds or held it.

    `kept_from` is the earlier run whose result a rerun took over. `refused_by` says of a job that no member may run
    what keeps those that work from it. Where the job waits for nothing but an approval, `approvers` are the peers that
    may give it; `approval` tells who has given it, and what was said.
    """

    id: str
    job: str
    status: JobStatus
    peer: str | None
    attempt: int
    started_at: str | None
    ended_at: str | None
    needs: tuple[str, ...]
    labels: tuple[str, ...]
    step: str | None
    reason: str
    log: str | None
    outputs: Mapping[str, str]
    kept_from: str | None = None
    refused_by: tuple[ObstacleView, ...] = ()
    approvers: tuple[str, ...] = ()
    approval: str = ""
    priority_now: float | None = None
    """The priority of a job that waits to be claimed: it rises with the time."""


@dataclass(frozen=True, slots=True)
class RunView:
    """A run, on whatever peer one asks. `occasion` is what a workflow was started for that starts by itself.

    `rerun_of` is the run that it repeats, `run_attempt` what `github.run_attempt` begins with. `limits` says by machine
    which limits its submitter has reached there, so that it takes none of the run's jobs.
    """

    run: str
    status: RunStatus
    workflow: str
    event: str
    submitter: str
    priority: float
    placement: str
    submitted_at: str
    ended_at: str | None
    jobs: tuple[JobView, ...]
    occasion: str | None = None
    rerun_of: str | None = None
    run_attempt: int = 1
    limits: Mapping[str, str] = field(default_factory=dict[str, str])
    schema: Literal["coterie.run/1"] = "coterie.run/1"


@dataclass(frozen=True, slots=True)
class RunsView:
    """Runs, the newest first."""

    runs: tuple[RunView, ...]
    schema: Literal["coterie.runs/1"] = "coterie.runs/1"


@dataclass(frozen=True, slots=True)
class StepView:
    """A step that has ended; `conclusion` is its outcome after `continue-on-error`. `summary` is markdown, None
    where there is one that was not asked for."""

    __module__ = "coterie.views"  # names its schema in /v1/openapi.json, for ever

    number: int
    name: str
    outcome: Status
    conclusion: Status
    started_at: str
    ended_at: str
    reason: str
    annotations: tuple[Annotation, ...]
    summary: str | None


@dataclass(frozen=True, slots=True)
class JobStepsView:
    """The steps of a job that has ended; `missing` says why they cannot be had now."""

    id: str
    steps: tuple[StepView, ...]
    missing: str


@dataclass(frozen=True, slots=True)
class RunStepsView:
    """The outcomes of a run's steps, for the jobs that have ended."""

    jobs: tuple[JobStepsView, ...]
    schema: Literal["coterie.run-steps/1"] = "coterie.run-steps/1"


@dataclass(frozen=True, slots=True)
class ArtifactView:
    """Files that a run keeps, as a zip file; `id` is the `artifact-id` of its actions, `blob` the file's CID."""

    name: str
    id: int
    size_bytes: int
    blob: str


@dataclass(frozen=True, slots=True)
class ArtifactsView:
    """The artifacts of a run's jobs."""

    artifacts: tuple[ArtifactView, ...]
    schema: Literal["coterie.artifacts/1"] = "coterie.artifacts/1"


@dataclass(frozen=True, slots=True)
class MemberView:
    """A member of the coterie, as this peer sees it. `seen_s` is the age of its last sign of life, also over restarts.

    `reached_at` is the address where it answered us last; none if it was always the other that connected.
    `ahead_s` is how far its wall clock was ahead of ours when it last told of an event of its own, since we started.
    `draining`: it finishes what it runs, and takes nothing new.
    """

    peer: str
    name: str
    roles: tuple[str, ...]
    labels: tuple[str, ...]
    slots: int
    free: int
    state: Literal["self", "alive", "suspect", "gone", "unknown"]
    connected: bool
    seen_s: float | None
    addresses: tuple[str, ...]
    reached_at: str | None = None
    ahead_s: float | None = None
    draining: bool = False


@dataclass(frozen=True, slots=True)
class SharedInvitationView:
    """An invitation that was meant for `uses` machines and let in more, while the network was split. All stay."""

    uses: int
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FormerMemberView:
    """A machine that was removed by the member `by`, or left by itself."""

    peer: str
    name: str
    by: str
    at: str
    reason: str


@dataclass(frozen=True, slots=True)
class MembersView:
    """The coterie, the peer that answers first."""

    members: tuple[MemberView, ...]
    shared_invitations: tuple[SharedInvitationView, ...] = ()
    former: tuple[FormerMemberView, ...] = ()
    schema: Literal["coterie.members/1"] = "coterie.members/1"


@dataclass(frozen=True, slots=True)
class ClockView:
    """The Merkle clock of this peer; `digest` is the state's, `frontier` maps author to [seq, cid]."""

    coterie: str
    heads: tuple[str, ...]
    frontier: Mapping[str, tuple[int, str]]
    digest: str
    events: int
    pending: int
    bytes: int = 0
    forgotten_until: str | None = None
    """Runs that ended before may be forgotten."""
    held_up_by: str | None = None
    """The reason why no more is forgotten, though there is something old."""
    is_excerpt: bool = False
    """Are older events still on their way?"""
    schema: Literal["coterie.clock/1"] = "coterie.clock/1"


@dataclass(frozen=True, slots=True)
class IsolationView:
    """The level of isolation of jobs; `level` is none where no job may run, and `refused` says why not better.

    `problem` and `remedy` are for the machine's owner; without a problem all is as the settings ask.
    """

    level: Literal["bwrap", "landlock", "host", "none"]
    meaning: str
    refused: Mapping[str, str]
    problem: str
    remedy: str


@dataclass(frozen=True, slots=True)
class KeptView:
    """The space that this machine uses for another member."""

    peer: str
    name: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class StatusView:
    """The state of this daemon, for one screen. `approvals` are the runs that wait for one by this peer.

    `kept_for` has the members that take up room on this disk, the greatest first; each may have `kept_bytes_max`.
    `found_bytes` were left here by an earlier version, and stay until the owner decides.
    `tasks` counts those for workers, `workers` those that wait or work here; `duties` are done here for all members.
    `dashboard` is the address of the page, while it is served; `twin` another machine that has this one's key.
    `outdated` says which members need a newer release, and `old_runs` why old runs stay in the clock.
    """

    peer: str
    name: str
    coterie: str
    coterie_name: str
    version: str
    pid: int
    uptime_s: float
    roles: tuple[str, ...]
    labels: tuple[str, ...]
    slots: int
    free: int
    addresses: tuple[str, ...]
    members: int
    connected: int
    events: int
    digest: str
    runs: Mapping[str, int]
    running: tuple[str, ...]
    data_dir: str
    isolation: IsolationView | None = None
    approvals: tuple[str, ...] = ()
    kept_for: tuple[KeptView, ...] = ()
    kept_bytes_max: int = 0
    found_bytes: int = 0
    tasks: Mapping[str, int] = field(default_factory=dict[str, int])
    workers: int = 0
    duties: tuple[str, ...] = ()
    dashboard: str = ""
    draining: bool = False
    twin: str = ""
    outdated: tuple[str, ...] = ()
    old_runs: str = ""
    is_excerpt: bool = False
    """Is the machine new, and older runs are still on their way to it?"""
    schema: Literal["coterie.status/1"] = "coterie.status/1"


@dataclass(frozen=True, slots=True)
class VerifyView:
    """The outcome of rebuilding derived state from the stored events. `problems` is empty when all is well."""

    events: int
    live_digest: str
    rebuilt_digest: str
    problems: tuple[str, ...]
    schema: Literal["coterie.verify/1"] = "coterie.verify/1"


@dataclass(frozen=True, slots=True)
class InviteView:
    """A token, and what it allows. `long_token` is the same invitation for machines with the first release."""

    token: str
    roles: tuple[str, ...]
    labels: tuple[str, ...]
    uses: int
    expires_at: str
    long_token: str = ""
    schema: Literal["coterie.invite/1"] = "coterie.invite/1"


@dataclass(frozen=True, slots=True)
class ValueView:
    """A secret or variable that is kept here; `environment` "" is every job's. The `value` of a secret is None.

    Only runs of `repository` read it; where that is "", those of all.
    """

    name: str
    environment: str
    updated_at: str
    value: str | None
    repository: str = ""


@dataclass(frozen=True, slots=True)
class ValuesView:
    """The secrets, or the variables, that are kept here."""

    values: tuple[ValueView, ...]
    schema: Literal["coterie.values/1"] = "coterie.values/1"


@dataclass(frozen=True, slots=True)
class EnvironmentView:
    """The rules of a deployment environment: patterns of the branches and tags whose jobs may use it, and the peers of
    which one has to approve them. They hold for runs of `repository`; where that is "", for those of all."""

    name: str
    repository: str
    branches: tuple[str, ...]
    tags: tuple[str, ...]
    approvers: tuple[str, ...]
    schema: Literal["coterie.environment/1"] = "coterie.environment/1"


@dataclass(frozen=True, slots=True)
class EnvironmentsView:
    """The environments that have rules here."""

    environments: tuple[EnvironmentView, ...]
    schema: Literal["coterie.environments/1"] = "coterie.environments/1"
