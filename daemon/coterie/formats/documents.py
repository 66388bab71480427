"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
At run time a document is the plain dict that the daemon sent, so keys from a newer daemon are preserved.
A `NotRequired` key is missing from local runs, or from the responses of the last release's daemon.
"""

from typing import Any, Literal, NotRequired, TypedDict


class IsolationDocument(TypedDict):
    level: Literal["bwrap", "landlock", "host", "none"]
    meaning: str
    refused: dict[str, str]
    problem: str
    remedy: str
    loss: str


class KeptDocument(TypedDict):
    peer: str
    name: str
    size_bytes: int


class PauseDocument(TypedDict):
    id: str
    run: str
    job: str
    step: str
    expires_at: str
    command: str


class StatusDocument(TypedDict):
    peer: str
    name: str
    coterie: str
    coterie_name: str
    version: str
    pid: int
    uptime_s: float
    roles: list[str]
    labels: list[str]
    slots: int
    free: int
    addresses: list[str]
    members: int
    connected: int
    events: int
    digest: str
    runs: dict[str, int]
    running: list[str]
    data_dir: str
    isolation: IsolationDocument | None
    approvals: list[str]
    kept_for: list[KeptDocument]
    kept_bytes_max: int
    found_bytes: int
    tasks: dict[str, int]
    workers: int
    duties: list[str]
    dashboard: str
    draining: bool
    paused: str
    twin: str
    outdated: list[str]
    unsafe_members: str
    old_runs: str
    is_excerpt: bool
    voters: list[str]
    missing_voters: list[str]
    lacks_history: bool
    unverified_removal: str
    pauses: list[PauseDocument]
    to_upgrade: list[str]
    voters_warning: str
    voters_fix: str
    is_synced: bool
    vanished: int
    accepts_packed_trees: bool
    accepts_limited_history: bool
    schema: Literal["coterie.status/1"]


class GpuDocument(TypedDict):
    model: str
    memory: int


class CapacityDocument(TypedDict):
    cpus: float
    cpus_reserved: float
    job_cpus: float
    memory: int
    memory_reserved: int
    job_memory: int
    disk_free: int
    gpus: list[GpuDocument]
    gpus_reserved: int
    load_percent: int


class MemberDocument(TypedDict):
    peer: str
    name: str
    roles: list[str]
    labels: list[str]
    slots: int
    free: int
    state: Literal["self", "alive", "suspect", "gone", "unknown"]
    connected: bool
    seen_s: float | None
    addresses: list[str]
    reached_at: str | None
    ahead_s: float | None
    draining: bool
    paused: str
    capacity: CapacityDocument | None
    version: str
    is_voter: bool
    is_temporary: bool
    privileges: NotRequired[list[str]]
    lacks_sandbox: NotRequired[bool]


class FormerMemberDocument(TypedDict):
    peer: str
    name: str
    by: str
    at: str
    reason: str


class SharedInvitationDocument(TypedDict):
    uses: int
    members: list[str]


class MembersDocument(TypedDict):
    members: list[MemberDocument]
    shared_invitations: list[SharedInvitationDocument]
    former: list[FormerMemberDocument]
    schema: Literal["coterie.members/1"]


class ClockDocument(TypedDict):
    coterie: str
    heads: list[str]
    frontier: dict[str, list[Any]]
    digest: str
    events: int
    pending: int
    bytes: int
    forgotten_until: str | None
    held_up_by: str | None
    is_excerpt: bool
    schema: Literal["coterie.clock/1"]


class ClockEventDocument(TypedDict):
    cid: str
    author: str
    at: str
    parents: list[str]
    ops: list[str]


class ClockLogDocument(TypedDict):
    events: list[ClockEventDocument]
    schema: Literal["coterie.clock-log/1"]


class CandidateDocument(TypedDict):
    peer: str
    name: str
    distance: int
    has_claimed: bool


class RankingDocument(TypedDict):
    hash: str
    candidates: list[CandidateDocument]
    schema: Literal["coterie.ranking/1"]


class AttemptDocument(TypedDict):
    attempt: int
    peer: str
    status: Literal["running", "released", "lost", "success", "failure", "cancelled", "skipped"]
    reason: str
    started_at: str
    ended_at: str | None
    superseded: bool


class ObstacleDocument(TypedDict):
    why: str
    peers: list[str]
    count: int


class PersonDocument(TypedDict):
    host: str
    id: str
    login: str
    vouched_by: str


class JobDocument(TypedDict):
    id: str
    job: str
    status: Literal["waiting", "queued", "running", "success", "failure", "cancelled", "skipped"]
    peer: str | None
    attempt: int
    started_at: str | None
    ended_at: str | None
    needs: list[str]
    labels: list[str]
    step: str | None
    reason: str
    log: str | None
    outputs: dict[str, str]
    kept_from: NotRequired[str | None]
    refused_by: NotRequired[list[ObstacleDocument]]
    approvers: NotRequired[list[str]]
    approval: NotRequired[str]
    priority_now: NotRequired[float | None]
    attempts: NotRequired[list[AttemptDocument]]
    is_protected: NotRequired[bool]
    environments: NotRequired[list[str]]
    pauses: NotRequired[list[PauseDocument]]
    is_spare: NotRequired[bool]
    is_dispatcher: NotRequired[bool]
    placement_note: NotRequired[str]
    is_tolerated: NotRequired[bool]
    name: NotRequired[str]
    decided_by: NotRequired[PersonDocument | None]
    reuse: NotRequired[str]
    reused_from: NotRequired[str | None]
    reuse_note: NotRequired[str]
    has_failed: NotRequired[bool]


class MapMachineDocument(TypedDict):
    name: str
    activity: Literal["preparing", "ready", "absent"]
    done: int
    failed: int
    running: int
    rate: float | None


class FailedItemDocument(TypedDict):
    index: int
    input: str
    error: str


class NamedItemDocument(TypedDict):
    number: int
    text: str
    record: int


class ErrorGroupDocument(TypedDict):
    error: str
    count: int
    machines: list[str]
    examples: list[NamedItemDocument]


class MapDocument(TypedDict):
    id: str
    status: Literal["waiting", "queued", "running", "success", "failure", "cancelled", "skipped"]
    started_at: str | None
    needs: list[str]
    total: int | None
    done: int
    failed: int
    rate: float | None
    remaining_s: float | None
    summary: str
    failures: list[FailedItemDocument]
    parts: list[str]
    troubled_parts: list[str]
    output_bytes: int | None
    dispatcher: str
    problem: str
    errors: list[ErrorGroupDocument]
    machines: list[MapMachineDocument]
    history: list[list[Any]]
    has_outputs: bool


class RunDocument(TypedDict):
    run: str
    status: Literal["queued", "running", "success", "failure", "cancelled"]
    workflow: str
    event: str
    submitter: str
    priority: float
    placement: str
    submitted_at: str
    ended_at: str | None
    jobs: list[JobDocument]
    occasion: NotRequired[str | None]
    rerun_of: NotRequired[str | None]
    run_attempt: NotRequired[int]
    limits: NotRequired[dict[str, str]]
    is_trial: NotRequired[bool]
    is_debug: NotRequired[bool]
    warnings: NotRequired[list[str]]
    finality: NotRequired[Literal["unsupported", "pending", "provisional", "final"]]
    finality_note: NotRequired[str]
    missing_voters: NotRequired[list[str]]
    is_delivery_held: NotRequired[bool]
    cancelled_by: NotRequired[str | None]
    cancelled_at: NotRequired[str | None]
    cancel_reason: NotRequired[str]
    conclusion: NotRequired[Literal["queued", "running", "success", "failure", "cancelled", "skipped"]]
    is_restricted: NotRequired[bool]
    authority: NotRequired[str]
    duplicate_of: NotRequired[str | None]
    can_rerun: NotRequired[bool]
    is_shadow: NotRequired[bool]
    person: NotRequired[PersonDocument | None]
    cancelled_by_person: NotRequired[PersonDocument | None]
    overtaken_by: NotRequired[str | None]
    maps: NotRequired[list[MapDocument]]
    is_command: NotRequired[bool]
    kind: NotRequired[Literal["workflow", "workflow_with_maps", "map", "command", "list", "batches"]]
    schema: Literal["coterie.run/1"]


class RunsDocument(TypedDict):
    runs: list[RunDocument]
    schema: Literal["coterie.runs/1"]


class AnnotationDocument(TypedDict):
    level: Literal["error", "warning", "notice"]
    message: str
    title: str
    file: str
    line: int | None
    end_line: int | None
    column: int | None
    end_column: int | None


class LineRangeDocument(TypedDict):
    first: int
    last: int


class StepDocument(TypedDict):
    number: int
    name: str
    outcome: Literal["success", "failure", "cancelled", "skipped"]
    conclusion: Literal["success", "failure", "cancelled", "skipped"]
    started_at: str
    ended_at: str
    reason: str
    annotations: list[AnnotationDocument]
    summary: str | None
    cpu_s: float | None
    peak_memory: int | None
    cause: str
    line_ranges: list[LineRangeDocument]


class FailedTestDocument(TypedDict):
    suite: str
    name: str
    message: str
    details: str


class JobTestsDocument(TypedDict):
    passed: int
    failed: int
    skipped: int
    failures: list[FailedTestDocument]
    problem: str
    suite: str


class JobStepsDocument(TypedDict):
    id: str
    steps: list[StepDocument]
    missing: str
    tests: JobTestsDocument | None


class RunStepsDocument(TypedDict):
    jobs: list[JobStepsDocument]
    schema: Literal["coterie.run-steps/1"]


class ArtifactDocument(TypedDict):
    name: str
    id: int
    size_bytes: int
    blob: str


class ArtifactsDocument(TypedDict):
    artifacts: list[ArtifactDocument]
    schema: Literal["coterie.artifacts/1"]


class CopiesDocument(TypedDict):
    is_needed: bool
    online: int
    size_bytes: int
    sent_bytes: int
    schema: Literal["coterie.copies/1"]


class HealthDocument(TypedDict):
    version: NotRequired[str]
    isolation: IsolationDocument | None
    has_descriptor: NotRequired[bool]
    status: Literal["ok"]
    schema: Literal["coterie.health/1"]


class SourceDocument(TypedDict):
    source: str
    bytes: int
    schema: Literal["coterie.source/1"]


class KeptRunDocument(TypedDict):
    run: str
    kept: bool
    schema: Literal["coterie.kept-run/1"]


class FreedRunDocument(TypedDict):
    runs: list[str]
    schema: Literal["coterie.freed-run/1"]


class InviteDocument(TypedDict):
    token: str
    roles: list[str]
    labels: list[str]
    uses: int
    expires_at: str
    long_token: str
    is_server: bool
    schema: Literal["coterie.invite/1"]


class VerifyDocument(TypedDict):
    events: int
    live_digest: str
    rebuilt_digest: str
    problems: list[str]
    blobs: int
    damaged_blobs: int
    states: int
    damaged_states: int
    schema: Literal["coterie.verify/1"]


class StoppingDocument(TypedDict):
    pid: int
    schema: Literal["coterie.stopping/1"]


class ValueDocument(TypedDict):
    name: str
    environment: str
    updated_at: str
    value: str | None
    repository: str
    is_shared: bool
    is_orphaned: bool
    is_pattern: bool
    includes_public: bool
    matches: list[str]


class ValuesDocument(TypedDict):
    values: list[ValueDocument]
    schema: Literal["coterie.values/1"]


class EnvironmentDocument(TypedDict):
    name: str
    repository: str
    branches: list[str]
    tags: list[str]
    approvers: list[str]
    protected: bool | None
    prevent_self_review: bool
    is_shared: bool
    is_orphaned: bool
    closes: list[str]
    warnings: list[str]
    is_pattern: bool
    matches: list[str]
    schema: Literal["coterie.environment/1"]


class EnvironmentsDocument(TypedDict):
    environments: list[EnvironmentDocument]
    schema: Literal["coterie.environments/1"]


class SecretProtectionDocument(TypedDict):
    secret: ValueDocument
    repository: str
    access: Literal["orphaned", "closed", "restricted", "open"]
    rules: EnvironmentDocument | None


class ProtectionDocument(TypedDict):
    secrets: list[SecretProtectionDocument]
    overriding_shared: list[str]
    overriding_local: list[str]
    schema: Literal["coterie.protection/1"]


class CheckDocument(TypedDict):
    name: str
    level: Literal["ok", "warn", "fail"]
    value: str
    fix: str


class ChecksDocument(TypedDict):
    checks: list[CheckDocument]
    schema: Literal["coterie.checks/1"]


class AskDocument(TypedDict):
    step: str
    form: dict[str, Any]
    deadline_at: str | None


class ExecutionDocument(TypedDict):
    id: str
    workflow: str
    name: str
    status: Literal["pending", "running", "paused", "completed", "failed", "cancelled"]
    counts: dict[str, int]
    running: list[str]
    created_at: str
    started_at: str | None
    ended_at: str | None
    reason: str
    inputs: dict[str, Any]
    outputs: dict[str, Any]
    plan_hash: str
    origin: str | None
    key: str | None
    submitter: str
    priority: float
    asks: list[AskDocument]
    code_changed: list[str]
    schema: Literal["coterie.execution/1"]


class ExecutionsDocument(TypedDict):
    executions: list[ExecutionDocument]
    schema: Literal["coterie.executions/1"]


class ExecutionStepDocument(TypedDict):
    id: str
    position: int
    name: str
    type: str
    state: Literal["pending", "ready", "running", "completed", "failed", "skipped", "cancelled"]
    attempt: int
    ready_at: str | None
    started_at: str | None
    ended_at: str | None
    due_at: str | None
    reason: str
    needs: list[str]


class ExecutionStepsDocument(TypedDict):
    steps: list[ExecutionStepDocument]
    next: int | None
    schema: Literal["coterie.execution-steps/1"]


class ResultDocument(TypedDict):
    execution: str
    step: str
    result: Any
    schema: Literal["coterie.step-result/1"]


class ExplainedStepDocument(TypedDict):
    step: str
    state: Literal["pending", "ready", "running", "completed", "failed", "skipped", "cancelled"]
    attempt: int
    why: str
    history: list[dict[str, Any]]


class ExplanationDocument(TypedDict):
    execution: str
    status: Literal["pending", "running", "paused", "completed", "failed", "cancelled"]
    reason: str
    steps: list[ExplainedStepDocument]
    schema: Literal["coterie.execution-explanation/1"]


class StepMetricsDocument(TypedDict):
    step: str
    items: int
    duration_p50_s: float | None
    duration_max_s: float | None
    queue_wait_p50_s: float | None
    queue_wait_max_s: float | None
    retries: int


class CriticalStepDocument(TypedDict):
    step: str
    queue_wait_s: float
    duration_s: float


class MetricsDocument(TypedDict):
    execution: str
    status: Literal["pending", "running", "paused", "completed", "failed", "cancelled"]
    steps: int
    retries: int
    lost: int
    work_s: float
    wall_s: float
    queue_wait_s: float
    queue_wait_max_s: float
    parallel_efficiency: float | None
    critical_path: list[CriticalStepDocument]
    critical_path_s: float
    by_step: list[StepMetricsDocument]
    next: int | None
    schema: Literal["coterie.execution-metrics/1"]


class RunLinkDocument(TypedDict):
    run: str
    url: str
    schema: Literal["coterie.run-link/1"]


class ScheduleDocument(TypedDict):
    cron: str
    timezone: str
    next_at: str | None


class RegistrationDocument(TypedDict):
    name: str
    events: list[str]
    schedules: list[ScheduleDocument]
    missed: Literal["skip", "latest", "all"]
    overlap: Literal["allow", "skip", "cancel"]
    registered_by: str
    registered_at: str
    last_run: str | None
    last_status: str | None
    last_at: str | None
    last_conclusion: str | None
    title: str
    schema: Literal["coterie.registration/1"]


class RegistrationsDocument(TypedDict):
    registrations: list[RegistrationDocument]
    schema: Literal["coterie.registrations/1"]


class OutcomeErrorDocument(TypedDict):
    code: str
    exit_code: int
    hint: str


class OutcomeDocument(TypedDict):
    workflow: str
    run: str | None
    reason: str
    error: OutcomeErrorDocument | None


class OutcomesDocument(TypedDict):
    outcomes: list[OutcomeDocument]
    schema: Literal["coterie.trigger/1"]


class RepositoryDocument(TypedDict):
    directory: str
    repository: str
    branches: list[str]
    default_branch: str
    refs: int
    looked_at: str | None
    problem: str
    bound_names: list[str]
    id: str
    mode: str
    host_type: str
    url: str
    state: str
    polled_by: str
    pollers: list[str]
    problems: list[str]
    unserved_events: list[str]
    pull_requests: list[int]
    default_permissions: str
    reuses_results: bool
    shares_workflows: bool
    is_public: bool
    warnings: list[str]
    runs_all_workflows: bool
    comment_commands: bool
    is_shared: bool
    notes: list[str]
    schema: Literal["coterie.repository/1"]


class WaitingRepositoryDocument(TypedDict):
    repository: str
    reason: str
    command: str


class PatternDocument(TypedDict):
    pattern: str
    is_automatic: bool
    is_shared: bool
    polled_by: str
    problems: list[str]
    waiting: list[WaitingRepositoryDocument]
    selected: dict[str, str]
    removed: list[str]
    notes: list[str]
    owner_secrets: list[str]
    schema: Literal["coterie.repository-pattern/1"]


class RepositoriesDocument(TypedDict):
    repositories: list[RepositoryDocument]
    patterns: list[PatternDocument]
    schema: Literal["coterie.repositories/1"]


class ReasonDocument(TypedDict):
    workflow: str
    reason: str


class ChangeDocument(TypedDict):
    ref: str
    pull_request: int
    commit: str
    at: str
    reasons: list[ReasonDocument]
    awaits_pull_request: bool


class RepositoryReasonsDocument(TypedDict):
    repository: str
    problem: str
    has_poller: bool
    changes: list[ChangeDocument]


class ReasonsDocument(TypedDict):
    repositories: list[RepositoryReasonsDocument]
    schema: Literal["coterie.reasons/1"]


class LimitDocument(TypedDict):
    name: str
    limit: int
    remaining: int
    resets_at: str | None


class OwnerDocument(TypedDict):
    owner: str
    member: str
    is_here: bool
    repositories: int
    looked_at: str | None
    next_at: str | None
    problem: str
    limits: list[LimitDocument]


class DueDocument(TypedDict):
    workflow: str
    cron: str
    timezone: str
    next_at: str | None


class LookedAfterDocument(TypedDict):
    repository: str
    default_branch: str
    looked_at: str | None
    problem: str
    schedules: list[DueDocument]


class RunnerQueueDocument(TypedDict):
    place: str
    label: str
    listener: str
    is_here: bool
    silent_s: float | None
    jobs: int | None
    capacity: int | None
    waiting: int | None
    running: int | None
    problem: str
    is_unread: bool


class WebhookDocument(TypedDict):
    address: str
    taken: int
    refused: int
    last_at: str | None
    problem: str


class DiscoveryDocument(TypedDict):
    interval_s: float
    allow: list[str]
    owners: list[OwnerDocument]
    repositories: list[LookedAfterDocument]
    webhook: WebhookDocument | None
    unreported: dict[str, str]
    runner_queues: list[RunnerQueueDocument]
    schema: Literal["coterie.github/1"]


class AppKeyHoldersDocument(TypedDict):
    members: list[str]
    schema: Literal["coterie.github-app-holders/1"]


class TryDocument(TypedDict):
    at: str
    method: str
    peer: str | None
    address: str | None
    outcome: Literal["connected", "failed", "timeout", "outrun", "found nobody"]
    reason: str
    duration_s: float


class TriesDocument(TypedDict):
    tries: list[TryDocument]
    schema: Literal["coterie.bootstrap/1"]


class BlobDocument(TypedDict):
    cid: str
    size_bytes: int
    schema: Literal["coterie.blob/1"]


class OwnAddressDocument(TypedDict):
    address: str
    source: Literal["configured", "mapped", "observed", "listened", "relayed"]
    detail: str


class PathReportDocument(TypedDict):
    peer: str
    route: Literal["direct", "relayed", "limited"]
    relay: str | None
    is_proxied: bool
    rtt_s: float | None
    received_bytes: int
    sent_bytes: int


class PublicIpReportDocument(TypedDict):
    ipv4: str | None
    ipv6: str | None
    age_s: float | None
    reason: str


class MappingReportDocument(TypedDict):
    gateway: str | None
    protocol: Literal["PCP", "NAT-PMP", "UPnP"] | None
    external: str | None
    ends_in_s: float | None
    reason: str


class NatReportDocument(TypedDict):
    reachable: Literal["unknown", "yes", "no"]
    nat: Literal["unknown", "open", "cone", "symmetric"]
    asked: int
    observed: list[str]


class DhtReportDocument(TypedDict):
    mode: Literal["client"]
    peers: int
    provided_age_s: float | None
    found: int


class BootstrapReportDocument(TypedDict):
    state: Literal["idle", "running", "waiting"]
    last: str
    last_age_s: float | None
    next_in_s: float | None


class DialReportDocument(TypedDict):
    address: str
    is_local: bool
    error: str
    is_proxied: bool


class UnreachedReportDocument(TypedDict):
    peer: str
    dials: list[DialReportDocument]


class ConnectionsReportDocument(TypedDict):
    members: list[str]
    strangers: int
    other_keys: int
    paths: list[PathReportDocument]
    unreached: list[UnreachedReportDocument]


class RelayReportDocument(TypedDict):
    relays: list[str]
    peers: list[str]
    serving: int | None
    reason: str


class NetworkReportDocument(TypedDict):
    addresses: list[OwnAddressDocument]
    connections: ConnectionsReportDocument
    public_ip: PublicIpReportDocument | None
    mapping: MappingReportDocument | None
    nat: NatReportDocument | None
    relay: RelayReportDocument | None
    dht: DhtReportDocument | None
    bootstrap: BootstrapReportDocument | None


class TroubleDocument(TypedDict):
    what: str
    fix: str


class VerdictDocument(TypedDict):
    reach: Literal["anywhere", "likely", "relayed", "nearby", "nobody"]
    how: str
    troubles: list[TroubleDocument]


class NetworkDocument(TypedDict):
    verdict: VerdictDocument
    report: NetworkReportDocument
    others: int
    is_joining: bool
    schema: Literal["coterie.network/1"]


class ServedJobDocument(TypedDict):
    at: str
    run: str
    job: str
    attempt: int
    owners: list[str]
    workflow: str
    event: str
    repository: str
    ref: str
    secrets: list[str]


class ShellAccessDocument(TypedDict):
    at: str
    run: str
    job: str
    member: str
    action: str


class ServedJobsDocument(TypedDict):
    kept_since: str
    jobs: list[ServedJobDocument]
    shells: list[ShellAccessDocument]
    schema: Literal["coterie.served-jobs/1"]


class TaskDocument(TypedDict):
    task: str
    name: str
    status: Literal["queued", "running", "success", "failure", "cancelled"]
    tags: list[str]
    priority: float
    submitter: str
    submitted_at: str
    ended_at: str | None
    worker: str | None
    worker_name: str | None
    attempt: int
    reason: str
    key: str
    setback: str
    priority_now: float | None
    input: Any
    output: Any
    parent_run: str
    signer: str
    schema: Literal["coterie.task/1"]


class TasksDocument(TypedDict):
    tasks: list[TaskDocument]
    schema: Literal["coterie.tasks/1"]


class NextTaskDocument(TypedDict):
    task: TaskDocument | None
    schema: Literal["coterie.next-task/1"]


class DiscoveredRunDocument(TypedDict):
    allowed: bool
    run: str | None
    schema: Literal["coterie.discovered-run/1"]


class CommitDocument(TypedDict):
    sha: str
    title: str
    author: str
    url: str


class FailureDocument(TypedDict):
    job: str
    step: str
    message: str
    file: str
    line: int | None
    log_line: int | None
    job_name: str


class BreakageDocument(TypedDict):
    last_success: str
    first_failure: str
    commits: list[CommitDocument]
    is_complete: bool
    compare_url: str
    next_success: str | None


class RunRowDocument(TypedDict):
    run: str
    workflow: str
    status: Literal["queued", "running", "success", "failure", "cancelled"]
    event: str
    branch: str
    tag: str
    commit: str
    title: str
    submitter: str
    submitted_at: str
    ended_at: str | None
    jobs: dict[str, int]
    failure: FailureDocument | None
    why: str | None
    is_trial: bool
    is_debug: bool
    is_shadow: bool
    is_provisional: bool
    repository: str
    file: str
    actor: str
    head: str
    head_branch: str
    pull_request: int
    run_attempt: int
    is_automatic: bool
    awaits_approval: bool
    may_cancel: bool
    commit_url: str
    pull_request_url: str
    requested_by: str
    person: str
    inputs: dict[str, str] | None
    breakage: BreakageDocument | None
    obsolete_reason: str
    cancelled_by: str
    cancelled_at: str | None
    shown_jobs: dict[str, int] | None
    run_number: int
    is_rollback: bool
    items: str
    is_command: bool
    kind: NotRequired[Literal["workflow", "workflow_with_maps", "map", "command", "list", "batches"]]
    schema: Literal["coterie.run-row/1"]


class RunRowsDocument(TypedDict):
    rows: list[RunRowDocument]
    next: str | None
    workflows: list[str]
    branches: list[str]
    tags: list[str]
    again_s: float | None
    repositories: list[str]
    schema: Literal["coterie.run-rows/1"]


class PastOutcomeDocument(TypedDict):
    run: str
    commit: str
    outcome: Literal["passed", "failed"]
    ended_at: str


class HistoryDocument(TypedDict):
    job: str
    suite: str
    name: str
    outcome: Literal["passed", "failed"]
    is_flaky: bool
    history: list[PastOutcomeDocument]


class HistoriesDocument(TypedDict):
    run: str
    tests: list[HistoryDocument]
    is_complete: bool
    schema: Literal["coterie.test-histories/1"]


class DeploymentDocument(TypedDict):
    run: str
    job: str
    status: Literal["success", "failure", "cancelled", "skipped"]
    ended_at: str
    ref: str
    commit: CommitDocument
    url: str
    requested_by: str
    approval: str
    is_trial: bool
    is_interrupted: bool
    job_name: str
    machine: str


class PendingDeploymentDocument(TypedDict):
    environment: str
    current: DeploymentDocument | None
    commits: list[CommitDocument]
    is_complete: bool
    is_rollback: bool
    compare_url: str
    overtaken_by: str | None
    interrupted: DeploymentDocument | None


class PendingDeploymentsDocument(TypedDict):
    run: str
    environments: list[PendingDeploymentDocument]
    schema: Literal["coterie.pending-deployments/1"]


class EnvironmentHistoryDocument(TypedDict):
    environment: str
    current: DeploymentDocument | None
    history: list[DeploymentDocument]
    interrupted: DeploymentDocument | None


class WaitingDeploymentDocument(TypedDict):
    run: str
    job: str
    job_name: str
    environments: list[str]
    reason: str
    ref: str
    commit: CommitDocument


class DeploymentsDocument(TypedDict):
    repository: str
    environments: list[EnvironmentHistoryDocument]
    waiting: list[WaitingDeploymentDocument]
    schema: Literal["coterie.deployments/1"]


class SampleDocument(TypedDict):
    run: str
    queue_s: float
    run_s: float


class TrendDocument(TypedDict):
    name: str
    queue_s: float
    run_s: float
    earlier_queue_s: float | None
    earlier_run_s: float | None
    samples: list[SampleDocument]


class WorkflowTimingsDocument(TypedDict):
    total: TrendDocument
    jobs: list[TrendDocument]


class TimingsDocument(TypedDict):
    repository: str
    workflows: list[WorkflowTimingsDocument]
    schema: Literal["coterie.timings/1"]


class LostFilesDocument(TypedDict):
    files: dict[str, int]
    runs: list[str]
    unasked: list[str]


class ReadableSecretDocument(TypedDict):
    name: str
    environment: str
    of: list[str]
    is_shared: bool
    is_removed: bool


class CredentialDocument(TypedDict):
    name: str
    fix: str


class RemovalDocument(TypedDict):
    peer: str
    name: str
    secrets: list[ReadableSecretDocument]
    unnamed: int
    unaware: list[str]
    was_signer: bool
    credentials: list[CredentialDocument]
    lost_files: LostFilesDocument | None
    schema: Literal["coterie.removal/1"]


class SingleCopiesDocument(TypedDict):
    files: int
    bytes: int


class HandOverDocument(TypedDict):
    remaining: SingleCopiesDocument | None
    is_finished: bool
    schema: Literal["coterie.hand-over/1"]


class ReplacementDocument(TypedDict):
    token: str
    expires_at: str
    removal: RemovalDocument
    roles_to_set: list[str]
    schema: Literal["coterie.replacement/1"]


class RolesDocument(TypedDict):
    peer: str
    name: str
    roles: list[str]
    invites: bool
    unaware: list[str]
    was_signer: bool
    credentials: list[CredentialDocument]
    warning: str
    lost_roles: list[str]
    schema: Literal["coterie.roles/1"]


class HeirDocument(TypedDict):
    peer: str
    name: str
    schema: Literal["coterie.heir/1"]


class VoterDocument(TypedDict):
    peer: str
    name: str
    reachable: bool
    restored: bool


class VotersDocument(TypedDict):
    voters: list[VoterDocument]
    has_quorum: bool
    named: bool
    forced_by: str | None
    pending: list[VoterDocument]
    outdated: list[str]
    servers: list[VoterDocument]
    follows_servers: bool
    schema: Literal["coterie.voters/1"]


class HeldTaskDocument(TypedDict):
    run: str
    workflow: str
    task: str


class DrainDocument(TypedDict):
    peer: str
    name: str
    draining: bool
    running: list[HeldTaskDocument]
    schema: Literal["coterie.drain/1"]


class RecoveryDocument(TypedDict):
    token: str
    schema: Literal["coterie.recovery/1"]


class LeavingDocument(TypedDict):
    coterie_name: str
    data_dir: str
    was_signer: bool
    credentials: list[CredentialDocument]
    secrets: list[ReadableSecretDocument]
    unnamed: int
    schema: Literal["coterie.leaving/1"]


class WorkflowSizeDocument(TypedDict):
    workflow: str
    bytes: int


class PartDocument(TypedDict):
    name: str
    bytes: int
    bound: str
    files: int | None


class UndeliveredDocument(TypedDict):
    name: str
    runs: int
    bytes: int


class DiskDocument(TypedDict):
    data_dir: str
    free_bytes: int
    days: float | None
    bytes_max: int | None
    parts: list[PartDocument]
    workflows: list[WorkflowSizeDocument]
    kept_runs: list[str]
    found_bytes: int
    single_copies: SingleCopiesDocument | None
    undelivered: NotRequired[list[UndeliveredDocument]]
    schema: Literal["coterie.disk/1"]


class GoneDocument(TypedDict):
    files: int
    bytes: int
    why: str


class FreedDocument(TypedDict):
    gone: list[GoneDocument]
    schema: Literal["coterie.disk-freed/1"]


class SettingsStatusDocument(TypedDict):
    file: str
    restart_needed: list[str]
    error: str
    warnings: list[str]
    schema: Literal["coterie.settings-status/1"]


class SharedSettingDocument(TypedDict):
    name: str
    state: Literal["applied", "overridden", "unused", "waiting", "invalid"]


class SharedSettingsDocument(TypedDict):
    settings: list[SharedSettingDocument]
    values: dict[str, Any]
    servers: list[str]
    file: str
    schema: Literal["coterie.shared-settings/1"]


class StateVersionDocument(TypedDict):
    number: int
    saved_at: str
    run: str
    files: int
    size_bytes: int
    holders: list[str]


class NamedStateDocument(TypedDict):
    name: str
    repository: str
    ref: str
    machine: str
    creator: str
    versions: list[StateVersionDocument]
    writer: str
    problem: str
    schema: Literal["coterie.state/1"]


class NamedStatesDocument(TypedDict):
    states: list[NamedStateDocument]
    schema: Literal["coterie.states/1"]


class StateProblemsDocument(TypedDict):
    problems: dict[str, str]
    schema: Literal["coterie.state-problems/1"]


class SecretSearchDocument(TypedDict):
    secret: str
    index: int
    schema: Literal["coterie.secret-search/1"]


RunOrExecutionDocument = RunDocument | ExecutionDocument
