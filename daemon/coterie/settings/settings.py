"""The settings, with their defaults and limits, and the precedence of their sources.

From highest to lowest precedence: the command line, the environment (COTERIE_LEASE_S=3), one YAML file, and the
defaults. Lists in the environment are comma-separated. `coterie config` documents every setting.
"""

import difflib
import os
import re
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Literal, get_args

from pydantic import BaseModel, Field, ValidationError
from pydantic_core import ErrorDetails
from pydantic_settings import BaseSettings, EnvSettingsSource, PydanticBaseSettingsSource, SettingsConfigDict

from coterie.features.monitoring.settings import NotifySetting, PingConfig, PingSetting
from coterie.formats.humanize import truncate_to_fit
from coterie.formats.secret_url import redact_user_info
from coterie.settings.github_setting import GitHubConfig, GitHubSetting
from coterie.settings.job_defaults import ACTION_URL, JOB_FILES, JOB_PROCESSES, compute_default_job_memory
from coterie.settings.keep_setting import KeepConfig, KeepSetting
from coterie.settings.pause_setting import PauseConfig, PauseSetting
from coterie.settings.policy_setting import PolicyConfig, PolicySetting
from coterie.settings.run_links_setting import (
    DashboardConfig,
    DashboardSetting,
    MetricsConfig,
    MetricsSetting,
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
    deduplicate,
)
from coterie.settings.settings_file import SettingsFile, read_settings_file
from coterie.system.locations import (
    CONFIG_VARIABLE,
    ENVIRONMENT_PREFIX,
    SYSTEM_CONFIG,
    get_default_data_dir,
    get_default_socket,
    list_default_config_files,
    may_exist,
)
from coterie.system.machine import count_cpus, get_architecture, get_default_labels, get_machine_resources
from coterie_protocols.errors import UserError
from coterie_protocols.sync.messages import ANNOUNCED_CLAIMS_MAX
from coterie_protocols.workflow.syntax.tags import TAGS, strip_routing_tags

SLOTS_MAX: Final = ANNOUNCED_CLAIMS_MAX
"""The maximum number of slots. It is limited because each heartbeat lists the claims that it renews."""
ENGINE_STEPS_MAX: Final = 4096
QUOTED_CHARS_MAX: Final = 100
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
LATEST_UBUNTU_ALIASES: Final = ("ubuntu-slim", "ubuntu-26.04")
"""The labels that a machine also accepts if it stands in for ubuntu-latest."""
NETWORK_KEY_FILE: Final = "swarm.key"
"""The file name that Kubo uses."""
_LOOPBACK: Final = re.compile(r"/ip4/127\.|/ip6/::1/")
OPTION_NAMES: Final = {"labels": "--label", "lease_s": "--lease"}
"""Command-line options whose names differ from those of their settings."""


def _get_default_name() -> str:
    return (socket.gethostname().split(".")[0] or "peer")[:NAME_CHARS_MAX]


def _get_default_slots() -> int:
    return min(count_cpus(), SLOTS_MAX)


def _get_default_engine_steps() -> int:
    return max(2, count_cpus())


class Settings(BaseSettings):
    """All settings. Name suffixes give the units. Use `load_settings`, which produces readable errors."""

    model_config = SettingsConfigDict(env_prefix=ENVIRONMENT_PREFIX, frozen=True, extra="forbid", validate_default=True)

    data_dir: AbsolutePath = Field(default_factory=get_default_data_dir)
    socket: SocketPath = Field(default_factory=get_default_socket)
    socket_group: str = ""
    name: Name = Field(default_factory=_get_default_name)

    listen: ListenAddresses = ("/ip4/0.0.0.0/tcp/7411",)
    announce: AnnounceAddresses = ()
    port_mapping: bool = True
    relay_for: Literal["members", "anyone", "nobody"] = "members"
    transfer_bytes_per_s_max: Size | None = Field(default=None, ge=250_000, le=1024**4)
    deny: DeniedPeers = ()
    network_key: AbsolutePath | None = None

    bootstrap: PeerAddresses = ()
    local_discovery: bool = True
    public_network: bool | None = None
    ipfs_nodes: PeerAddresses = IPFS_NODES
    ip_services: HttpsAddresses = IP_SERVICES
    dns_server: DnsServer | None = None

    labels: Labels = ()
    stands_in_for: Labels = ("ubuntu-latest", "ubuntu-24.04", "ubuntu-22.04")
    slots: Integer = Field(default_factory=_get_default_slots, ge=0, le=SLOTS_MAX)
    machine_cpus: Cores | None = Field(default=None, ge=0.001, le=4096.0)
    machine_memory: Size | None = Field(default=None, ge=1024**2, le=1024**5)
    pause: PauseSetting = PauseConfig()
    policy: PolicySetting = PolicyConfig()

    lease_s: Seconds = Field(default=12.0, ge=1.0, le=3600.0)
    presence_interval_s: Seconds = Field(default=10.0, ge=0.2, le=600.0)
    stagger_s: Seconds = Field(default=0.5, ge=0.01, le=60.0)
    settle_s: Seconds = Field(default=0.25, ge=0.0, le=60.0)
    when_isolated: Literal["continue", "stop"] = "continue"
    shutdown: Literal["release", "finish"] = "release"
    grace_s: Seconds = Field(default=10.0, ge=0.0, le=60.0)

    isolation: Literal["auto", "walled", "bwrap", "landlock", "host"] = "auto"
    isolation_shows: Directories = ()
    untrusted_isolation: Literal["strict", "standard"] = "strict"
    untrusted_shows: Directories = ()
    untrusted_reaches: Destinations = ()
    job_network: JobNetwork = True
    job_env: VariablePatterns = ()
    job_mirror_credentials: bool = False
    job_graphics: bool = True
    job_tool_cache: AbsolutePath | None = None
    job_cpus: Cores = Field(default=0.0, ge=0.0, le=4096.0)
    job_memory: Size = Field(default_factory=compute_default_job_memory, ge=1024**2, le=1024**5)
    job_disk: Size | None = Field(default=None, ge=1024**2, le=1024**5)
    job_processes: Integer = Field(default=JOB_PROCESSES, ge=8, le=4_194_304)
    job_files: Integer = Field(default=JOB_FILES, ge=64, le=1_048_576)
    container_engine: Literal["auto", "podman", "docker", "none"] = "auto"
    container_credentials: bool = False

    announce_interval_s: Seconds = Field(default=0.1, ge=0.1, le=60.0)
    anti_entropy_interval_s: Seconds = Field(default=30.0, ge=0.5, le=3600.0)

    blob_readers: BlobReaders = ()

    repository_interval_s: Seconds = Field(default=5.0, ge=0.1, le=86_400.0)
    github: GitHubSetting = GitHubConfig()

    inbox_max: Integer = Field(default=1024, ge=16, le=1_000_000)
    blob_bytes_max: Size = Field(default=2 * 1024**3, ge=1024**2, le=1024**4)
    keep: KeepSetting = KeepConfig()
    artifacts_across_repositories: bool = False
    cache_bytes_max: Size = Field(default=10 * 1024**3, ge=0, le=1024**5)
    log_bytes_max: Size = Field(default=1024**3, ge=64 * 1024, le=64 * 1024**3)

    action_overrides: ActionDirectories = Field(default_factory=dict[str, Path])
    action_mirrors: AbsolutePath | None = None
    action_mirrors_public: bool = False
    action_url: GitAddress = ACTION_URL
    action_credentials: bool = False
    action_cache: AbsolutePath | None = None
    action_lock_ignore_unknown: bool = False
    skip_actions: ActionPatterns = ()
    skip_other_platforms: bool | None = None

    engine_steps: Integer = Field(default_factory=_get_default_engine_steps, ge=1, le=ENGINE_STEPS_MAX)
    engine_queue_max: Integer = Field(default=1000, ge=1, le=1_000_000)
    engine_resources: Amounts = Field(default_factory=get_machine_resources)
    engine_durability: Literal["strict", "relaxed"] = "strict"
    engine_keep_days: Days = Field(default=30.0, ge=0.0, le=36_500.0)
    engine_keep_bytes: Size = Field(default=4 * 1024**3, ge=1024**2, le=1024**4)
    otel_endpoint: HttpAddress = ""

    metrics: MetricsSetting = MetricsConfig()
    dashboard: DashboardSetting = DashboardConfig()
    run_links: RunLinksSetting = RunLinksConfig()
    pull_request_comments: Literal["auto", "always", "never"] = "auto"

    notify: NotifySetting = ()
    pings: PingSetting = PingConfig()

    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: Literal["auto", "json", "console"] = "auto"

    def find_network_key_file(self) -> Path | None:
        """Return the private network's key file, or None if this peer is not in a private network."""
        default_path = self.data_dir / NETWORK_KEY_FILE
        return self.network_key or (default_path if os.path.exists(default_path) else None)

    def list_optional_listen_addresses(self) -> tuple[str, ...]:
        """Return the addresses to listen on where possible. A `listen` setting is complete, and disables them."""
        return () if "listen" in self.model_fields_set else ("/ip6/::/tcp/7411",)

    def uses_public_network(self) -> bool:
        """Return whether this peer may use public nodes and services for discovery."""
        if self.public_network is not None:
            return self.public_network
        return self.find_network_key_file() is None and not all(_LOOPBACK.match(address) for address in self.listen)

    @property
    def explicit_name(self) -> str | None:
        """The configured machine name, or None if it defaults to the host name."""
        return self.name if "name" in self.model_fields_set else None

    def list_offered_labels(self) -> tuple[str, ...]:
        """Return the `runs-on` labels that this machine matches.

        These are the default labels, the `stands_in_for` and `labels` settings, and the policy's tags.
        """
        tags = strip_routing_tags(tag for tag in self.policy.tags or () if tag in TAGS)
        hosted = (*(LATEST_UBUNTU_ALIASES if "ubuntu-latest" in self.stands_in_for else ()), *self.stands_in_for)
        # GitHub's ARM runners have separate labels.
        arm_labels = (f"{label}-arm" for label in hosted if re.fullmatch(r"ubuntu-[\d.]+", label))
        stands_in_for = (*(arm_labels if get_architecture() == "arm64" else ()), *hosted)
        return deduplicate((*get_default_labels(), *stands_in_for, *self.labels, *tags))

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Use only constructor arguments. `load_settings` merges the sources, so that errors can name their source."""
        return (init_settings,)


def load_settings(config: Path | None = None, overrides: Mapping[str, object] | None = None) -> Settings:
    """Load the settings. `overrides` come from the command line, and None values are ignored.

    Raise a single UserError that lists every invalid value with its file and line, variable or option.
    """
    file = _load_settings_file(config)
    environment = EnvSettingsSource(Settings)()
    options = {key: value for key, value in (overrides or {}).items() if value is not None}
    return validate_settings(file, environment, options)


def validate_settings(file: SettingsFile, environment: Mapping[str, object], options: Mapping[str, object]) -> Settings:
    """Merge and validate the three sources. Raise UserError like `load_settings`."""
    values = {**file.values, **environment, **options}
    try:
        return Settings.model_validate(values)
    except ValidationError as error:
        errors = _redact_errors(error.errors(), values)
    problems = dict.fromkeys(_format_problem(details, file, environment, options) for details in errors)
    raise UserError("\n".join(problems), "list all settings and their defaults with: coterie config")


def redact_setting(value: Any, is_valid: bool = True) -> Any:
    """Hide the logins and query values of all URLs in a value. In an invalid value, a URL may lack its scheme."""
    if isinstance(value, Mapping):
        return dict(redact_setting(list(value.items()), is_valid))
    if isinstance(value, list | tuple):
        return type(value)(redact_setting(item, is_valid) for item in value)
    if isinstance(value, str) and "://" in value:
        return re.sub(r"([?&][\w-]+=)[^&{]+", r"\1…", redact_user_info(value))
    return re.sub(r"(?s)^([^/]*|.*:.*)@", "…@", value) if isinstance(value, str) and not is_valid else value


def _redact_errors(errors: list[ErrorDetails], values: Mapping[str, object]) -> list[ErrorDetails]:
    """Validate the invalid settings again without their logins, so that no validator can quote a part of one."""
    by_key = {str(error["loc"][0]): error for error in errors}
    try:
        Settings.model_validate({key: redact_setting(value, key not in by_key) for key, value in values.items()})
    except ValidationError as error:
        if errors := [details for details in error.errors() if details["loc"][0] in by_key]:
            return errors
    message = "a URL's user name or password is invalid; percent-encode its special characters"
    return [{**error, "type": "value_error", "msg": message} for error in by_key.values()]


def find_setting_origins(config: Path | None = None) -> dict[str, str]:
    """Return the origin of each non-default value: an environment variable, or a file and line.

    Raise UserError if the settings file is unreadable or invalid.
    """
    file = _load_settings_file(config)
    variables = {key: ENVIRONMENT_PREFIX + key.upper() for key in EnvSettingsSource(Settings)()}
    return {**{key: file.locate((key,)) for key in file.values}, **variables}


def find_settings_path(config: Path | None = None) -> Path:
    """Return the settings file in use or, if there is none, the place to create it."""
    if config is not None or os.environ.get(CONFIG_VARIABLE):
        return (config or Path(os.environ[CONFIG_VARIABLE])).absolute()
    paths = list(list_default_config_files())
    return next(filter(os.path.exists, paths), paths[0])  # an inaccessible file belongs to another user


def _load_settings_file(config: Path | None) -> SettingsFile:
    if config is None and (configured_path := os.environ.get(CONFIG_VARIABLE)):
        config = Path(configured_path)
    if config is not None:
        return read_settings_file(config)
    path = find_settings_path()
    return read_settings_file(path) if os.path.exists(path) else SettingsFile(SYSTEM_CONFIG)


def find_inaccessible_settings() -> Path | None:
    """Return the settings file that would take precedence if this user could access its directory, or None."""
    if CONFIG_VARIABLE in os.environ:
        return None
    first = next(filter(may_exist, list_default_config_files()), None)
    return None if first is None or os.path.exists(first) else first


def _format_problem(
    error: ErrorDetails, file: SettingsFile, environment: Mapping[str, object], options: Mapping[str, object]
) -> str:
    key, name = str(error["loc"][0]), ".".join(part for part in error["loc"] if isinstance(part, str))
    if key in options:
        source = OPTION_NAMES.get(key, f"--{key.replace('_', '-')}")
    elif key in environment:
        source = ENVIRONMENT_PREFIX + key.upper()
    else:
        source = file.locate(error["loc"])
    if error["type"] == "extra_forbidden":
        valid_keys = list(_list_keys(Settings))
        suggestions = difflib.get_close_matches(name.lower().replace("-", "_"), valid_keys, n=1, cutoff=0.5)
        return f"{source}: unknown setting `{name}`" + (f"; did you mean `{suggestions[0]}`?" if suggestions else "")
    return f"{source}: `{name}`: {_format_reason(error)}"


def _list_keys(annotation: object, prefix: str = "") -> Iterator[str]:
    """Yield the dotted names of the fields of the models in a type, at any depth."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        for name, field in annotation.model_fields.items():
            yield prefix + name
            yield from _list_keys(field.annotation, f"{prefix}{name}.")
    else:
        for argument in get_args(annotation):
            yield from _list_keys(argument, prefix)


def _format_reason(error: ErrorDetails) -> str:
    if error["type"] == "value_error":
        return str(error["msg"]).removeprefix("Value error, ")
    expectation = re.sub("^(Input|Value|Tuple|String) should", "must", str(error["msg"]))
    expectation = expectation.replace(" after validation", "").split(", unable to parse")[0]
    return f"{expectation}; got {truncate_to_fit(repr(error['input']), QUOTED_CHARS_MAX)}"
