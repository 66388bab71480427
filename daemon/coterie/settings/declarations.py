"""Declares the settings of the core. `model.py` describes the form of a declaration."""

import socket
from typing import Annotated, Final, Literal

from pydantic import Field

from coterie.formats.blob_sizes import DEFAULT_BLOB_BYTES_MAX
from coterie.formats.secret_url import is_http
from coterie.settings.github_setting import GitHubConfig, GitHubSetting
from coterie.settings.job_defaults import ACTION_URL, JOB_FILES, JOB_PROCESSES
from coterie.settings.keep_setting import KeepConfig, KeepSetting
from coterie.settings.model import LOCAL_RUNS, Live, RestartFor, SettingsModel, Shared
from coterie.settings.pause_setting import PauseConfig, PauseSetting
from coterie.settings.policy_setting import PolicyConfig, PolicySetting
from coterie.settings.run_links_setting import (
    RunLinksConfig,
    RunLinksSetting,
)
from coterie.settings.settings_fields import (
    NAME_CHARS_MAX,
    AbsolutePath,
    ActionDirectories,
    ActionPatterns,
    Amounts,
    AnnounceAddresses,
    BlobReaders,
    Cores,
    Days,
    DeniedPeers,
    Destinations,
    Directories,
    DnsServer,
    GitAddress,
    HiddenText,
    HttpAddress,
    HttpsAddresses,
    Integer,
    JobNetwork,
    Labels,
    ListenAddresses,
    Name,
    PeerAddresses,
    Seconds,
    Size,
    SocketPath,
    VariablePatterns,
)
from coterie.settings.volumes_setting import VolumesSetting
from coterie.system.locations import (
    get_default_data_dir,
    get_default_socket,
)
from coterie.system.machine import compute_usable_memory, count_cpus, get_machine_resources
from coterie_protocols.sync.messages import ANNOUNCED_CLAIMS_MAX

SLOTS_MAX: Final = ANNOUNCED_CLAIMS_MAX
"""The maximum number of slots. It is limited because each heartbeat lists the claims that it renews."""
ENGINE_STEPS_MAX: Final = 4096
IPFS_NODES: Final = (
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmbLHAnMoJPWSCR5Zhtx6BHJX9KiKNN6tpvbUcqanj75Nb",
    "/dnsaddr/bootstrap.libp2p.io/p2p/QmcZf59bWwK5XFi76CZX8cbJ4BhTzzA3gU1ZjYZcYW3dwt",
    "/dnsaddr/va1.bootstrap.libp2p.io/p2p/12D3KooWKnDdG3iXw9eTFijk3EWSunZcFi54Zka4wmtqtt6rPxc8",
)
"""The public DHT bootstrap nodes that Kubo uses (see its config/bootstrap_peers.go)."""
IP_SERVICES: Final = (
    "https://api.ipify.org",
    "https://api6.ipify.org",
    "https://checkip.amazonaws.com",
    "https://icanhazip.com",
    "https://ifconfig.me/ip",
)
"""Services that report this machine's public IP address, run by independent operators.

The first two are the IPv4 and IPv6 endpoints of the same service.
"""
_SHARED_ACTION_URL: Final = Shared(
    is_for_all=True,
    is_secret=lambda url: "@" in url or "?" in url,
    find_problem=lambda url: "" if is_http(url) else "must start with https:// or http://",
)


def _get_default_name() -> str:
    return (socket.gethostname().split(".")[0] or "peer")[:NAME_CHARS_MAX]


def _get_default_slots() -> int:
    return min(count_cpus(), SLOTS_MAX)


def _get_default_engine_steps() -> int:
    return max(2, count_cpus())


class CoreSettings(SettingsModel, defer_build=True):
    """The settings that belong to no feature. Name suffixes give the units."""

    # Paths and name

    data_dir: Annotated[AbsolutePath, LOCAL_RUNS] = Field(default_factory=get_default_data_dir)
    """Directory for the machine's key, the clock (the coterie's replicated history), stored files, logs and workspaces.
    null: $STATE_DIRECTORY under systemd, /var/lib/coterie for root, otherwise $XDG_STATE_HOME/coterie
    (~/.local/state/coterie)."""
    socket: Annotated[SocketPath, LOCAL_RUNS] = Field(default_factory=get_default_socket)
    """Path of the control socket, at most 107 bytes long. Anyone who can open the socket controls this daemon.
    null: control.sock in $RUNTIME_DIRECTORY under systemd, in /run/coterie for root, otherwise in
    $XDG_RUNTIME_DIR/coterie."""
    socket_group: str = ""
    """Unix group whose members can use the control socket, and can therefore run any command as the daemon's user. The
    daemon's user must be in this group. "": only the daemon's user and root have access."""
    name: Annotated[Name, LOCAL_RUNS] = Field(default_factory=_get_default_name)
    """Display name of this machine, at most 64 characters long. null: the hostname."""

    # Incoming connections

    listen: ListenAddresses = ("/ip4/0.0.0.0/tcp/7411",)
    """Multiaddrs (libp2p addresses) to listen on. Port 0 selects any free port. TCP and WebSocket are supported. For
    machines whose firewall allows only web traffic, listen on /ip4/127.0.0.1/tcp/8411/ws behind a reverse proxy, and
    add the proxy's address, such as /dns4/ci.example.com/tcp/443/wss, to `announce`.
    Unless you set this, the daemon also listens on /ip6/::/tcp/7411 where the machine has IPv6."""
    announce: AnnounceAddresses = ()
    """Multiaddrs to advertise instead of the `listen` addresses, for example a port that a router forwards to this
    machine."""
    port_mapping: bool = True
    """Whether to request port forwarding from the router (with PCP, NAT-PMP or UPnP) while the daemon is running."""
    relay_for: Literal["members", "anyone", "nobody"] = "members"
    """Which peers this machine relays connections for, if it is reachable itself: `members` (those behind routers that
    block incoming connections), `anyone` (also non-members, for up to 2 minutes and 256 KiB in each direction) or
    `nobody`."""
    transfer_bytes_per_s_max: Size | None = Field(default=None, ge=250_000, le=1024**4)
    """Limit on the rate at which this machine sends files and logs to other machines, and separately on the rate at
    which it receives them. Example: 2MB, which is 16 Mbit/s. At least 250kB. null: no limit."""
    deny: DeniedPeers = ()
    """IP addresses, address ranges (such as 192.0.2.0/24) and peer IDs to block, for both incoming and outgoing
    connections."""
    network_key: AbsolutePath | None = None
    """Key file of a private network, in the format that IPFS nodes use. Peers without the key receive no response, and
    this machine cannot communicate with public nodes. null: swarm.key in data_dir, if that file exists."""

    # Peer discovery, used when the stored addresses of other machines do not work

    bootstrap: PeerAddresses = ()
    """Peers to try first: multiaddrs of the coterie's machines or of your own IPFS nodes. Each must end with /p2p/
    and the peer ID."""
    local_discovery: bool = True
    """Whether to discover the coterie's machines on the local network with mDNS. Other hosts on that network see
    an unnamed libp2p node."""
    public_network: bool | None = None
    """Whether to use public infrastructure to find other machines: public IPFS nodes, their DHT and relays, and
    services that report this machine's public IP address. They learn its address, but nothing about the coterie.
    null: enabled, unless the daemon listens only on loopback addresses."""
    ipfs_nodes: PeerAddresses = IPFS_NODES
    """The IPFS nodes through which to join the DHT. With `public_network: false`, only the nodes that are not in this
    default list are used."""
    ip_services: HttpsAddresses = IP_SERVICES
    """Services that are queried once an hour for this machine's public IP address. Two of them must agree. An empty
    list disables the queries."""
    dns_server: DnsServer | None = None
    """DNS server that resolves the hostnames in the addresses above. Example: 192.0.2.53. null: the system's
    resolver."""

    # Jobs that this machine accepts

    labels: Annotated[Labels, Live.OFFER] = ()
    """Additional `runs-on` labels of this machine. Every machine already has the label self-hosted and labels for its
    operating system (linux) and CPU architecture (x64 or arm64)."""
    stands_in_for: Annotated[Labels, Live.OFFER] = ("ubuntu-latest", "ubuntu-24.04", "ubuntu-22.04")
    """Labels of GitHub-hosted runners whose jobs this machine also accepts. Remove them if steps written for those
    runners would not work here. If the list contains ubuntu-24.04, a machine with an ARM CPU also accepts
    ubuntu-24.04-arm. ubuntu-latest includes ubuntu-slim and ubuntu-26.04. A machine that is not x64 leaves the x64
    labels to the x64 machines, if any offers them, unless you change this list or repeat a label in `labels`."""
    slots: Annotated[Integer, Live.OFFER, LOCAL_RUNS] = Field(default_factory=_get_default_slots, ge=0, le=SLOTS_MAX)
    """Maximum number of concurrent tasks (usually one job each) on this machine. 0: run no tasks. null: the number of
    CPUs."""
    machine_cpus: Annotated[Cores | None, Live.CAPACITY] = Field(default=None, ge=0.001, le=4096.0)
    """The CPUs that all jobs together may reserve with labels such as cpu-8. null: the number of CPUs."""
    machine_memory: Annotated[Size | None, Live.CAPACITY] = Field(default=None, ge=1024**2, le=1024**5)
    """The memory that all jobs together may reserve with labels such as memory-16gb. null: seven eighths of the
    memory."""
    pause: Annotated[PauseSetting, Live.CAPACITY] = PauseConfig()
    """When this machine takes no new jobs. Running jobs continue. See docs/guides/resources.md."""
    policy: Annotated[PolicySetting, Live.OFFER, RestartFor("allow")] = PolicyConfig()
    """Restricts which jobs this machine runs (docs/operation/policy.md). An omitted key allows everything, and a key
    that is set allows only the listed values. `*` matches any text. To test a workflow, run `coterie policy check
    FILE`.
      submitters: [ci-server, 12D3KooW…]      # machines, by name or peer ID
      repositories: [github.com/acme/*]       # including the host; without a remote, use the directory name
      refs: [refs/heads/main, refs/tags/v*]   # branches and tags
      actions: [actions/*, acme/deploy@v2]    # actions and reusable workflows from other repositories
      pinned: true                            # require a full commit hash for actions, and a digest for images
      labels: [gpu]                           # only jobs that request one of these labels
      events: [push, schedule]                # only runs that these events triggered
      tags: [web-scraping]                    # only workflows with one of these tags; see `coterie workflow tags`
      network: none                           # only jobs without network access: `runs-on: [self-hosted, offline]`
      shells: false                           # no debug runs, whose failed jobs accept a `coterie shell`
      untrusted: false                        # no jobs from forks or Dependabot
    `limits` restricts how much of this machine each other machine can use. When one reaches a limit, its tasks wait
    or run elsewhere. The defaults guard against a machine that floods the coterie; normal use does not reach
    them.
      limits:
        disk: 20GiB     # space for its events, source trees, plans, logs, artifacts and caches. Default: half
                        # of the available space (what is free, plus what the coterie already uses), which leaves the
                        # other half for this machine and the others
        queued: 2000    # tasks queued here at a time. The default exceeds normal use but keeps sorting fast
        running: 4      # tasks running at a time. Default: all slots, as machines with fewer running tasks go first
    `allow` lists the repositories whose tagged workflows this daemon registers automatically when it finds them (see
    the `github` setting). Default: none. An entry that has no @BRANCH or @TAG suffix matches only the default branch.
      allow: [acme/app, acme/*@main, git.example.org/team/tool@*]"""

    # Scheduling. Use the same values on every machine in a coterie.

    lease_s: Seconds = Field(default=12.0, ge=1.0, le=3600.0)
    """Lease duration in seconds: how long a machine's claim on a task remains valid without a heartbeat from it.
    Another machine takes over after 1.25 leases. A shorter lease detects a failed machine sooner, but also reassigns
    more tasks from machines that were only slow."""
    presence_interval_s: Seconds = Field(default=10.0, ge=0.2, le=600.0)
    """Seconds between heartbeats. With more than 64 machines online, the interval grows in proportion to their
    number."""
    stagger_s: Seconds = Field(default=0.5, ge=0.01, le=60.0)
    """Machines are ranked for each task. Each waits this many seconds longer than the one ranked before it, and
    then claims the task if it is still unclaimed."""
    settle_s: Seconds = Field(default=0.25, ge=0.0, le=60.0)
    """Seconds to wait for competing claims before starting a claimed task, if the membership has just changed."""
    when_isolated: Literal["continue", "stop"] = "continue"
    """What this machine does with a running task if it cannot reach any other machine before its lease expires:
    `continue` (the task may run twice, and only one result is used) or `stop` (the task's steps are killed, and this
    machine starts no task until another one responds)."""

    # Stopping tasks and the daemon

    shutdown: Literal["release", "finish"] = "release"
    """What happens to running tasks when the daemon shuts down. `release`: they are released immediately, so that other
    machines can run them. `finish`: they get three seconds to finish, and are released after that."""
    grace_s: Annotated[Seconds, LOCAL_RUNS] = Field(default=10.0, ge=0.0, le=60.0)
    """Grace period in seconds for stopping a step. The step receives SIGINT first, SIGTERM after three quarters of the
    period, and SIGKILL at the end."""

    # Job isolation (docs/concepts/isolation.md). A workflow cannot weaken these settings. Each job's log shows the
    # isolation level.

    isolation: Annotated[Literal["auto", "walled", "bwrap", "landlock", "host"], LOCAL_RUNS] = "auto"
    """How jobs are isolated from this machine.
    auto: use the first of bwrap, landlock and host that works here. `coterie doctor` shows which level is used, and why
      a stronger level is unavailable. If only host works, this machine runs only its own jobs.
    bwrap: each job runs in its own namespaces, as with bubblewrap. Home directories and this daemon's data are hidden,
      and /tmp and the process list are private. Changes outside the workspace, such as those made by
      `sudo apt-get install`, are visible only to that job.
    landlock: Landlock denies access to the files that bwrap hides. Other processes are visible. /tmp is not writable,
      but $TMPDIR is.
    host: no sandbox. Each job has its own workspace, HOME and TMPDIR, and has all the privileges of the daemon's user.
    walled: require a sandbox. Use bwrap, or fall back to landlock. If neither works, this machine accepts no jobs but
      otherwise operates normally. The log, `coterie status` and `coterie doctor` explain how to enable a sandbox.
    This setting does not apply to `coterie: 1` files that `coterie submit` sends directly to this daemon.
    Their steps run as the daemon's user, because anyone who can submit them already has that user's privileges. With
    --placement, their steps run as ordinary jobs and are isolated."""
    isolation_shows: Annotated[Directories, LOCAL_RUNS] = ()
    """Directories inside a home directory that sandboxed steps can read. Directories in the daemon's PATH are always
    readable, as are the toolchains of version managers, such as ~/.rustup and ~/.nvm. `coterie doctor` lists them."""
    volumes: Annotated[VolumesSetting, LOCAL_RUNS] = Field(default_factory=dict)
    """Directories that jobs with the label `volume-NAME` find in $COTERIE_VOLUME_NAME, and that other sandboxed jobs
    cannot see. `read` and `write` list repositories and machines. See docs/guides/volumes.md.
      models: {path: /srv/models, write: [ci-server], read: [github.com/acme/*]}"""
    untrusted_isolation: Literal["strict", "standard"] = "strict"
    """Isolation of jobs from forks and Dependabot. To refuse such jobs, use `untrusted: false` in `policy`.
    strict: the bwrap level, without your files, local networks or containers (needs slirp4netns and nftables). A
      machine that cannot provide this declines the jobs.
    standard: the same as for other jobs. Use it only on a disposable machine."""
    untrusted_shows: Directories = ()
    """Directories that jobs in the strict sandbox can read, in addition to the system directories and toolchains."""
    untrusted_reaches: Annotated[Destinations, Live.NEXT_JOB] = ()
    """Local hosts and networks that jobs in the strict sandbox can reach, in addition to name servers and package
    mirrors, such as [10.1.0.0/16, db.lan:5432, localhost:8080]."""
    job_network: Annotated[JobNetwork, LOCAL_RUNS] = True
    """Network access for steps. A job can always opt out of network access with `runs-on: [self-hosted, offline]`.
    true: each job has its own ports if possible (needs slirp4netns and nftables), and also reaches the TCP servers on
      this machine's 127.0.0.1.
    shared: steps share this machine's network and its ports.
    own: each job has a private network, with outbound access through slirp4netns. Requires
      the bwrap level. The job can listen on any port and reach its own services, but cannot reach this machine's
      127.0.0.1.
    false: no network access."""
    job_env: Annotated[VariablePatterns, Live.NEXT_JOB, LOCAL_RUNS] = ()
    """Further variables of the daemon's environment that steps inherit, such as [CCACHE_DIR, "SCCACHE_*"]. Proxies,
    certificates and package mirrors are always inherited. Every job can read these values, and logs do not mask them.
    Jobs in the strict sandbox get the password in a proxy variable only if that variable is listed here."""
    job_mirror_credentials: Annotated[bool, Live.NEXT_JOB, LOCAL_RUNS] = False
    """Whether steps also get the passwords and tokens of this machine's package mirrors. Every job can then read them,
    except in the strict sandbox."""
    job_graphics: Annotated[bool, Live.NEXT_JOB] = True
    """Whether sandboxed jobs without a `gpu` label can open /dev/dri, for video encoding or rendering. See
    docs/guides/resources.md."""
    job_tool_cache: Annotated[AbsolutePath | None, LOCAL_RUNS] = None
    """The tool cache, in which setup actions such as ruby/setup-ruby look for TOOL/VERSION/ARCH. Sandboxed jobs cannot
    modify it. null: $RUNNER_TOOL_CACHE, or else `tools` in the data directory. /opt/hostedtoolcache is also searched.
    """

    # Resource limits per job. If a job exceeds a limit, the step fails and its log identifies the limit. Specify sizes
    # in bytes or with a unit, such as 8GiB.

    job_cpus: Annotated[Cores, Live.CAPACITY, LOCAL_RUNS] = Field(default=0.0, ge=0.0, le=4096.0)
    """Number of CPUs. 0: all CPUs. Steps always run at a lower priority (nice 10), so that the daemon can send
    heartbeats."""
    job_memory: Annotated[Size, Live.CAPACITY, LOCAL_RUNS] = Field(
        default_factory=compute_usable_memory, ge=1024**2, le=1024**5
    )
    """Maximum memory. null: seven eighths of this machine's memory."""
    job_disk: Annotated[Size | None, Live.CAPACITY, LOCAL_RUNS] = Field(default=None, ge=1024**2, le=1024**5)
    """Maximum disk space for the job's files, including its /tmp. null: half of the free space when the job starts."""
    job_processes: Annotated[Integer, Live.NEXT_JOB, LOCAL_RUNS] = Field(default=JOB_PROCESSES, ge=8, le=4_194_304)
    """Maximum number of concurrent processes."""
    job_files: Annotated[Integer, Live.NEXT_JOB, LOCAL_RUNS] = Field(default=JOB_FILES, ge=64, le=1_048_576)
    """Maximum number of open files per process."""

    container_engine: Annotated[Literal["auto", "podman", "docker", "none"], LOCAL_RUNS] = "auto"
    """Container engine for job containers, service containers and container actions: podman, docker, none, or auto (the
    first engine that responds). If an engine is available at startup, this machine gets the label `containers`. With
    Podman, a sandboxed job runs them inside its sandbox if possible; see docs/guides/docker.md. Otherwise, its
    containers are unprivileged and cannot mount this machine's directories, but anyone who can use Docker can still
    become root with a specially crafted image."""
    container_credentials: Annotated[bool, Live.NEXT_JOB, LOCAL_RUNS] = False
    """Whether the images of sandboxed jobs are pulled with this user's registry logins (`docker login`). Trusted jobs
    can then read every image that the user can. Jobs from forks and Dependabot never get the logins."""

    # Gossip

    announce_interval_s: Seconds = Field(default=0.1, ge=0.1, le=60.0)
    """Minimum number of seconds between announcements (status messages to the other machines). Changes within this
    interval are batched into one announcement."""
    anti_entropy_interval_s: Seconds = Field(default=30.0, ge=0.5, le=3600.0)
    """Seconds between synchronizations with a random machine. Synchronization recovers events that gossip did not
    deliver."""

    # IPFS

    blob_readers: BlobReaders = ()
    """Non-members that can download this machine's blobs (artifacts, logs and source trees) with Bitswap: either the
    peer IDs of your IPFS nodes (see `ipfs id`), or `anyone` to allow every peer that knows a blob's CID.
    `coterie blob get` also requests blobs from the listed nodes."""

    # Watched Git repositories (coterie repository watch)

    repository_interval_s: Seconds = Field(default=5.0, ge=0.1, le=86_400.0)
    """Seconds between polls of each added or watched repository. For an added repository on a forge, `interval_s` in
    `github` takes precedence if it is set. Otherwise, github.com, codeberg.org and gitea.com get at least 15 seconds.
    """

    github: Annotated[GitHubSetting, LOCAL_RUNS] = GitHubConfig()
    """Integration with GitHub, Gitea and Forgejo (docs/guides/repositories.md). One machine polls for the whole
    coterie. A tagged workflow runs only if `allow` in `policy` lists its repository. The access token comes from
    GH_TOKEN or `gh auth token`. It is stored only by `coterie repository add --with-token`.
      owners: [acme, https://git.example.org/team]   # users and organizations to poll; if empty, nothing is polled
      interval_s: 60                                 # seconds between polls
      webhook: 0.0.0.0:8099                          # address for webhook deliveries, which only shorten the wait for
                                                     # the next poll; sign them with `webhook_secret`
      report: true                                   # report the status of runs on pushed commits and pull requests
      pull_requests: true                            # also run the pull requests, merge queues and releases of `owners`
      pull_request_target: true                      # with `pull_requests`, also serve the event `pull_request_target`
      job_tokens: true                               # give jobs of discovered and watched repositories a `github.token`
      commit_comments: true                          # explain a failed run in a commit comment on GitHub
      app_id: 123456                                 # ID and private key of your GitHub App. With these, annotations
      app_key: /etc/coterie/app.pem                  # appear on the source lines that they refer to
      app_host: github.com                           # the only host to which the App authenticates
      runner_dir: /opt/actions-runner                # the extracted runner program; required on machines that run
                                                     # runners"""
    webhook_secret: Annotated[HiddenText, Live.NOW, Shared()] = ""
    """The secret with which the forge signs its deliveries to the `webhook` address in `github`."""

    # Limits

    inbox_max: Integer = Field(default=1024, ge=16, le=1_000_000)
    """Maximum number of messages that can wait to be processed before senders are slowed down."""
    blob_bytes_max: Size = Field(default=DEFAULT_BLOB_BYTES_MAX, ge=1024**2, le=1024**4)
    """Maximum size in bytes of a single blob (a stored file, such as a source tree). Default: 2 GiB."""
    keep: Annotated[KeepSetting, Live.CLEANUP, RestartFor("days", lambda days: days is None)] = KeepConfig()
    """Retention of logs, artifacts, source trees and caches on this machine (docs/operation/disk.md). Files of
    unfinished runs, of registered workflows and of runs pinned with `coterie workflow keep` never expire. `coterie
    disk` shows the usage.
      days: 30       # delete files this many days after their last use, and prune runs this long after they finished
      disk: 20%      # maximum total size, such as 50GiB, or a percentage of the free space plus the space that these
                     # files already use. Above the limit, the oldest and largest files are deleted first. Container
                     # images may use half of it, or more if the other files leave more
    `keep: all` keeps everything indefinitely."""
    artifacts_across_repositories: bool = False
    """Whether trusted jobs on this machine may download the artifacts of other repositories' runs."""
    cache_bytes_max: Annotated[Size, Live.CLEANUP] = Field(default=10 * 1024**3, ge=0, le=1024**5)
    """Maximum total size in bytes of the caches on this machine, including the ~/.cache of commands (10 GiB). The least
    recently used caches are evicted first."""
    log_bytes_max: Annotated[Size, Live.NEXT_JOB] = Field(default=1024**3, ge=64 * 1024, le=64 * 1024**3)
    """Maximum size in bytes of the stored output of one attempt of a task (1 GiB). Must not exceed blob_bytes_max."""

    # Sources of actions from other repositories. The first source that has an action is used. The built-in actions
    # (checkout, upload-artifact, download-artifact, cache, setup-python, setup-node, setup-go, setup-java and setup-uv)
    # need no source, but a local directory can override them.

    action_overrides: Annotated[ActionDirectories, Live.NEXT_JOB, LOCAL_RUNS] = Field(default={})
    """Local directories that replace specific versions of actions, such as {me/tool@v1: /home/me/tool}."""
    action_mirrors: Annotated[AbsolutePath | None, Live.NEXT_JOB, LOCAL_RUNS] = None
    """Directory that contains Git repositories, bare or not, named OWNER/NAME or OWNER/NAME.git. null: no mirrors."""
    action_mirrors_public: Annotated[bool, Live.NEXT_JOB, LOCAL_RUNS] = False
    """Whether jobs from forks and Dependabot may use the overrides and mirrors too. They can then read all of their
    files."""
    action_url: Annotated[GitAddress, Live.NEXT_JOB, LOCAL_RUNS, _SHARED_ACTION_URL] = ACTION_URL
    """Base URL for fetching actions with Git. /OWNER/NAME is appended to it. An empty value disables fetching."""
    action_credentials: Annotated[bool, Live.NEXT_JOB, LOCAL_RUNS] = False
    """Whether to fetch the actions of trusted jobs with this user's Git credentials, such as helpers and SSH keys.
    Their workflows can then read every repository on that server that the user can read."""
    action_cache: Annotated[AbsolutePath | None, Live.NEXT_JOB, LOCAL_RUNS] = None
    """Directory in which fetched actions are cached for reuse and for offline use. null: actions/ in data_dir."""
    action_lock_ignore_unknown: Annotated[bool, Live.NEXT_JOB, LOCAL_RUNS] = False
    """Whether jobs run without pins if .github/workflows/actions.lock has an unknown version. false: they fail."""
    skip_actions: Annotated[ActionPatterns, Live.NEXT_JOB, LOCAL_RUNS] = ()
    """Actions that this machine skips, in any version, such as [codecov/*, github/codeql-action]. `*` matches any
    text."""
    skip_other_platforms: Annotated[bool | None, Live.NEXT_JOB, LOCAL_RUNS] = None
    """Whether runs that start on this machine skip the Windows and macOS jobs that no machine can run. null: only runs
    of repositories that were added with `coterie repository add`."""

    # The engine, which runs Python workflows and `coterie: 1` files on this machine. One such run is called an
    # execution.

    engine_steps: Integer = Field(default_factory=_get_default_engine_steps, ge=1, le=ENGINE_STEPS_MAX)
    """Maximum number of steps that run concurrently, across all executions. null: the number of CPUs, but at least
    2."""
    engine_queue_max: Integer = Field(default=1000, ge=1, le=1_000_000)
    """Maximum number of unfinished executions. Additional submissions are rejected."""
    engine_resources: Amounts = Field(default_factory=get_machine_resources)
    """Total resources that running steps can reserve, such as {cpu: 4, memory: 8GiB}. Other names define custom
    resources. null: this machine's CPUs and memory."""
    engine_durability: Literal["strict", "relaxed"] = "strict"
    """Durability of step results. strict: results that were reported as complete survive a power failure. relaxed:
    results survive a daemon crash, but a power failure may lose the results of the last few steps, which then run
    again."""
    engine_keep_days: Days = Field(default=30.0, ge=0.0, le=36_500.0)
    """Number of days after which finished executions are deleted."""
    engine_keep_bytes: Size = Field(default=4 * 1024**3, ge=1024**2, le=1024**4)
    """Maximum disk space in bytes for executions (4 GiB). Above the limit, the executions that finished earliest are
    deleted. Execution logs have a separate limit of the same size. Above that limit, the oldest logs are emptied."""
    otel_endpoint: HttpAddress = ""
    """Endpoint for exporting traces with OTLP over HTTP, such as http://127.0.0.1:4318. Requires
    the OpenTelemetry SDK, which `make install` includes. An empty value disables the export."""

    run_links: Annotated[RunLinksSetting, Live.NOW] = RunLinksConfig()
    """Read-only links to single runs, for teammates who have no daemon (docs/guides/notifications.md). Commit statuses
    and notifications carry these links. One machine with this setting is enough for the whole coterie.
      url: https://ci.example.org  # the URL at which browsers reach `address`, usually through a reverse proxy with TLS
    """

    # The daemon's log, which is written to standard error

    log_level: Annotated[Literal["debug", "info", "warning", "error"], Live.NOW] = "info"
    """debug, info, warning or error"""
    log_format: Annotated[Literal["auto", "json", "console"], Live.NOW] = "auto"
    """auto (colored output on a terminal, otherwise key=value lines), console or json"""
