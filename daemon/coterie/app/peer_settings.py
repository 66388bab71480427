"""Derives the settings of the daemon's components from the user's settings. See also `runner_settings.py`."""

import os
from dataclasses import dataclass, replace
from typing import Final

import structlog

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.jobs.volumes import check_volumes
from coterie.app.init_and_join import MembershipRecord
from coterie.app.machine_monitor import measure_machine
from coterie.app.runner_settings import build_runner_settings, build_strict_settings, list_volumes
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.retention.eviction import RetentionLimits
from coterie.cluster.retention.inventory import LEGACY_RUNS_KEY, PRUNE, RETAIN
from coterie.engine.service.service import ExecutionsSettings
from coterie.node.network.adapter import Libp2pNetwork
from coterie.node.network.addresses import parse_listen_addresses, require_free
from coterie.node.network.http_proxy import HttpProxy, read_proxy
from coterie.node.network.settings import NetworkSettings
from coterie.node.store.sqlite import SqliteStore
from coterie.sandbox.isolation.isolation import Isolation
from coterie.sandbox.isolation.strict import StrictUnavailable
from coterie.sandbox.processes.client import STEP_NICENESS
from coterie.settings.declarations import IPFS_NODES, SLOTS_MAX
from coterie.settings.settings import Settings
from coterie.settings.settings_file import read_network_key
from coterie_protocols.effects import Aliases
from coterie_protocols.errors import UserError
from coterie_protocols.membership.group_key import derive_alias
from coterie_protocols.names import CONTAINERS_LABEL, LABELS_MAX
from coterie_protocols.policy import Policy, SandboxGap
from coterie_protocols.presence.announcer import LABELS_BYTES_MAX
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings

PORT_METADATA_KEY: Final = "tcp-port"
EPHEMERAL_PORT_SUFFIX: Final = "/tcp/0"
DAY_S: Final = 86_400.0

FALLBACK_IPFS_NODE = "/ip4/104.131.131.82/tcp/4001/p2p/QmaCpDMGvV2BGHeYERUEnRQAwe3N8SzbUtfsmvsqQLuvuJ"
"""The one node in Kubo's defaults that does not depend on the domain libp2p.io. It is added to the default nodes."""

log = structlog.get_logger(__name__)


def apply_join_defaults(settings: Settings, membership: MembershipRecord) -> Settings:
    """Return the settings with the name and slots that were passed to `join`, unless they are set explicitly."""
    explicit_fields = settings.model_fields_set
    update: dict[str, object] = {}
    if membership.name and "name" not in explicit_fields:
        update["name"] = membership.name
    if membership.slots is not None and "slots" not in explicit_fields:
        update["slots"] = min(membership.slots, SLOTS_MAX)
    return settings.model_copy(update=update)


@dataclass(frozen=True, slots=True)
class MachineProfile:
    """The facts that determine, with the settings, which jobs this machine can run.

    `detected_labels` come from the software on this machine. `strict` is None if untrusted jobs do not need the strict
    sandbox here.
    """

    membership: MembershipRecord
    isolation: Isolation
    detected_labels: tuple[str, ...]
    strict: Isolation | StrictUnavailable | None

    def build_policy(self, settings: Settings) -> Policy:
        """Return the policy to announce: the owner's, and the sandboxes that this machine lacks."""
        gap: SandboxGap = ""
        if isinstance(self.strict, StrictUnavailable):
            gap = self.strict.gap
        elif self.strict is not None and CONTAINERS_LABEL in self.detected_labels:
            gap = "containers"
        return replace(settings.policy.to_policy(), sandbox_gap=gap, lacks_sandbox=self.isolation.is_unwanted_host)

    def list_labels(self, settings: Settings) -> frozenset[str]:
        """Return all labels in lowercase. Raise UserError if they are too long for an announcement."""
        labels = (*settings.list_offered_labels(), *self.membership.offered_labels, *self.detected_labels)
        labels = (*labels, *settings.list_explicit_markers())
        if len("".join(labels).encode()) > LABELS_BYTES_MAX:
            raise UserError(f"the labels exceed {LABELS_BYTES_MAX} bytes in total", "use fewer or shorter labels")
        offered = frozenset(label.lower() for label in labels)
        if len(offered) > LABELS_MAX:  # not an error, because a single machine works without announcements
            log.warning(
                f"other members ignore announcements with more than {LABELS_MAX} labels: shorten `labels` or "
                "`stands_in_for`",
                labels=len(offered),
            )
        return offered

    def count_slots(self, settings: Settings) -> int:
        return apply_join_defaults(settings, self.membership).slots if self.isolation.accepts_jobs else 0


def build_daemon_runner_settings(
    settings: Settings, membership: MembershipRecord, audit_log: JobAuditLog
) -> RunnerSettings:
    check_volumes(
        list_volumes(settings), settings.data_dir, filter(None, (settings.network_key, settings.github.app_key))
    )
    return replace(
        build_runner_settings(settings),
        strict=build_strict_settings(settings),
        niceness=STEP_NICENESS,
        policy=settings.policy.to_policy(),
        on_job=audit_log.record,
        explicit_labels=frozenset(label.lower() for label in (*settings.labels, *membership.offered_labels)),
        shares_gpus=False,
        shares_graphics=settings.job_graphics,
    )


def build_replica_settings(settings: Settings, machine: MachineProfile, policy: Policy) -> ReplicaSettings:
    """Build the replica's settings. Raise UserError if the labels do not fit in an announcement."""
    return ReplicaSettings(
        name=settings.name,
        scheduler=SchedulerSettings(
            labels=machine.list_labels(settings),
            slots=machine.count_slots(settings),
            lease_s=settings.lease_s,
            stagger_s=settings.stagger_s,
            settle_s=settings.settle_s,
            when_isolated=settings.when_isolated,
            policy=policy,
            member_queued=settings.policy.limits.queued,
            member_running=settings.policy.limits.running,
            machine=measure_machine(settings),
        ),
        announce_interval_s=settings.announce_interval_s,
        presence_interval_s=settings.presence_interval_s,
        anti_entropy_interval_s=settings.anti_entropy_interval_s,
    )


def build_network_settings(
    settings: Settings, membership: MembershipRecord, store: SqliteStore | None
) -> NetworkSettings:
    """Build the network settings. An ephemeral port is reused across restarts, because other peers have stored it."""
    listen = settings.listen
    port = store.get_metadata(PORT_METADATA_KEY) if store else None
    if port is not None and _is_ephemeral(settings):
        previous_address = f"{listen[0].removesuffix(EPHEMERAL_PORT_SUFFIX)}/tcp/{port}"
        try:
            require_free(parse_listen_addresses((previous_address,))[0])
            listen = (previous_address,)
        except UserError as error:
            log.warning("previous port is unavailable; using a new one", reason=error.message)
    listen += tuple(filter(_can_listen, settings.list_optional_listen_addresses()))
    key_file = settings.find_network_key_file()
    alias = derive_alias(membership.coterie, membership.group_secret) if membership.group_secret else membership.coterie
    return NetworkSettings(
        coterie=membership.coterie,
        aliases=Aliases((alias,), (alias,)),
        listen=listen,
        deny=settings.deny,
        transfer_bytes_per_s_max=settings.transfer_bytes_per_s_max,
        proxy=_find_proxy(),
        network_key=None if key_file is None else read_network_key(key_file),
        announce=settings.announce,
        map_port=settings.port_mapping and not settings.announce,
        relay_for=settings.relay_for,
        bootstrap=settings.bootstrap,
        mdns="on" if settings.local_discovery else "off",
        public=settings.uses_public_network(),
        ipfs_nodes=select_ipfs_nodes(settings),
        ip_services=settings.ip_services,
        dns_server=settings.dns_server,
        blob_readers=frozenset(settings.blob_readers),
        history_file=settings.data_dir / "bootstrap.jsonl",
    )


def _can_listen(address: str) -> bool:
    try:
        require_free(parse_listen_addresses((address,))[0])
    except UserError as error:
        log.info("not listening on an optional address", reason=error.message)
        return False
    return True


def _find_proxy() -> HttpProxy | None:
    """Return the proxy for connections to members. Jobs may be able to use a kind of proxy that the network cannot."""
    try:
        return read_proxy(os.environ)
    except UserError as error:
        log.warning(f"{error.message}; members are dialed only directly", hint=error.hint)
        return None


def select_ipfs_nodes(settings: Settings) -> tuple[str, ...]:
    """Return the DHT bootstrap nodes to use. Without the public network, these are only the team's own nodes."""
    if not settings.uses_public_network():
        return tuple(node for node in settings.ipfs_nodes if node not in (*IPFS_NODES, FALLBACK_IPFS_NODE))
    return (*IPFS_NODES, FALLBACK_IPFS_NODE) if settings.ipfs_nodes == IPFS_NODES else settings.ipfs_nodes


def save_port(settings: Settings, network: Libp2pNetwork, store: SqliteStore) -> None:
    """Save the ephemeral port for the next start."""
    if _is_ephemeral(settings):
        store.set_metadata(PORT_METADATA_KEY, str(network.ports()[0]))


def _is_ephemeral(settings: Settings) -> bool:
    return len(settings.listen) == 1 and settings.listen[0].endswith(EPHEMERAL_PORT_SUFFIX)


def build_engine_settings(settings: Settings) -> ExecutionsSettings:
    """Build the settings of the daemon's workflow engine."""
    return ExecutionsSettings(
        data_dir=settings.data_dir,
        steps=settings.engine_steps,
        queue_max=settings.engine_queue_max,
        resources=settings.engine_resources,
        durability=settings.engine_durability,
        keep_s=settings.engine_keep_days * DAY_S,
        keep_bytes=settings.engine_keep_bytes,
        grace_s=settings.grace_s,
        log_bytes_max=settings.log_bytes_max,
        env=filter_environment(os.environ),
    )


def build_retention_limits(settings: Settings, capacity_bytes: int) -> RetentionLimits:
    return RetentionLimits(settings.keep.days, settings.keep.bytes_max(capacity_bytes))


def resolve_retention_days(settings: Settings, store: SqliteStore, initial_event_count: int) -> float | None:
    """Return the number of days for which this machine retains finished runs, or None to retain them forever.

    Runs that predate an upgrade are retained until `keep` is set explicitly. A new store holds `initial_event_count`
    events, so any additional events found on the first call were written by an earlier version.
    """
    retention = store.get_metadata(LEGACY_RUNS_KEY)
    if "keep" in settings.model_fields_set:
        retention = PRUNE
    elif retention is None:
        retention = RETAIN if store.count() > initial_event_count else PRUNE
    store.set_metadata(LEGACY_RUNS_KEY, retention)
    return None if retention == RETAIN else settings.keep.days
