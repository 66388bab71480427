"""The daemon's behavior while this machine is not a member: before admission, and after removal.

A machine invited with a short token searches for any member that admits it, even one running an earlier release. Until
then, the log and the commands report why it is waiting. A removed machine only reports its removal.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import copy
from functools import partial
from typing import Final

import structlog
import trio

from coterie.api.routes.network import NetworkView, add_bootstrap_routes, add_network_routes
from coterie.api.routes.settings import add_settings_routes
from coterie.api.routing import Routes
from coterie.api.server import serve_without_daemon
from coterie.api.socket_file import ControlSocket
from coterie.app.data_directory import MembershipRecord, build_membership, write_membership
from coterie.app.event_loop import get_shutdown_signals, stop_on_first_signal
from coterie.app.service_notify import SystemdNotifier
from coterie.formats.multiaddrs import shorten_peer_id
from coterie.node.network.adapter import Libp2pNetwork, open_network
from coterie.node.network.bootstrap.methods import extract_peer_id
from coterie.node.network.connections.address_book import NoPeerStore
from coterie.node.network.path_advice import Member
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.verdict import build_verdict
from coterie.node.ports.network import KnownAddress, KnownPeer
from coterie.node.store.sqlite import SqliteStore
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import Settings
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.clock.ops import Join
from coterie_protocols.errors import BadMessage, NotAllowed, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.joining_peer import JoiningPeer
from coterie_protocols.stimuli import FrameReceived, HandshakeCompleted, PeerConnected, Stimulus

log = structlog.get_logger(__name__)

INBOX_MAX: Final = 64
WARNING_DELAY_S: Final = 15.0
"""The delay before the first warning that this machine has not been admitted. It doubles after each warning."""
WARNING_DELAY_S_MAX: Final = 3600.0
REMOVED_HINT: Final = (
    "to rejoin or join another coterie, run `coterie down`, then `coterie join TOKEN`; old data is kept"
)
_BOOTSTRAP_HINT: Final = (
    "to try another address from `coterie status` on a member, add it to `bootstrap` here, and run `coterie restart`"
)

StartServing = Callable[[Callable[[], UserError], Routes], None]
"""Starts serving the routes, and rejecting all other commands with the error."""


async def await_admission(
    key: SigningKey,
    membership: MembershipRecord,
    settings: Settings,
    network: NetworkSettings,
    notify: SystemdNotifier,
    control_socket: ControlSocket,
    reloader: SettingsReloader,
) -> MembershipRecord | None:
    """Wait until a member admits this peer, then save and return the completed membership record.

    Return None if the daemon is stopped or restarted first. Raise NotAllowed if the coterie rejects the invitation.
    """
    handshake = _JoinHandshake(membership, frozenset(map(extract_peer_id, network.bootstrap)))
    preview = copy(reloader)  # the original must not see a change before the services that apply it exist
    async with (
        _open_control_socket(settings, notify, control_socket) as (stopping, serve),
        open_network(
            key,
            network,
            handshake.deliver,
            _reject_request,
            handshake.known_members.__contains__,
            members=handshake.members,
            peer_store=handshake,
        ) as open_net,
        trio.open_nursery() as nursery,
    ):
        build_view = partial(handshake.build_view, open_net)
        routes = Routes()
        add_network_routes(routes, build_view, open_net)
        add_bootstrap_routes(routes, open_net)
        add_settings_routes(routes, stopping.set, preview)
        serve(partial(handshake.build_pending_error, open_net), routes)
        notify.ready(handshake.activity)
        nursery.start_soon(_cancel_on_event, stopping, nursery.cancel_scope)
        nursery.start_soon(handshake.log_progress, open_net)
        await handshake.request_admission(open_net)
        nursery.cancel_scope.cancel()
    if preview.restart_requested:
        reloader.restart_requested = True
        notify.reloading("restarting")
        return None
    if stopping.is_set():
        return None
    admitted = handshake.build_admitted_record(key)
    write_membership(settings.data_dir, admitted)
    log.info(f"admitted to {admitted.coterie_name}", roles=", ".join(admitted.roles))
    return admitted


async def serve_removed(
    settings: Settings, notice: str, notify: SystemdNotifier, control_socket: ControlSocket
) -> None:
    """Reject every command with the removal notice until the daemon is stopped."""
    async with _open_control_socket(settings, notify, control_socket) as (stopping, serve):
        serve(lambda: NotAllowed(notice, REMOVED_HINT), Routes())
        notify.ready(notice)
        log.warning(notice, hint=REMOVED_HINT)
        await stopping.wait()


@asynccontextmanager
async def _open_control_socket(
    settings: Settings, notify: SystemdNotifier, control_socket: ControlSocket
) -> AsyncGenerator[tuple[trio.Event, StartServing]]:
    """Yield an event that is set when the daemon is asked to stop, and a function that starts serving commands."""
    stopping = trio.Event()
    with (
        control_socket.listen() as listener,
        trio.open_signal_receiver(*get_shutdown_signals()) as signals,
    ):
        async with trio.open_nursery() as nursery:

            def serve(build_error: Callable[[], UserError], routes: Routes) -> None:
                run = partial(serve_without_daemon, data_dir=settings.data_dir, routes=routes)
                nursery.start_soon(run, listener, build_error, stopping.set, bool(settings.socket_group))

            nursery.start_soon(notify.watchdog, lambda: True)
            nursery.start_soon(stop_on_first_signal, signals, stopping)
            yield stopping, serve
            nursery.cancel_scope.cancel()


class _JoinHandshake(NoPeerStore):
    """Finds members and requests admission from them. It also acts as a peer store for the invitation's contacts.

    `bootstrap_peers` are assumed to be members, because the user configured them.
    """

    def __init__(self, membership: MembershipRecord, bootstrap_peers: frozenset[PeerId]) -> None:
        self.activity = f"looking for a machine in {membership.coterie_name or 'the coterie'}"
        self.known_members = {*membership.contacts, *bootstrap_peers}
        self._unconfirmed = self.known_members.difference(membership.contacts)
        self._membership = membership
        self._joining_peer = JoiningPeer(membership.coterie, membership.events[0])
        self._has_reached_member = False
        self._inbox_sender, self._inbox = trio.open_memory_channel[Stimulus](INBOX_MAX)

    async def deliver(self, stimulus: Stimulus) -> None:
        """Queue a stimulus from the network."""
        await self._inbox_sender.send(stimulus)

    def members(self) -> set[PeerId]:
        """Return the members known so far, including this peer. A silent bootstrap peer may be an IPFS node."""
        return (self.known_members - self._unconfirmed) | {self._membership.peer}

    def load_peers(self) -> tuple[KnownPeer, ...]:  # type: ignore[override]
        """Return the members listed in the invitation."""
        return list_invitation_contacts(self._membership)

    async def request_admission(self, network: Libp2pNetwork) -> None:
        """Send the join event to each member that connects, until one admits or rejects this peer."""
        joining_peer = self._joining_peer
        while not joining_peer.rejection_reason and not joining_peer.get_entry_chain():
            match await self._inbox.receive():
                case PeerConnected(peer) if peer in self.known_members:
                    self._send_join_request(peer, network)
                case HandshakeCompleted(peer):
                    self.known_members.add(peer)
                    self._send_join_request(peer, network)
                case FrameReceived(peer, data) if peer in self.known_members:
                    self._unconfirmed.discard(peer)
                    self._handle_frame(peer, data, network)
                case _:
                    pass

    def _send_join_request(self, peer: PeerId, network: Libp2pNetwork) -> None:
        self._has_reached_member = True
        for frame in self._joining_peer.build_join_frames():
            network.post(peer, frame)

    def _handle_frame(self, peer: PeerId, data: bytes, network: Libp2pNetwork) -> None:
        try:
            self._joining_peer.handle_frame(peer, data)
        except BadMessage as error:
            network.drop(peer, str(error))

    def build_admitted_record(self, key: SigningKey) -> MembershipRecord:
        """Return the completed membership record after `request_admission`. Raise NotAllowed if it was rejected."""
        if rejection := self._joining_peer.rejection_reason:
            raise NotAllowed(
                f"{self._membership.coterie_name or 'the coterie'} did not admit this machine: {rejection}",
                "ask an admin for a new token (`coterie invite`), then run `coterie join TOKEN` here; "
                "if no admin is left, run on any remaining machine: coterie recovery status",
            )
        pending = self._membership
        return build_membership(
            self._joining_peer.get_entry_chain(), key, pending.name, pending.labels, pending.slots, pending.contacts
        )

    def build_view(self, network: Libp2pNetwork) -> NetworkView:
        """Describe the network, and why each known member has not been reached."""
        report, contacts = network.report(), list(self._membership.contacts)
        peers = dict.fromkeys((*contacts, *sorted(self.known_members - {network.peer_id})))
        others = [Member(peer, self._name_contact(peer)) for peer in peers]
        verdict = build_verdict(report, others, network.peer_id, is_joining=True)
        return NetworkView(verdict, report, len(others), is_joining=True)

    def _name_contact(self, peer: PeerId) -> str:
        """Describe a member whose name is unknown."""
        is_inviter = any(
            isinstance(op, Join) and op.certificate.issuer == peer for op in self._membership.events[0].ops
        )
        return "the inviting machine" if is_inviter else f"the machine {shorten_peer_id(peer)}"

    def build_pending_error(self, network: Libp2pNetwork) -> UserError:
        """Return an error that explains why this machine is not a member yet."""
        if self._has_reached_member:
            return TryLater(
                f"still {self.activity}: another machine responded but has not admitted this one",
                "if this persists, the invitation may be used up; ask for a new one (coterie invite)",
            )
        troubles = self.build_view(network).verdict.troubles
        if not troubles:
            return TryLater(f"still {self.activity}: no response from any address", _BOOTSTRAP_HINT)
        what = troubles[0].what.removesuffix(".")
        hint = f"{troubles[0].fix}; {_BOOTSTRAP_HINT}; for details, run `coterie network status`"
        return TryLater(f"still {self.activity}: {what[0].lower()}{what[1:]}", hint)

    async def log_progress(self, network: Libp2pNetwork) -> None:
        """Log a warning periodically, with exponential backoff."""
        log.info(
            self.activity, at=[address for addresses in self._membership.contacts.values() for address in addresses]
        )
        delay_s = WARNING_DELAY_S
        while True:
            await trio.sleep(delay_s)
            error = self.build_pending_error(network)
            log.warning(error.message, hint=error.hint)
            delay_s = increase_backoff(delay_s, WARNING_DELAY_S, WARNING_DELAY_S_MAX)


def list_invitation_contacts(membership: MembershipRecord) -> tuple[KnownPeer, ...]:
    """Return the members listed in the invitation, with their addresses."""
    return tuple(
        KnownPeer(peer, addresses=tuple(KnownAddress(address, "given") for address in addresses))
        for peer, addresses in membership.contacts.items()
    )


@asynccontextmanager
async def _reject_request(_peer: PeerId, _request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Reject requests for blobs and logs."""
    raise BadMessage("this machine has no data yet")
    yield


async def _cancel_on_event(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


def store_invitation_contacts(membership: MembershipRecord, store: SqliteStore) -> None:
    """Add the invitation's contacts to the address book, unless they are already in it."""
    stored_ids = {contact.peer for contact in store.load_peers()}
    new_contacts = [contact for contact in list_invitation_contacts(membership) if contact.peer not in stored_ids]
    if new_contacts:
        store.save_peers(new_contacts)
