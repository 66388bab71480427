# The limits in docs/reference/limits.md: for each subject, its constants and their descriptions.
# The name of a constant gives its unit. Run `make generate` after a change.

Workflows:
  coterie_protocols.workflow.syntax.yaml_text:FILE_BYTES_MAX: Size of a workflow file
  coterie_protocols.workflow.syntax.yaml_reader:ALIASED_CHARS_MAX: Text that a file's YAML aliases expand to
  coterie_protocols.workflow.planning.matrix:COMBINATIONS_MAX: Combinations of a matrix
  coterie_protocols.workflow.syntax.steps:STEPS_MAX: Steps in a job
  coterie_protocols.workflow.planning.calls:CALL_DEPTH_MAX:
    Nested calls of reusable workflows, below the top-level workflow
  coterie_protocols.workflow.planning.calls:CALLED_WORKFLOWS_MAX: Reusable workflows that one workflow calls
  coterie_protocols.workflow.syntax.triggers:INPUTS_MAX: Inputs of `workflow_dispatch`
  coterie.features.relay.records.dispatches:HOURLY_DISPATCHES_MAX: Runs that the jobs of a repository dispatch in an hour
  coterie_protocols.workflow.expressions.lexer:SOURCE_CHARS_MAX: Length of an expression
  coterie_protocols.workflow.expressions.values:RESULT_CHARS_MAX:
    What one expression builds, including intermediate results and the input of `fromJSON`
  coterie_protocols.workflow.events.filter_pattern:PATTERN_CHARS_MAX: Length of a filter pattern
  coterie_protocols.workflow.events.filter_pattern:STEPS_MAX:
    Patterns of a path filter times the total length of the changed paths. Above this, the filter lets the change
    through.
  coterie_protocols.workflow.planning.task_specs:NAMED_BYTES_MAX:
    Job IDs and names of one workflow or matrix. Above this, jobs are shown by ID.
  coterie.source.work_tree:FILES_MAX: Modified and new files in a source tree
  coterie.source.work_tree:BYTES_MAX: Total size of the modified and new files in a source tree

Job state:
  coterie.features.state.snapshots:STATE_BYTES_MAX: Total size of the files, without holes
  coterie.features.state.snapshots:HOLE_BYTES_MAX: Total size of the holes in sparse files
  coterie.features.state.snapshots:ENTRIES_MAX: Files, directories and links
  coterie.features.state.snapshots:LEVELS_MAX: Levels of directories
  coterie.features.state.saver:REQUESTS_PER_MINUTE_MAX: Calls of `coterie state save` in a minute, on average
  coterie_protocols.scheduling.named_state.writer_queues:WAITING_WRITERS_MAX: Jobs that wait to write one named state
  coterie.settings.volumes_setting:VOLUMES_MAX: Volumes of a machine

Distributed maps and `coterie exec`:
  coterie.engine.distributed.job_engine:PARALLEL_MAX: Inner items of a map of maps that run at once for one outer item
  coterie.lists.plan:ITEMS_MAX: Items of `coterie exec` and `Client.map`
  coterie.features.exec.send.items:LIST_BYTES_MAX: Size of the list of `--each`
  coterie.features.exec.send.items:ITEM_BYTES_MAX: Size of one item
  coterie.lists.plan:GROUP_ITEMS_MAX: Items that share an output directory with `--batch-size`
  coterie.formats.input_index:SMALL_FILE_BYTES_MAX: Size of an input or a result that is packed with others
  coterie.lists.pilots:PILOTS_MAX: Machines that run a list, or slots if it has resource labels
  coterie.lists.pilots:SPARE_PILOTS: Machines or such slots that can join a list after its submission
  coterie.features.items.ledger.ledger:LANES_PER_SLOT_MAX: Items that share one slot with `--jobs`
  coterie.features.items.messages:LANES_MAX: Items of a list that one machine runs at the same time
  coterie_protocols.scheduling.lists.due_pilots:BORROWERS_MAX: Lists that share the slots of one machine
  coterie_protocols.scheduling.lists.slotless_claimer:DISPATCHERS_MAX: Lists whose items one machine hands out
  coterie.features.items.ledger.backlog:WAITING_MAX: Items that wait for a retry. At this number, no new ones start.
  coterie.features.items.ledger.machines:OWN_FAILURES_MAX:
    Consecutive failures of a machine that succeed elsewhere, after which a list sets it aside
  coterie.features.items.ledger.machines:ASIDE_S_MIN: Time for which it is first set aside
  coterie.features.items.ledger.machines:ASIDE_S_MAX: Time to which that doubles
  coterie.features.items.download_archive:FILES_MAX: Files in the dashboard's download of a list
  coterie.features.items.journal.journal:NOTICES_MAX: Warnings of a list
  coterie.features.exec.artifact_parts:PARTS_MAX:
    Parts of one command's output, and of its `--stdin`. Each has the size of the setting `blob_bytes_max`.
  coterie.features.exec.send.output_seed:SEED_BYTES_MAX: Size of an output directory that starts with its local files
  coterie.formats.checked_secrets:CHECKED_FILE_BYTES_MAX: Size of a file that is searched for secrets
  coterie.features.state.command_step:OUTPUTS_MAX: Output directories of a command with `--state`
  coterie.system.stop_times:STATE_GRACE_S: Time that such a command has to exit after SIGTERM
  coterie.features.exec.job.capture:STOP_GRACE_S: The same without `--state`
  coterie.client.calls.waiting_client:RESTART_WAIT_S_MAX: Wait of `exec`, `output` and `Client.map` for their daemon to return
  coterie_protocols.results:HOLD_S_MAX: Time for which a machine that has lost the quorum holds back their results
  coterie.features.exec.send.workflow:INVOCATION_BYTES_MAX: Size of the command with its `--env` and `--setup`

Jobs and steps:
  coterie.sandbox.processes.split_overlays:COPIED_BYTES_MAX:
    Files that an ordinary user's job can replace directly in a system directory that contains a mount
  coterie.actions.runner.jobs.runner_settings:JOB_MINUTES: Default of a job's `timeout-minutes`
  coterie_protocols.names:OUTPUTS_MAX: Outputs of a job on a coterie
  coterie.actions.runner.jobs.job:OUTPUTS_CHARS_MAX: Total length of a job's outputs
  coterie.actions.runner.steps.environment_files:FILE_BYTES_MAX:
    What a step writes to each file such as `GITHUB_OUTPUT`, or stores with commands
  coterie.actions.runner.steps.environment_files:SUMMARY_BYTES_MAX: Summary of a step
  coterie.actions.runner.jobs.value_budget:VALUES_BYTES_MAX:
    Results of a job's expressions, plus the outputs, variables and state of its steps. Each use of a value counts.
  coterie.actions.runner.actions.action_finder:NESTED_STEPS_MAX: Steps in a job's composite actions
  coterie.actions.runner.actions.action_finder:DEFINITIONS_BYTES_MAX: Total size of a job's `action.yml` files
  coterie.actions.runner.output.matcher_file:EXPRESSIONS_CHARS_MAX:
    Patterns in a file of problem matchers. A group with `+` counts twice, a group with `{N}` N + 1 times, and a set
    with `{N}` as N copies of the pattern's longest set.
  coterie.system.symlinks:PARTS_MAX:
    Parts of a path that the daemon reads for a job or workflow, including those of its symbolic links
  coterie_protocols.clock.op_limits:OP_BYTES_MAX:
    Record of a job's result, including the names of its artifacts and the keys of its caches. Above this, the job
    fails.
  coterie.actions.runner.job_helpers.retries:RETRY_DELAYS_S:
    Delays before a checkout repeats a download after a server error or a lost connection

Artifacts and caches:
  coterie_protocols.clock.ops:ARTIFACTS_MAX: Artifacts of a job
  coterie.node.peer.artifact_store:UNDELAYED_CHANGES_MAX:
    Uploads and deletions of artifacts that a repository's job makes without waiting
  coterie.node.peer.artifact_store:CHANGES_PER_MINUTE_MAX: Further uploads and deletions in a minute
  coterie.actions.runner.caches:KEY_CHARS_MAX: Length of a cache's key or version
  coterie.actions.runner.service.storage:URLS_MAX: A job's unfinished uploads through the Actions toolkit
  coterie.actions.runner.service.storage:BLOCKS_MAX: Blocks in those uploads
  coterie.actions.runner.service.storage:UPLOAD_BYTES_MAX: Total size of those uploads, unless `job_disk` is smaller
  coterie.node.peer.running_tasks:RETURN_S_MAX: Wait for a machine that has an artifact to return

Sandbox:
  coterie.sandbox.processes.limits:POLL_INTERVAL_S:
    Interval between measurements of a job's disk use and, without control groups, its memory and processes
  coterie.sandbox.network.network_helper:CONNECTIONS_MAX:
    Open connections from a job's own network to the machine's localhost. Further connections wait.
  coterie.sandbox.network.machine_ports:POLL_INTERVAL_S:
    Delay until a job can reach a server that the machine has just started
  coterie.sandbox.isolation.token_files:SETTINGS_BYTES_MAX:
    Size of a system file that the strict sandbox searches for logins

Images of labels:
  coterie_protocols.scheduling.images:IMAGES_MAX: Different images that labels can have
  coterie.features.images.manifest:LAYERS_MAX: Layers of an image
  coterie.features.images.manifest:MANIFEST_BYTES_MAX: Environment variables and list of layers of an image
  coterie.actions.runner.job_images.unpack:ENTRIES_MAX: Files in the layers of an image
  coterie.actions.runner.job_images.store:UNPACK_S_MAX: Time to unpack an image
  coterie.app.local.label_images:QUERY_S_MAX: Time that `coterie run` waits for the daemon's list of images

Containers:
  coterie.actions.runner.containers.engine:PROBE_S_MAX:
    Wait for the container engine when the daemon starts. Without an answer, it takes no container jobs until it
    restarts.
  coterie.actions.runner.containers.services:LINES_MAX: Last lines of each service's output that are added to the log
  coterie.actions.runner.images.images:TAG_AGE_MS_MAX: Age at which an image's tag is pulled again
  coterie.actions.runner.images.images:REFRESH_S_MAX: Time for that pull, after which the job uses the stored image
  coterie.actions.runner.images.pull_locks:PULL_WAIT_S_MAX: Wait for another job that is pulling the same image
  coterie.actions.runner.images.pull_locks:LAYER_WAIT_S_MAX: Time that a cancelled pull gets to finish its current layer
  coterie.actions.runner.images.image_stores:UNUSED_S_MAX: Retention of an unused image
  coterie.actions.runner.images.saved_layers:AGE_MS_MAX:
    Retention of build layers after they were saved, even if they are in use
  coterie.actions.runner.images.saved_layers:SETS_PER_SCOPE_MAX: Jobs per cache scope whose build layers are kept
  coterie.actions.runner.images.saved_layers:BYTES_MAX: Total size of the build layers
  coterie.actions.runner.images.saved_layers:DISK_SHARE_MAX: Share of the disk that build layers can use

Result reuse and warm starts:
  coterie_protocols.scheduling.runs.reuse:AGE_MS_MAX: Age of a reusable result
  coterie.actions.runner.jobs.job_trace:GIT_ENTRIES_MAX:
    Entries in a checkout's `.git`. Above this, the job's result is not reusable.
  coterie_protocols.clock.placement:PREFERRED_MAX:
    Jobs of a run that are offered first to the machines that ran their originals
  coterie.actions.runner.spares:SPARES_MAX: Spare copies of checkouts and caches on a machine
  coterie.actions.runner.spares:BLOB_BYTES_MIN: Smallest archive that gets a spare copy
  coterie.actions.runner.spare_preparer:IDLE_S: Idle time before a machine prepares spare copies
  coterie.actions.runner.spares:REFUSAL_S: Time for which a job does not try a cache's spare copy that it could not use

Local runs and debugging:
  coterie.app.local.store.directories:FINISHED_RUNS_MAX: Finished local runs that are kept
  coterie.source.history:UNPUSHED_COMMITS_MAX: Unpushed commits in a local run's checkout
  coterie.source.history:SMALL_REPOSITORY_BYTES:
    Size of a repository without submodules whose whole history a local run can fetch
  coterie.features.prediction.program_calls:JOB_BYTES_MAX: Files that `coterie run --dry-run` reads for each job
  coterie.cli.debug.local_debugger:PAUSE_S_MAX: Pause of a local job
  coterie.cli.workflow.pause_options:DEFAULT_PAUSE_S: Default pause of a job on a coterie
  coterie_protocols.names:PAUSE_S_MAX: Longest pause that `--pause-for` allows
  coterie.cli.debug.session:RECONNECT_S_MAX: Time for which `coterie shell` reconnects after a network failure

Scheduling and failover:
  coterie_protocols.replica.offer_acks:FIRST_CONTACT_S_MAX:
    Wait for a silent machine to say which jobs it accepts, before it is declared offline
  coterie_protocols.replica.offer_acks:ANSWER_S_MAX: That wait for a machine that is online
  coterie_protocols.scheduling.claims.claim_acks:ACK_WAIT_S_MAX:
    Time after which a machine that sends heartbeats but acknowledges no claim is declared offline
  coterie_protocols.scheduling.tasks.task_results:KILLED_MEMBERS_MAX:
    Daemons that are killed while they run a job, after which the job fails
  coterie_protocols.scheduling.tasks.task:ATTEMPTS_LOST_MAX:
    Attempts without a result, after which a job or worker task fails
  coterie_protocols.scheduling.finality.confirmations:CONFIRMATION_WAIT_S:
    Wait of an ordinary job for the voters to confirm its run, if no quorum is reachable
  coterie_protocols.scheduling.finality.confirmations:EXTENSIONS_MAX:
    Further waits of that length, if a quorum is reachable but does not decide
  coterie_protocols.scheduling.claims.conditions:EVALUATION_RETRY_S:
    Time after which a machine that could not evaluate the `if` of a protected job tries again
  coterie_protocols.replica.finality.voter_selection:AUTOMATIC_SERVERS_MIN:
    Servers that become the voters unless an admin has named others
  coterie.app.absences:OFTEN_ABSENT_S: Time asleep or off within about a week, from which a machine is often absent
  coterie.app.absences:ABSENCE_S_MAX: Most that a single absence counts toward that time
  coterie_protocols.scheduling.claims.resource_budget:OVERTAKING_S_MAX:
    Time within which a later job with a higher priority can overtake one that waits for CPUs or memory
  coterie_protocols.scheduling.claims.open_tasks:PASSED_OVER_S_MAX:
    Time for which one machine's jobs can be passed over for those of another with a higher priority
  coterie_protocols.scheduling.lists.slotless_claimer:DISPATCHERS_MAX: Lists whose items one machine hands out
  coterie_protocols.scheduling.lists.due_pilots:BORROWERS_MAX: Lists that share the idle slots of one machine
  coterie_protocols.scheduling.lists.shares:TURN_S: Turn of a list on a machine that has no room for all lists
  coterie_protocols.clock.placement:LARGE_INPUT_BYTES: Smallest file whose download affects where a job runs
  coterie_protocols.scheduling.claims.transfer_delays:TURN_DELAY_S_MAX:
    Wait for a higher-ranked machine that has a free slot
  coterie_protocols.scheduling.claims.transfer_delays:TRANSFER_DELAY_S_MAX:
    Wait for a machine that needs fewer downloads for a job
  coterie.app.machine_monitor:MEASUREMENT_INTERVAL_S: Interval between checks of the conditions in the `pause` setting
  coterie_protocols.scheduling.runs.idle_runs:IDLE_DAYS_MAX:
    Time until a run or worker task without progress is cancelled. For one from a disconnected machine, it starts when
    that machine reconnects.

Machines:
  coterie_protocols.replica.finality.voter_selection:DEFAULT_VOTERS_MAX: Voters that are chosen automatically
  coterie_protocols.clock.decisions:VOTERS_MAX: Voters that you can choose
  coterie_protocols.replica.members.temporary_removal:ABSENCE_S: Absence after which a temporary machine is removed
  coterie.cluster.daemon_service:INVITE_VALID_S_MAX: Longest validity of an invitation
  coterie.cluster.members.membership:REPLACEMENT_VALID_S: Validity of the invitation for a replacement machine
  coterie.cluster.members.readable_secrets:BLOBS_READ_MAX:
    Latest runs that are searched for the secrets that a removed machine could read
  coterie.app.testnet.state:PEERS_MAX: Machines in a testnet
  coterie.settings.reloader:POLL_INTERVAL_S: Interval between checks of the settings file
  coterie.app.log:FILE_BYTES_MAX: Size at which `daemon.log` is rotated
  coterie.system.error_boundaries:RESTART_S_MAX: Longest delay before a failed background task restarts
  coterie.node.store.database:QUICK_CHECK_BYTES_MAX:
    Size up to which `coterie doctor` checks a stopped daemon's store completely
  coterie.api.routes.machine:JOBS_MAX: Jobs that `coterie policy log` lists
  coterie.cluster.debugging.paused_jobs:ACTION_CHARS_MAX: Length to which it records a command in a paused job

Network:
  coterie.node.network.transport.connection:KEEPALIVE_IDLE_S: Silence before TCP keepalives start
  coterie.node.network.reachability.monitor:UNREACHABLE_PROBE_INTERVAL_S:
    Interval between an unreachable machine's reachability tests, at first
  coterie.node.network.reachability.monitor:PROBE_INTERVAL_S: Longest interval between reachability tests
  coterie.node.network.connections.neighbors:COOLDOWN_S:
    Time before a public node that closed its connection is dialed again
  coterie.node.network.transport.window_growth:BASE_WINDOW_BYTES: Data in flight for one transfer
  coterie.node.network.transport.window_growth:WINDOW_BYTES_MAX:
    Data in flight on a fast link with a long round-trip time
  coterie.node.network.transport.window_growth:EXTRA_BYTES_MAX: Additional memory that this takes per connection
  coterie.node.transfer.link_speeds:LOCAL_RTT_S_MAX: Round-trip time up to which a machine counts as near
  coterie.node.transfer.nearby_copy:UPSTREAM_WAIT_S_MAX: Wait for a nearby machine that is downloading the same file
  coterie.node.transfer.nearby_copy:SILENCE_S_MAX: Silence of that machine that ends the wait
  coterie.node.transfer.blob_download:RESUME_DELAYS_S: Delays before an interrupted download is resumed
  coterie.node.store.blobs.partial_files:RETAINED_FILES_MAX: Unfinished downloads that survive a restart
  coterie.node.store.blobs.partial_files:RETAINED_S_MAX: Retention of an unfinished download

Disk and history:
  coterie.cluster.repair.repairer:AWAY_S_MAX: Absence after which a machine's copies of files are replaced
  coterie.cli.cluster.hand_over:HAND_OVER_S_MAX: Hand-over of a departing machine's files
  coterie.cluster.retention.collector:INTERVAL_S: Interval between cleanups
  coterie.cluster.retention.eviction:GRACE_PERIOD_MS:
    Time after its last use in which a file is never deleted, except for container images
  coterie.cluster.retention.eviction:CLOCK_JUMP_S: Jump of the system time that suspends deletion by age for a day
  coterie.node.store.blobs.reserve_file:SIZE_BYTES_MAX:
    Space that the daemon reserves so that it can delete files on a full disk
  coterie_protocols.clock.ops:RETAINED_RUNS_MAX:
    Old runs that are unfinished or pinned. Above this, the history is not pruned.
  coterie_protocols.replica.history.pruning:OFFLINE_MS_MAX: Time for which pruning waits for an offline machine
  coterie.node.peer.peer:PeerSettings.known_days:
    Time for which a machine keeps a run that an admin has pruned, from when it received it, unless `keep.days` is less

Polling and events:
  coterie.forge.sync.added_poller:PUBLIC_HOST_INTERVAL_S:
    Polling interval on github.com, codeberg.org and gitea.com, unless `github.interval_s` is set
  coterie.forge.sync.service:DISCOVERY_INTERVAL_S:
    Polling interval for patterns and for the owners in `github.owners`, unless `github.interval_s` is set
  coterie.forge.sync.added_list:ADDED_MAX: Repositories that a pattern matches, or that one machine adds for itself
  coterie.forge.sync.added_poller:STALL_S: Duration of a poll after which another machine takes over an added repository
  coterie.forge.sync.added_poller:COMPARISON_INTERVAL_S:
    Interval between full comparisons of a repository that seems unchanged. Each poll of an owner makes at most one.
  coterie.forge.sync.added_poller:RELEASE_CHECKS_PER_POLL_MAX:
    Repositories of an owner on Gitea or Forgejo that one poll checks for edited releases
  coterie.forge.sync.owner_activity:RETRY_S:
    Time for which each repository is polled separately after the owner's lists could not be read
  coterie.forge.events.pull_request_memory:WHOLE_LIST_INTERVAL_S:
    Time for which only the updated ones among many open pull requests are read
  coterie.forge.sync.poller:STALL_S: Time without progress after which another machine takes over an owner
  coterie.cluster.singleton_tasks:REJECTIONS_MAX:
    Consecutive rejections of its token after which a machine leaves an owner to the others
  coterie.cluster.singleton_tasks:STEP_DOWN_S: Time for which it does so
  coterie.forge.repositories.forge_queries:FAILED_QUERIES_MAX: Failed queries in one poll of an owner
  coterie.forge.repositories.forge_queries:OPEN_PULL_REQUESTS_MAX: Open pull requests that a poll reads
  coterie.forge.repositories.forge_queries:NEW_CLOSED_PULL_REQUESTS_MAX:
    Pull requests that a poll reads among those opened and closed since the previous poll
  coterie.forge.repositories.forge_queries:RECENT_ITEMS: Newest releases that a poll checks for changes
  coterie.forge.repositories.forge_queries:RELEASES_MAX: New releases that a poll reads
  coterie.forge.repositories.cursors:NOTE_CHARS_MAX: Full name of a ref. A push to a longer one starts nothing.
  coterie.forge.events.pushes:TAGS_PER_PUSH_MAX:
    Tags that appear or disappear between two polls. Above this, they start nothing.
  coterie.forge.events.reasons:RECORDS_MAX: Commits of a repository for which it is known why workflows did not start
  coterie.forge.events.reasons:RECORD_CHARS_MAX: All reasons for one commit. The remaining workflows are not listed.
  coterie.forge.events.reasons:REASON_CHARS_MAX: Reason why one workflow did not start
  coterie.forge.repositories.recorder:FORGE_LAG_S:
    Assumed lag of the forge's replicas. A change that follows another this closely waits, unless a webhook reports it.
  coterie.forge.repositories.recorder:BACKLOG_S_MAX:
    Delay of a new push behind a backlog of refs, and again behind one of pull requests
  coterie.forge.events.pushers:WAIT_S_MAX: Wait for the name of the person who pushed
  coterie.node.transfer.blob_copies:COPY_S_MAX: Wait for another machine to copy the files of an automatic run
  coterie.forge.events.absences:ABSENT_ANSWERS_MIN:
    Consecutive polls that must miss something before it counts as deleted
  coterie.forge.events.absences:ABSENT_S_MIN: Time that those polls must span
  coterie.forge.repositories.commit_workflows:UNAPPROVED_BYTES_MAX:
    Changed workflow files of an unapproved fork. Above this, approval is always requested.
  coterie.forge.repositories.commit_workflows:UNAPPROVED_S_MAX: Time to examine them, with the same effect
  coterie.forge.repositories.host_outages:RETRY_S_MAX:
    Time for which a called workflow's unavailable host is tried at each poll
  coterie.forge.repositories.host_outages:OUTAGE_MEMORY_S: Time without errors before that host is retried again
  coterie.forge.sync.webhook:DELIVERIES_MAX: Webhook deliveries that a daemon remembers until it stops
  coterie.forge.sync.refresher:REFRESH_S_MAX: Wait for a fetch before a schedule runs the last known commit
  coterie_protocols.scheduling.triggers.workflow_starter:TRIGGER_AGE_MS_MAX:
    Time after which a `workflow_run` event that no machine could start is dropped
  coterie_protocols.presence.member_clocks:SKEW_TOLERANCE_MS:
    Error of a machine's system time that schedules tolerate without a correction
  coterie_protocols.presence.member_clocks:READING_AGE_S_MAX:
    Time for which a machine's system time counts after its last heartbeat

Commit statuses and rate limits:
  coterie.forge.client.rate_limits:RESERVED_FRACTION: Share of each rate limit that polling leaves for other programs
  coterie.forge.client.transport:RATE_LIMIT_WAIT_S_MAX: Wait of a command for a rate limit to reset
  coterie.features.relay.job_quota:RESERVED_FROM_JOBS:
    Share of each rate limit that jobs leave for polling and statuses (status 403)
  coterie.forge.client.write_budget:HOUR_WRITES_MAX: Writes to GitHub per hour
  coterie.forge.client.write_budget:ASSURED_JOB_WRITES: Writes of jobs per hour that do not count toward that limit
  coterie.forge.client.write_budget:REQUIRED_WRITES: Writes per hour that are kept for required checks, if there are any
  coterie.forge.client.write_budget:RESERVED_WRITES:
    Writes per hour that jobs (status 429), comments and optional statuses always leave for results
  coterie.forge.reporting.senders:BRANCHES_MAX: Protected branches above which any status counts as possibly required
  coterie.forge.reporting.senders:RULES_AGE_S_MAX: Time until a changed branch rule affects which statuses come first
  coterie.forge.reporting.reconciler:HELD_RETRY_S: Interval between attempts to post a status that waits for writes
  coterie.forge.client.write_budget:MINUTE_WRITES_MAX: Writes to GitHub per minute
  coterie.forge.client.write_budget:MINUTE_RESERVED_WRITES: Writes per minute that jobs leave for results (status 429)
  coterie.forge.reporting.reports:SUMMARIZED_JOBS_MIN:
    Fewest jobs for which a run also gets a status for the whole workflow
  coterie.forge.reporting.senders:CHECK_ANNOTATIONS_MAX: Annotations of a check run. The most severe are kept.
  coterie.forge.reporting.reporter:STALL_S: Time without an answer from the forge after which another machine reports
  coterie.forge.reporting.reconciler:RETRY_S_MAX: Longest interval between attempts if no machine can report
  coterie.forge.reporting.reconciler:REJECTED_RETRY_S_MAX:
    Longest interval between attempts to post a status that the forge rejects as invalid
  coterie.forge.reporting.reconciler:CONTESTED_S:
    Time after a commit's last status in which a late write from a lost machine is repaired
  coterie.forge.reporting.reconciler:READ_BACK_INTERVAL_S: Interval at which that commit's statuses are read back
  coterie.forge.reporting.reporter:RECENT_MS:
    Time after which the statuses of a discovered repository's run are given up

Migration and self-hosted runners:
  coterie.features.migration.catch_up:SHADOWED_PULL_REQUESTS_MAX: Open pull requests that get a shadow run at the start
  coterie.features.migration.audit:AUDIT_INTERVAL_S: Interval between comparisons with the forge's rules and workflows
  coterie.features.migration.audit:AUDIT_INTERVAL_S_MIN: Delay of that comparison after a change to the default branch
  coterie.features.migration.audit:BRANCHES_MAX:
    Protected branches on GitHub. Above this, only `coterie repository migrate` compares the required checks.
  coterie.features.migration.audit:EXPIRY_NOTICE_S: Notice before a GitHub token expires
  coterie.features.relay.loops:ROUNDS_MAX:
    Rounds in a day after which a loop of pushes between the coterie and the forge's Actions is stopped
  coterie.features.runners.forge_queue:POLL_S: Interval between polls for queued jobs on Gitea and Forgejo
  coterie.features.runners.fleet:BACKOFF_S_MAX: Longest delay before a failed runner is replaced
  coterie.features.runners.autoscaler:SILENT_S_MAX: Time after which a queue that does not respond is reported

The job's token:
  coterie.actions.runner.service.gateway:CONNECTIONS_MAX: Concurrent requests of a job
  coterie.features.relay.api.api_relay:BODY_BYTES_MAX: Size of a JSON request
  coterie.features.relay.upstream:JSON_BYTES_MAX: Size of a JSON response
  coterie.features.relay.git.git_relay:REQUEST_BYTES_MAX: Size of a push
  coterie.features.relay.git.git_protocol:UPDATES_MAX: Refs that a push updates
  coterie.features.relay.git.lfs_relay:OBJECT_BYTES_MAX: Size of a Git LFS object
  coterie.features.relay.grant:TAG_LOCK_S_MAX: Wait of a release or a tag's deletion for its turn
  coterie.features.relay.side_effects:TAG_WAIT_S_MAX:
    Wait for Gitea or Forgejo to process a pushed tag before a draft release is created
  coterie.forge.events.job_pushes:OUTCOME_S_MAX: Time in which a change can count as the side effect of a job's request

Secrets and OpenID Connect:
  coterie.settings.sharing:VALUE_CHARS_MAX: Length of a shared setting, as JSON
  coterie_protocols.workflow.secrets.secret_validation:VALUE_BYTES_MAX: Size of a secret
  coterie_protocols.scheduling.authority.approval:APPROVERS_MAX: Approvers of an environment
  coterie.cluster.secrets.record_notes:PATTERN_CHARS_MAX: Length of the pattern of a shared secret, variable or rule
  coterie.cluster.secrets.job_values:RESEAL_WAIT_S_MAX: Wait of a job for its secrets to be encrypted for a new machine
  coterie.formats.masker:CHANCE_MATCH_CHARS_MAX:
    Length up to which a secret is not masked inside a hash or an ID
  coterie.features.oidc.signer:TOKEN_S: Validity of an OpenID Connect token
  coterie.actions.runner.service.identity_endpoint:REQUESTS_MAX: Tokens that a job can request
  coterie.node.ports.relay:AUDIENCE_CHARS_MAX: Length of a token's audience
  coterie.features.oidc.read_barrier:QUORUM_WAIT_S_MAX: Wait of a signer for a quorum
  coterie.cluster.oidc_signers:RETIRED_KEYS_MAX: Retired keys of a signer whose tokens have not yet expired

Notifications and comments:
  coterie.features.monitoring.settings:TARGETS_MAX: Notification targets of a machine
  coterie.features.monitoring.notifications.notifier:BATCH_WINDOW_S: Delay between a change and its message
  coterie.features.monitoring.notifications.notifier:INTERVAL_S_MIN:
    Shortest interval between messages. Changes within it are combined.
  coterie.features.monitoring.notifications.notification:HOURLY_MESSAGES_MAX: Messages per hour to a target
  coterie.features.monitoring.notifications.notification:CHANGES_MAX: Changes in a message
  coterie.features.monitoring.notifications.summarizer:TESTS_MAX: Failed tests of a job in a message
  coterie.features.monitoring.notifications.delivery:REQUEST_S_MAX: Timeout of a webhook or a ping
  coterie.features.monitoring.notifications.delivery:ATTEMPTS_MAX: Attempts to deliver a webhook or a ping
  coterie.features.monitoring.notifications.summarizer:PAGE_LINES_MAX: Lines of a failed step in a pull request comment
  coterie.features.people.comments:AGE_MS_MAX: Age after which a comment command is ignored
  coterie.features.people.comment_commands:COMMANDS_PER_POLL_MAX: Comment commands that one poll serves

Sign-in, run links and badges:
  coterie.features.people.web.sessions:SESSION_S: Duration of a session
  coterie.features.people.web.viewers:PERMISSION_S:
    Interval between lookups of a person's permission for a repository or a deployment
  coterie.features.people.web.viewers:ROUND_S_MAX:
    Wait for all of a person's permissions. The remaining repositories appear after a later request.
  coterie.features.people.web.server:CONNECTIONS_MAX: Connections. Above this, the oldest is closed.
  coterie.features.people.web.server:BODY_BYTES_MAX: Size of a request's body (status 413)
  coterie.features.people.web.limits:CLIENT_REQUESTS_PER_S: Requests of a person or link (status 429)
  coterie.features.people.web.limits:TOTAL_REQUESTS_PER_S:
    Requests of all people, and separately of all links (status 429)
  coterie.features.people.web.limits:BURST_S: Time whose allowance of requests or sign-ins can be used in one burst
  coterie.features.people.web.limits:LARGE_BYTES: Part of a response that counts as one request
  coterie.features.people.web.limits:COUNTED_BYTES_MAX: Size up to which a response is counted in that way
  coterie.features.people.web.sign_in:SIGN_INS_PER_S: Sign-ins (status 429)
  coterie.features.people.web.forge_usage:ACTIONS_PER_S:
    Reruns, cancellations, dispatches and approvals of a person (status 429)
  coterie.features.people.web.forge_usage:ACTIONS_BURST: Burst of those actions
  coterie.features.people.web.limits:CLIENT_BUILDS_MAX: Responses that are being built for a person or link (status 503)
  coterie.features.people.web.limits:BUILDS_MAX: Responses that are being built in total (status 503)
  coterie.features.people.web.limits:BUILD_S_MAX: Time to build a response (status 503)
  coterie.features.people.web.limits:UNSENT_BYTES_MAX:
    Total size of unread large responses, except downloads (status 503)
  coterie.features.people.web.routes:LINK_DOWNLOAD_BYTES_MAX: End of a log that a run link downloads

Commands, dashboard and test reports:
  coterie.cli.runs.head_runs:WAIT_S: Wait of `coterie watch` for a run to start
  coterie.cli.runs.head_runs:DISCOVERY_WAIT_S: That wait if the coterie has discovered repositories
  coterie.cli.runs.head_runs:RECENT_S: Time for which `coterie watch` still shows the finished runs of HEAD
  coterie.cli.runs.listing:LIMIT_MAX: Newest runs that `coterie list --user` and `--commit` search
  coterie.features.agents.tools:WAIT_S: Default wait of the MCP tool `wait_for_run`
  coterie.features.dashboard.sessions:TOKEN_S: Validity of a dashboard's sign-in URL
  coterie.cluster.runs.steps:RECORDS_BYTES_MAX:
    Summaries, annotations and test results of a run. Above this, the steps of the largest jobs are omitted.
  coterie.cluster.overview.log_index:HEADINGS_BYTES_MAX:
    Headings of the groups in a log. Further groups cannot be collapsed.
  coterie.actions.runner.reports.search:ENTRIES_MAX: Files and directories that are searched for a job's test reports
  coterie.actions.runner.reports.search:DEPTH_MAX: Depth of that search
  coterie.actions.runner.reports.junit:BYTES_MAX: Size of a job's test reports
  coterie_protocols.scheduling.tasks.step_records:TESTS_MAX: Tests in a job's reports
  coterie_protocols.scheduling.tasks.step_records:TEST_FILES_MAX: >-
    Files of a test suite that are divided among its shards. Further files run in every shard.
  coterie_protocols.workflow.planning.splits:ASSIGNED_CHARS_MAX: Length of the paths of all divided files in a run
  coterie.actions.runner.steps.skipped_files:ARGUMENTS_BYTES_MAX: >-
    Size of a shard's arguments for Vitest. The fastest files beyond it run in every shard.
  coterie_protocols.workflow.planning.splits:CALLS_MAX: Calls of reusable workflows in a run whose tests can be split
  coterie.cluster.runs.splitter:RUNS_SEARCHED_MAX: Earlier runs that are searched for the durations of test files
  coterie.cluster.runs.splitter:WAIT_S_MAX: Time that a submission waits for those durations
  coterie_protocols.scheduling.tasks.step_records:FAILED_TESTS_MAX: Failed tests of a job that are described
  coterie_protocols.scheduling.tasks.step_records:TEST_TEXT_CHARS_MAX: Length of a failed test's message
  coterie_protocols.scheduling.tasks.step_records:MESSAGE_CHARS_MAX: Length of a failed test's details
  coterie.cluster.overview.insights.flaky_tests:RUNS_COMPARED_MAX:
    Newest trusted runs that are compared to find flaky tests
  coterie.cluster.overview.home:FAILURES_SHOWN: Broken default branches, and failing pull requests, on the home page
  coterie.cluster.overview.home:PULL_REQUESTS_INSPECTED_MAX:
    Newest failing pull requests that are searched for those of a signed-in person
  coterie.cluster.overview.home:APPROVALS_INSPECTED_MAX: Newest runs whose approvals the home page offers
  coterie.features.people.web.routes:APPROVAL_LOOKUPS_MAX: The same for a signed-in person
  coterie.cluster.overview.home:DEPLOYMENTS_INSPECTED_MAX:
    Newest runs of a repository, apart from pull requests, whose deployments the home page shows
  coterie.cluster.overview.breakages:COMMITS_SHOWN: Commits that are listed as the cause of a broken branch
  coterie.cluster.overview.insights.deployments:WAITING_SHOWN: Waiting deployments that are listed for a repository
  coterie.cluster.overview.insights.deployments:UNFINISHED_INSPECTED_MAX:
    Newest unfinished runs of a repository that are searched for waiting deployments
  coterie.cluster.overview.insights.timings:SAMPLES_MAX: Runs from which timings are computed

Task queue and Python workflows:
  coterie.node.peer.worker_tasks:WORKERS_MAX: Workers on a machine
  coterie.api.guard:BODY_BYTES_MAX: Size of a request to the control socket, and thus of a task's input or output
  coterie.cluster.tasks.job_tasks:JOB_TASKS_MAX: Tasks that a job can submit
  coterie_protocols.priority_queue:AGING_S: Waiting time after which a task's priority number decreases by 1
  coterie.engine.settings:EngineSettings.result_bytes_max:
    Default size of a stored result of a Python step, and of all results of one `map` (`EngineSettings`)
  coterie.engine.nested_handles:OBJECTS_MAX:
    Objects of each argument of a Python step that are searched for placeholders
