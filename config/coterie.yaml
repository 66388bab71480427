# All daemon settings, with their default values. Change one with `coterie config set NAME VALUE`, or edit
#   ~/.config/coterie/coterie.yaml   for a daemon that runs as your user, or
#   /etc/coterie/coterie.yaml        for the system service,
# or pass another file with --config. Environment variables override the file (for example COTERIE_LEASE_S=3; separate
# list items with commas), and command-line options override both. null selects a default that depends on the machine.

# Paths and name

# Directory for the machine's key, the clock (the coterie's replicated history), stored files, logs and workspaces.
# null: $STATE_DIRECTORY under systemd, /var/lib/coterie for root, otherwise $XDG_STATE_HOME/coterie
# (~/.local/state/coterie).
data_dir: null
# Path of the control socket, at most 107 bytes long. Anyone who can open the socket controls this daemon.
# null: control.sock in $RUNTIME_DIRECTORY under systemd, in /run/coterie for root, otherwise in
# $XDG_RUNTIME_DIR/coterie.
socket: null
# Unix group whose members can use the control socket, and can therefore run any command as the daemon's user. The
# daemon's user must be in this group. "": only the daemon's user and root have access.
socket_group: ""
# Display name of this machine, at most 64 characters long. null: the hostname.
name: null

# Incoming connections

# Multiaddrs (libp2p addresses) to listen on. Port 0 selects any free port. TCP and WebSocket are supported. For
# machines whose firewall allows only web traffic, listen on /ip4/127.0.0.1/tcp/8411/ws behind a reverse proxy, and
# add the proxy's address, such as /dns4/ci.example.com/tcp/443/wss, to `announce`.
# Unless you set this, the daemon also listens on /ip6/::/tcp/7411 where the machine has IPv6.
listen:
  - /ip4/0.0.0.0/tcp/7411
# Multiaddrs to advertise instead of the `listen` addresses, for example a port that a router forwards to this
# machine.
announce: []
# Whether to request port forwarding from the router (with PCP, NAT-PMP or UPnP) while the daemon is running.
port_mapping: true
# Which peers this machine relays connections for, if it is reachable itself: `members` (those behind routers that
# block incoming connections), `anyone` (also non-members, for up to 2 minutes and 256 KiB in each direction) or
# `nobody`.
relay_for: members
# Limit on the rate at which this machine sends files and logs to other machines, and separately on the rate at
# which it receives them. Example: 2MB, which is 16 Mbit/s. At least 250kB. null: no limit.
transfer_bytes_per_s_max: null
# IP addresses, address ranges (such as 192.0.2.0/24) and peer IDs to block, for both incoming and outgoing
# connections.
deny: []
# Key file of a private network, in the format that IPFS nodes use. Peers without the key receive no response, and
# this machine cannot communicate with public nodes. null: swarm.key in data_dir, if that file exists.
network_key: null

# Peer discovery, used when the stored addresses of other machines do not work

# Peers to try first: multiaddrs of the coterie's machines or of your own IPFS nodes. Each must end with /p2p/
# and the peer ID.
bootstrap: []
# Whether to discover the coterie's machines on the local network with mDNS. Other hosts on that network see
# an unnamed libp2p node.
local_discovery: true
# Whether to use public infrastructure to find other machines: public IPFS nodes, their DHT and relays, and
# services that report this machine's public IP address. They learn its address, but nothing about the coterie.
# null: enabled, unless the daemon listens only on loopback addresses.
public_network: null
# The IPFS nodes through which to join the DHT. With `public_network: false`, only the nodes that are not in this
# default list are used.
ipfs_nodes:
  - /dnsaddr/bootstrap.libp2p.io/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN
  - /dnsaddr/bootstrap.libp2p.io/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa
  - /dnsaddr/bootstrap.libp2p.io/p2p/QmbLHAnMoJPWSCR5Zhtx6BHJX9KiKNN6tpvbUcqanj75Nb
  - /dnsaddr/bootstrap.libp2p.io/p2p/QmcZf59bWwK5XFi76CZX8cbJ4BhTzzA3gU1ZjYZcYW3dwt
  - /dnsaddr/va1.bootstrap.libp2p.io/p2p/12D3KooWKnDdG3iXw9eTFijk3EWSunZcFi54Zka4wmtqtt6rPxc8
# Services that are queried once an hour for this machine's public IP address. Two of them must agree. An empty
# list disables the queries.
ip_services:
  - https://api.ipify.org
  - https://api6.ipify.org
  - https://checkip.amazonaws.com
  - https://icanhazip.com
  - https://ifconfig.me/ip
# DNS server that resolves the hostnames in the addresses above. Example: 192.0.2.53. null: the system's
# resolver.
dns_server: null

# Jobs that this machine accepts

# Additional `runs-on` labels of this machine. Every machine already has the label self-hosted and labels for its
# operating system (linux) and CPU architecture (x64 or arm64).
labels: []
# Labels of GitHub-hosted runners whose jobs this machine also accepts. Remove them if steps written for those
# runners would not work here. If the list contains ubuntu-24.04, a machine with an ARM CPU also accepts
# ubuntu-24.04-arm. ubuntu-latest includes ubuntu-slim and ubuntu-26.04. A machine that is not x64 leaves the x64
# labels to the x64 machines, if any offers them, unless you change this list or repeat a label in `labels`.
stands_in_for:
  - ubuntu-latest
  - ubuntu-24.04
  - ubuntu-22.04
# Maximum number of concurrent tasks (usually one job each) on this machine. 0: run no tasks. null: the number of
# CPUs.
slots: null
# The CPUs that all jobs together may reserve with labels such as cpu-8. null: the number of CPUs.
machine_cpus: null
# The memory that all jobs together may reserve with labels such as memory-16gb. null: seven eighths of the
# memory.
machine_memory: null
# When this machine takes no new jobs. Running jobs continue. See docs/guides/resources.md.
pause:
  # Pause while the machine runs on battery.
  on_battery: false
  # Pause while programs other than jobs use more than this percentage of all CPUs, such as 50.
  above_cpu_percent: null
  # Pause outside this range of local times, such as 19:00-07:00.
  outside_hours: null
# Restricts which jobs this machine runs (docs/operation/policy.md). An omitted key allows everything, and a key
# that is set allows only the listed values. `*` matches any text. To test a workflow, run `coterie policy check
# FILE`.
#   submitters: [ci-server, 12D3KooW…]      # machines, by name or peer ID
#   repositories: [github.com/acme/*]       # including the host; without a remote, use the directory name
#   refs: [refs/heads/main, refs/tags/v*]   # branches and tags
#   actions: [actions/*, acme/deploy@v2]    # actions and reusable workflows from other repositories
#   pinned: true                            # require a full commit hash for actions, and a digest for images
#   labels: [gpu]                           # only jobs that request one of these labels
#   events: [push, schedule]                # only runs that these events triggered
#   tags: [web-scraping]                    # only workflows with one of these tags; see `coterie workflow tags`
#   network: none                           # only jobs without network access: `runs-on: [self-hosted, offline]`
#   shells: false                           # no debug runs, whose failed jobs accept a `coterie shell`
#   untrusted: false                        # no jobs from forks or Dependabot
# `limits` restricts how much of this machine each other machine can use. When one reaches a limit, its tasks wait
# or run elsewhere. The defaults guard against a machine that floods the coterie; normal use does not reach
# them.
#   limits:
#     disk: 20GiB     # space for its events, source trees, plans, logs, artifacts and caches. Default: half
#                     # of the available space (what is free, plus what the coterie already uses), which leaves the
#                     # other half for this machine and the others
#     queued: 2000    # tasks queued here at a time. The default exceeds normal use but keeps sorting fast
#     running: 4      # tasks running at a time. Default: all slots, as machines with fewer running tasks go first
# `allow` lists the repositories whose tagged workflows this daemon registers automatically when it finds them (see
# the `github` setting). Default: none. An entry that has no @BRANCH or @TAG suffix matches only the default branch.
#   allow: [acme/app, acme/*@main, git.example.org/team/tool@*]
policy: {}

# Scheduling. Use the same values on every machine in a coterie.

# Lease duration in seconds: how long a machine's claim on a task remains valid without a heartbeat from it.
# Another machine takes over after 1.25 leases. A shorter lease detects a failed machine sooner, but also reassigns
# more tasks from machines that were only slow.
lease_s: 12.0
# Seconds between heartbeats. With more than 64 machines online, the interval grows in proportion to their
# number.
presence_interval_s: 10.0
# Machines are ranked for each task. Each waits this many seconds longer than the one ranked before it, and
# then claims the task if it is still unclaimed.
stagger_s: 0.5
# Seconds to wait for competing claims before starting a claimed task, if the membership has just changed.
settle_s: 0.25
# What this machine does with a running task if it cannot reach any other machine before its lease expires:
# `continue` (the task may run twice, and only one result is used) or `stop` (the task's steps are killed, and this
# machine starts no task until another one responds).
when_isolated: continue

# Stopping tasks and the daemon

# What happens to running tasks when the daemon shuts down. `release`: they are released immediately, so that other
# machines can run them. `finish`: they get three seconds to finish, and are released after that.
shutdown: release
# Grace period in seconds for stopping a step. The step receives SIGINT first, SIGTERM after three quarters of the
# period, and SIGKILL at the end.
grace_s: 10.0

# Job isolation (docs/concepts/isolation.md). A workflow cannot weaken these settings. Each job's log shows the
# isolation level.

# How jobs are isolated from this machine.
# auto: use the first of bwrap, landlock and host that works here. `coterie doctor` shows which level is used, and why
#   a stronger level is unavailable. If only host works, this machine runs only its own jobs.
# bwrap: each job runs in its own namespaces, as with bubblewrap. Home directories and this daemon's data are hidden,
#   and /tmp and the process list are private. Changes outside the workspace, such as those made by
#   `sudo apt-get install`, are visible only to that job.
# landlock: Landlock denies access to the files that bwrap hides. Other processes are visible. /tmp is not writable,
#   but $TMPDIR is.
# host: no sandbox. Each job has its own workspace, HOME and TMPDIR, and has all the privileges of the daemon's user.
# walled: require a sandbox. Use bwrap, or fall back to landlock. If neither works, this machine accepts no jobs but
#   otherwise operates normally. The log, `coterie status` and `coterie doctor` explain how to enable a sandbox.
# This setting does not apply to `coterie: 1` files that `coterie submit` sends directly to this daemon.
# Their steps run as the daemon's user, because anyone who can submit them already has that user's privileges. With
# --placement, their steps run as ordinary jobs and are isolated.
isolation: auto
# Directories inside a home directory that sandboxed steps can read. Directories in the daemon's PATH are always
# readable, as are the toolchains of version managers, such as ~/.rustup and ~/.nvm. `coterie doctor` lists them.
isolation_shows: []
# Directories that jobs with the label `volume-NAME` find in $COTERIE_VOLUME_NAME, and that other sandboxed jobs
# cannot see. `read` and `write` list repositories and machines. See docs/guides/volumes.md.
#   models: {path: /srv/models, write: [ci-server], read: [github.com/acme/*]}
volumes: null
# Isolation of jobs from forks and Dependabot. To refuse such jobs, use `untrusted: false` in `policy`.
# strict: the bwrap level, without your files, local networks or containers (needs slirp4netns and nftables). A
#   machine that cannot provide this declines the jobs.
# standard: the same as for other jobs. Use it only on a disposable machine.
untrusted_isolation: strict
# Directories that jobs in the strict sandbox can read, in addition to the system directories and toolchains.
untrusted_shows: []
# Local hosts and networks that jobs in the strict sandbox can reach, in addition to name servers and package
# mirrors, such as [10.1.0.0/16, db.lan:5432, localhost:8080].
untrusted_reaches: []
# Network access for steps. A job can always opt out of network access with `runs-on: [self-hosted, offline]`.
# true: each job has its own ports if possible (needs slirp4netns and nftables), and also reaches the TCP servers on
#   this machine's 127.0.0.1.
# shared: steps share this machine's network and its ports.
# own: each job has a private network, with outbound access through slirp4netns. Requires
#   the bwrap level. The job can listen on any port and reach its own services, but cannot reach this machine's
#   127.0.0.1.
# false: no network access.
job_network: true
# Further variables of the daemon's environment that steps inherit, such as [CCACHE_DIR, "SCCACHE_*"]. Proxies,
# certificates and package mirrors are always inherited. Every job can read these values, and logs do not mask them.
# Jobs in the strict sandbox get the password in a proxy variable only if that variable is listed here.
job_env: []
# Whether steps also get the passwords and tokens of this machine's package mirrors. Every job can then read them,
# except in the strict sandbox.
job_mirror_credentials: false
# Whether sandboxed jobs without a `gpu` label can open /dev/dri, for video encoding or rendering. See
# docs/guides/resources.md.
job_graphics: true
# The tool cache, in which setup actions such as ruby/setup-ruby look for TOOL/VERSION/ARCH. Sandboxed jobs cannot
# modify it. null: $RUNNER_TOOL_CACHE, or else `tools` in the data directory. /opt/hostedtoolcache is also searched.
job_tool_cache: null

# Resource limits per job. If a job exceeds a limit, the step fails and its log identifies the limit. Specify sizes
# in bytes or with a unit, such as 8GiB.

# Number of CPUs. 0: all CPUs. Steps always run at a lower priority (nice 10), so that the daemon can send
# heartbeats.
job_cpus: 0.0
# Maximum memory. null: seven eighths of this machine's memory.
job_memory: null
# Maximum disk space for the job's files, including its /tmp. null: half of the free space when the job starts.
job_disk: null
# Maximum number of concurrent processes.
job_processes: 4096
# Maximum number of open files per process.
job_files: 65536

# Container engine for job containers, service containers and container actions: podman, docker, none, or auto (the
# first engine that responds). If an engine is available at startup, this machine gets the label `containers`. With
# Podman, a sandboxed job runs them inside its sandbox if possible; see docs/guides/docker.md. Otherwise, its
# containers are unprivileged and cannot mount this machine's directories, but anyone who can use Docker can still
# become root with a specially crafted image.
container_engine: auto
# Whether the images of sandboxed jobs are pulled with this user's registry logins (`docker login`). Trusted jobs
# can then read every image that the user can. Jobs from forks and Dependabot never get the logins.
container_credentials: false

# Gossip

# Minimum number of seconds between announcements (status messages to the other machines). Changes within this
# interval are batched into one announcement.
announce_interval_s: 0.1
# Seconds between synchronizations with a random machine. Synchronization recovers events that gossip did not
# deliver.
anti_entropy_interval_s: 30.0

# IPFS

# Non-members that can download this machine's blobs (artifacts, logs and source trees) with Bitswap: either the
# peer IDs of your IPFS nodes (see `ipfs id`), or `anyone` to allow every peer that knows a blob's CID.
# `coterie blob get` also requests blobs from the listed nodes.
blob_readers: []

# Watched Git repositories (coterie repository watch)

# Seconds between polls of each added or watched repository. For an added repository on a forge, `interval_s` in
# `github` takes precedence if it is set. Otherwise, github.com, codeberg.org and gitea.com get at least 15 seconds.
repository_interval_s: 5.0

# Integration with GitHub, Gitea and Forgejo (docs/guides/repositories.md). One machine polls for the whole
# coterie. A tagged workflow runs only if `allow` in `policy` lists its repository. The access token comes from
# GH_TOKEN or `gh auth token`. It is stored only by `coterie repository add --with-token`.
#   owners: [acme, https://git.example.org/team]   # users and organizations to poll; if empty, nothing is polled
#   interval_s: 60                                 # seconds between polls
#   webhook: 0.0.0.0:8099                          # address for webhook deliveries, which only shorten the wait for
#                                                  # the next poll; sign them with `webhook_secret`
#   report: true                                   # report the status of runs on pushed commits and pull requests
#   pull_requests: true                            # also run the pull requests, merge queues and releases of `owners`
#   pull_request_target: true                      # with `pull_requests`, also serve the event `pull_request_target`
#   job_tokens: true                               # give jobs of discovered and watched repositories a `github.token`
#   commit_comments: true                          # explain a failed run in a commit comment on GitHub
#   app_id: 123456                                 # ID and private key of your GitHub App. With these, annotations
#   app_key: /etc/coterie/app.pem                  # appear on the source lines that they refer to
#   app_host: github.com                           # the only host to which the App authenticates
#   runner_dir: /opt/actions-runner                # the extracted runner program; required on machines that run
#                                                  # runners
# The coterie can also provide self-hosted runners for jobs that are queued on GitHub. One machine polls each
# queue.
#   runners:                                       # the queues to serve; use the same list on several machines
#     - owner: acme                                # an organization, or a single repository such as acme/app
#       label: coterie                             # the label that jobs specify in `runs-on`
#       max: 10                                    # maximum number of concurrent runners. Default: the number of
#                                                  # slots
#       p2p: false                                 # let runners use all slots. By default, up to half of the slots
#                                                  # are reserved for the coterie's own jobs
#       allow_public: true                         # also serve public repositories, so anyone's pull request can run
github: {}
# The secret with which the forge signs its deliveries to the `webhook` address in `github`.
webhook_secret: ""

# Limits

# Maximum number of messages that can wait to be processed before senders are slowed down.
inbox_max: 1024
# Maximum size in bytes of a single blob (a stored file, such as a source tree). Default: 2 GiB.
blob_bytes_max: 2147483648
# Retention of logs, artifacts, source trees and caches on this machine (docs/operation/disk.md). Files of
# unfinished runs, of registered workflows and of runs pinned with `coterie workflow keep` never expire. `coterie
# disk` shows the usage.
#   days: 30       # delete files this many days after their last use, and prune runs this long after they finished
#   disk: 20%      # maximum total size, such as 50GiB, or a percentage of the free space plus the space that these
#                  # files already use. Above the limit, the oldest and largest files are deleted first. Container
#                  # images may use half of it, or more if the other files leave more
# `keep: all` keeps everything indefinitely.
keep: {}
# Whether trusted jobs on this machine may download the artifacts of other repositories' runs.
artifacts_across_repositories: false
# Maximum total size in bytes of the caches on this machine, including the ~/.cache of commands (10 GiB). The least
# recently used caches are evicted first.
cache_bytes_max: 10737418240
# Maximum size in bytes of the stored output of one attempt of a task (1 GiB). Must not exceed blob_bytes_max.
log_bytes_max: 1073741824

# Sources of actions from other repositories. The first source that has an action is used. The built-in actions
# (checkout, upload-artifact, download-artifact, cache, setup-python, setup-node, setup-go, setup-java and setup-uv)
# need no source, but a local directory can override them.

# Local directories that replace specific versions of actions, such as {me/tool@v1: /home/me/tool}.
action_overrides: {}
# Directory that contains Git repositories, bare or not, named OWNER/NAME or OWNER/NAME.git. null: no mirrors.
action_mirrors: null
# Whether jobs from forks and Dependabot may use the overrides and mirrors too. They can then read all of their
# files.
action_mirrors_public: false
# Base URL for fetching actions with Git. /OWNER/NAME is appended to it. An empty value disables fetching.
action_url: https://github.com
# Whether to fetch the actions of trusted jobs with this user's Git credentials, such as helpers and SSH keys.
# Their workflows can then read every repository on that server that the user can read.
action_credentials: false
# Directory in which fetched actions are cached for reuse and for offline use. null: actions/ in data_dir.
action_cache: null
# Whether jobs run without pins if .github/workflows/actions.lock has an unknown version. false: they fail.
action_lock_ignore_unknown: false
# Actions that this machine skips, in any version, such as [codecov/*, github/codeql-action]. `*` matches any
# text.
skip_actions: []
# Whether runs that start on this machine skip the Windows and macOS jobs that no machine can run. null: only runs
# of repositories that were added with `coterie repository add`.
skip_other_platforms: null

# The engine, which runs Python workflows and `coterie: 1` files on this machine. One such run is called an
# execution.

# Maximum number of steps that run concurrently, across all executions. null: the number of CPUs, but at least
# 2.
engine_steps: null
# Maximum number of unfinished executions. Additional submissions are rejected.
engine_queue_max: 1000
# Total resources that running steps can reserve, such as {cpu: 4, memory: 8GiB}. Other names define custom
# resources. null: this machine's CPUs and memory.
engine_resources: null
# Durability of step results. strict: results that were reported as complete survive a power failure. relaxed:
# results survive a daemon crash, but a power failure may lose the results of the last few steps, which then run
# again.
engine_durability: strict
# Number of days after which finished executions are deleted.
engine_keep_days: 30.0
# Maximum disk space in bytes for executions (4 GiB). Above the limit, the executions that finished earliest are
# deleted. Execution logs have a separate limit of the same size. Above that limit, the oldest logs are emptied.
engine_keep_bytes: 4294967296
# Endpoint for exporting traces with OTLP over HTTP, such as http://127.0.0.1:4318. Requires
# the OpenTelemetry SDK, which `make install` includes. An empty value disables the export.
otel_endpoint: ""

# Read-only links to single runs, for teammates who have no daemon (docs/guides/notifications.md). Commit statuses
# and notifications carry these links. One machine with this setting is enough for the whole coterie.
#   url: https://ci.example.org  # the URL at which browsers reach `address`, usually through a reverse proxy with TLS
#   address: 127.0.0.1:7413      # where this machine listens, with plain HTTP
#   sign_in:                     # lets people sign in at `url` with an OAuth application (docs/guides/sign-in.md)
#     forge: https://git.example.org
#     client_id: 0f1e2d3c
#     client_secret_file: /var/lib/coterie/oauth-secret   # or `client_secret`, with the secret itself
run_links: {}

# The daemon's log, which is written to standard error

# debug, info, warning or error
log_level: info
# auto (colored output on a terminal, otherwise key=value lines), console or json
log_format: auto

# The web dashboard of `coterie dashboard` (docs/guides/dashboard.md). Only users of this machine can reach it.
#   address: 127.0.0.1:7412   # if the port is in use, any free port is selected
#   enabled: true             # serve the dashboard from startup. Default: only after `coterie dashboard` has been run
#   hosts: [ci.example.com]   # hostnames under which a reverse proxy on this machine forwards requests to the
#                             # dashboard
dashboard: {}

# TCP endpoint for Prometheus, which cannot scrape Unix sockets (docs/operation/service.md). Disabled unless
# `address` is set.
#   address: 127.0.0.1:9411                  # metrics are served at /metrics
#   token_file: /etc/coterie/metrics.token   # token that Prometheus must send. Default: a generated metrics.token in
#                                            # data_dir
#   certificate: /etc/coterie/tls.pem        # TLS certificate and key in PEM format. Both are required if other
#   key: /etc/coterie/tls.key                # machines can reach the address
metrics: {}

# Whether to show the failing log lines of a pull request in one comment: `always`, `never`, or `auto`, which
# comments only on private repositories, and only if no machine serves run links.
pull_request_comments: auto

# Targets to notify when a previously successful workflow fails, and when it succeeds again
# (docs/guides/notifications.md). Webhooks are built in. Chat, phone and email targets require the Python package
# Apprise. The URLs are treated as secrets, and are shown only in abbreviated form.
#   - https://alerts.example.com/hook       # receives a JSON document
#   - env:SLACK_URL                         # read the URL from this environment variable of the daemon
#   - file:/etc/coterie/phone               # read the URL, such as ntfy://ntfy.example.com/on-call, from this file
#   - {url: "https://…", secret: "…"}       # sign requests like GitHub webhooks; env: and file: also work here
#   - {url: "slack://…", refs: [refs/heads/main], events: [schedule, push]}  # only matching runs; also `repositories`
notify: []

# Dead man's switch: pings to an external monitoring service, which raises an alert when the pings stop
# (docs/guides/notifications.md). The URLs are treated as secrets, and can be given as env:NAME or file:PATH.
#   coterie: https://hc-ping.com/UUID           # pinged every minute, by one machine for the whole coterie
#   schedules:                                  # pinged when a registered workflow starts, succeeds or fails
#     nightly: https://hc-ping.com/UUID         # the key is the name that `coterie workflow registered` shows
#     "*": https://hc-ping.com/KEY/{workflow}   # all other workflows
pings: {}
