"""One use of `peer add` or `peer upgrade`: it finds the coterie, and takes the hosts through their steps."""

import os
import shlex
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from coterie.cli.cluster.servers import offer_servers_as_voters
from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.features.fleet.adding import Addition, AddOptions, prepare
from coterie.features.fleet.host import Host
from coterie.features.fleet.outdated import find_outdated, require_all_outdated
from coterie.features.fleet.payload import build_payload
from coterie.features.fleet.progress import Advice, Progress
from coterie.features.fleet.upgrading import upgrade_host
from coterie.system.locations import MEMBERSHIP_FILE, get_default_data_dir, may_exist, read_path_setting
from coterie_protocols.errors import UserError

T = TypeVar("T")

PARALLEL_HOSTS_MAX: Final = 16


def find_daemon(client: Client, *, is_explicit: bool) -> Client | None:
    """Return None if this machine is in no coterie. Raise UserError if it is, but its daemon does not answer."""
    try:
        client.status()
    except DaemonNotRunning:
        configured = os.environ.get("COTERIE_DATA_DIR") or next(iter(read_path_setting("data_dir")), None)
        has_coterie = may_exist(Path(configured or get_default_data_dir(), MEMBERSHIP_FILE)) or may_exist(client.path)
        if is_explicit or has_coterie or client.remote is not None:
            raise
        return None
    return client


def add_hosts(client: Client | None, destinations: Sequence[str], options: AddOptions, *, as_json: bool) -> int:
    """Return the exit code. Without a `client`, the hosts supply the coterie."""
    if client is not None:
        _check_invitation(client, options)
    elif options.is_temporary:
        raise UserError("temporary machines need a coterie", "first add a machine that stays, without --temporary")
    payload = build_payload()
    progress = Progress(destinations, as_json=as_json)
    hosts = list(map(Host, destinations))
    setting = ""
    with ThreadPoolExecutor(PARALLEL_HOSTS_MAX) as pool, ExitStack() as cleanup:
        cleanup.callback(pool.shutdown, wait=False, cancel_futures=True)
        for host in hosts:
            cleanup.callback(host.interrupt)  # after Ctrl-C, this ends the threads
        ready = _connect(hosts, options, progress, pool)
        additions = {host: Addition(host, options, payload, progress) for host in ready}
        if client is None:
            client = _find_coterie(additions, progress)
            setting = "" if client is None else client.address
        if client is None:
            for host in additions:
                progress.show(host.destination, "not added, because the coterie has no running daemon", is_ok=False)
        else:
            joins = [partial(addition.join, client) for addition in additions.values()]
            list(pool.map(partial(_attempt, progress), additions, joins))
    for host in hosts:
        host.close()
    return _conclude_addition(client, options, progress, setting, as_json=as_json)


def _find_coterie(additions: dict[Host, Addition], progress: Progress) -> Client | None:
    """Use a coterie that one of the hosts has, or else found one. The hosts that were tried leave `additions`."""

    def rank(host: Host) -> tuple[bool, bool]:
        status = host.facts["status"] or {}
        return "admin" not in status.get("roles", ()), not (status or host.facts["membership"])

    for host in sorted(additions, key=rank):
        addition = additions.pop(host)
        client = _attempt(progress, host, addition.found)
        if client is not None or addition.has_coterie:  # the next host would found a second one
            return client
    return None


def _check_invitation(client: Client, options: AddOptions) -> None:
    """Raise UserError now if the daemon would refuse the invitations. This one's token is discarded."""
    request = options.build_invitation_request()
    client.invite({**request, "valid_s": 1.0, "contact": ""})


def _attempt(progress: Progress, host: Host, step: Callable[[], T]) -> T | None:
    try:
        return step()
    except UserError as error:
        progress.fail(host.destination, error)
        return None


def _connect(hosts: Sequence[Host], options: AddOptions, progress: Progress, pool: ThreadPoolExecutor) -> list[Host]:
    """Return the hosts that are ready. In a terminal they take turns, because each can ask a question."""

    def connect(host: Host) -> Host:
        progress.make_way_for_prompt()
        host.connect()
        prepare(host, options)
        return host

    def attempt(host: Host) -> Host | None:
        return _attempt(progress, host, partial(connect, host))

    return list(filter(None, map(attempt, hosts) if sys.stdin.isatty() else pool.map(attempt, hosts)))


def _conclude_addition(
    client: Client | None, options: AddOptions, progress: Progress, setting: str, *, as_json: bool
) -> int:
    has_added = any(report.is_ok for report in progress.reports.values())
    if client is not None and has_added:
        if options.is_server and not as_json:
            offer_servers_as_voters(client)
        status = client.status()
        if warning := status.get("voters_warning"):
            progress.advice.append(Advice(warning, status.get("voters_fix", "")))
    code = progress.conclude("coterie.peer-add/1", socket=setting)
    if setting and not as_json:
        print_message(f"to use the coterie from this machine:\n  export COTERIE_SOCKET={shlex.quote(setting)}")
    return code


def upgrade_hosts(client: Client | None, destinations: Sequence[str], *, as_json: bool) -> int:
    """Return the exit code."""
    payload = build_payload()
    progress = Progress(destinations, as_json=as_json)

    def upgrade(host: Host) -> bool:
        progress.make_way_for_prompt()
        host.connect()
        if host.destination == destinations[0] and host.facts["status"]:  # without a daemon, it fails unchanged
            _check_outdated_members(client or Client(Path(str(host.remote_socket))), host, destinations[1:])
        upgrade_host(host, client, payload, progress)
        return True

    has_failed = False
    for host in list(map(Host, destinations)):
        if has_failed:
            progress.show(host.destination, "not upgraded, because another host has failed", is_ok=False)
            continue
        with closing(host):
            try:
                has_failed = not _attempt(progress, host, partial(upgrade, host))
            except KeyboardInterrupt:
                print_message(f"{host.destination} may still be draining; repeat the command to finish its upgrade")
                raise
    return progress.conclude("coterie.peer-upgrade/1")


def _check_outdated_members(client: Client, first: Host, others: Sequence[str]) -> None:
    """Raise UserError unless the hosts include every outdated member."""
    if not find_outdated(client):
        return  # this saves a second login on each host
    statuses = [first.facts["status"]]
    for host in map(Host, others):
        with closing(host):
            try:
                host.connect()
            except UserError as error:
                raise UserError(f"nothing was upgraded; {host.destination}: {error.message}", error.hint) from None
            statuses.append(host.facts["status"])
    require_all_outdated(client, {status["peer"] for status in statuses if status})
