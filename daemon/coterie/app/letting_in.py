"""The daemon's behavior while this machine is not a member: before admission, and after removal.

A machine invited with a short token searches for any member that admits it, even one running an earlier release. Until
then, the log and every command report why it is waiting. A removed machine only reports its removal.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import structlog
import trio

from coterie.api.server import serve_without_daemon
from coterie.api.socket_file import control_socket
from coterie.app.data_directory import Founding, founding_of, write_founding
from coterie.app.event_loop import ending_signals, stop_at_first
from coterie.app.service_notify import ServiceNotify
from coterie.network.adapter import Libp2pNetwork, open_network
from coterie.network.bootstrap.methods import peer_of
from coterie.network.connections.peer_book import NoPeerStore
from coterie.network.settings import NetworkSettings
from coterie.ports.network import KnownAddress, KnownPeer
from coterie.settings.settings import Settings
from coterie.store.sqlite import SqliteStore
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.errors import BadMessage, NotAllowed, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.newcomer import Newcomer
from coterie_protocols.stimuli import AcquaintanceMade, FrameReceived, PeerConnected, Stimulus

log = structlog.get_logger(__name__)

INBOX_MAX: Final = 64
PATIENCE_S: Final = 15.0
"""The delay before the first warning that this machine has not been admitted. It doubles after each warning."""
PATIENCE_S_MAX: Final = 3600.0
REMOVED_HINT: Final = (
    "to rejoin or join another coterie, run `coterie down`, then `coterie join TOKEN`; old data is kept"
)


async def be_let_in(
    key: SigningKey, membership: Founding, settings: Settings, network: NetworkSettings, notify: ServiceNotify
) -> Founding | None:
    """Wait until a member admits this peer, then save and return the completed membership record.

    Return None if the daemon is stopped first. Raise NotAllowed if the coterie rejects the invitation.
    """
    handshake = _MemberSearch(membership, frozenset(map(peer_of, network.bootstrap)))
    async with (
        _refusing_commands(settings, notify, handshake.complaint) as stopping,
        open_network(
            key,
            network,
            handshake.deliver,
            _nothing,
            handshake.hosts.__contains__,
            members=handshake.members,
            peer_store=handshake,
        ) as open_net,
        trio.open_nursery() as nursery,
    ):
        notify.ready(handshake.aim)
        nursery.start_soon(_end_at, stopping, nursery.cancel_scope)
        nursery.start_soon(handshake.complain)
        await handshake.knock(open_net)
        nursery.cancel_scope.cancel()
    if stopping.is_set():
        return None
    admitted = handshake.let_in(key)
    write_founding(settings.data_dir, admitted)
    log.info(f"admitted to {admitted.coterie_name}", roles=", ".join(admitted.roles))
    return admitted


async def serve_removed(settings: Settings, notice: str, notify: ServiceNotify) -> None:
    """Reject every command with the removal notice until the daemon is stopped."""
    async with _refusing_commands(settings, notify, lambda: NotAllowed(notice, REMOVED_HINT)) as stopping:
        notify.ready(notice)
        log.warning(notice, hint=REMOVED_HINT)
        await stopping.wait()


@asynccontextmanager
async def _refusing_commands(
    settings: Settings, notify: ServiceNotify, build_error: Callable[[], UserError]
) -> AsyncGenerator[trio.Event]:
    """Reject all commands with an error. The yielded event is set when the daemon is asked to stop."""
    stopping = trio.Event()
    with (
        control_socket(settings.socket, settings.socket_group) as listener,
        trio.open_signal_receiver(*ending_signals()) as signals,
    ):
        async with trio.open_nursery() as nursery:
            serve = partial(serve_without_daemon, data_dir=settings.data_dir)
            nursery.start_soon(serve, listener, build_error, stopping.set, bool(settings.socket_group))
            nursery.start_soon(notify.watchdog, lambda: True)
            nursery.start_soon(stop_at_first, signals, stopping)
            yield stopping
            nursery.cancel_scope.cancel()


class _MemberSearch(NoPeerStore):
    """Finds members and requests admission from them. It also acts as a peer store for the invitation's contacts.

    `bootstrap_peers` are assumed to be members, because the user configured them.
    """

    def __init__(self, membership: Founding, bootstrap_peers: frozenset[PeerId]) -> None:
        self.aim = f"looking for a member of {membership.coterie_name or 'the coterie'}"
        self.hosts = {*membership.contacts, *bootstrap_peers}
        self._founding = membership
        self._newcomer = Newcomer(membership.coterie, membership.events[0])
        self._answered = False
        self._post, self._inbox = trio.open_memory_channel[Stimulus](INBOX_MAX)

    async def deliver(self, stimulus: Stimulus) -> None:
        """Queue a stimulus from the network."""
        await self._post.send(stimulus)

    def members(self) -> set[PeerId]:
        """Return the members known so far, including this peer."""
        return self.hosts | {self._founding.peer}

    def known_peers(self) -> tuple[KnownPeer, ...]:  # type: ignore[override]
        """Return the members listed in the invitation."""
        return known_by_invitation(self._founding)

    async def knock(self, network: Libp2pNetwork) -> None:
        """Send the join event to each member that connects, until one admits or rejects this peer."""
        joining_peer = self._newcomer
        while not joining_peer.refusal and not joining_peer.lineage():
            match await self._inbox.receive():
                case PeerConnected(peer) if peer in self.hosts:
                    self._show(peer, network)
                case AcquaintanceMade(peer):
                    self.hosts.add(peer)
                    self._show(peer, network)
                case FrameReceived(peer, data) if peer in self.hosts:
                    self._hear(peer, data, network)
                case _:
                    pass

    def _show(self, peer: PeerId, network: Libp2pNetwork) -> None:
        self._answered = True
        for frame in self._newcomer.knock():
            network.post(peer, frame)

    def _hear(self, peer: PeerId, data: bytes, network: Libp2pNetwork) -> None:
        try:
            self._newcomer.hear(peer, data)
        except BadMessage as error:
            network.drop(peer, str(error))

    def let_in(self, key: SigningKey) -> Founding:
        """Return the completed membership record after `request_admission`. Raise NotAllowed if it was rejected."""
        if rejection := self._newcomer.refusal:
            raise NotAllowed(
                f"{self._founding.coterie_name or 'the coterie'} did not admit this machine: {rejection}",
                "ask an admin for a new token (`coterie invite`), then run `coterie join TOKEN` here",
            )
        pending = self._founding
        return founding_of(self._newcomer.lineage(), key, pending.name, pending.labels, pending.slots, pending.contacts)

    def complaint(self) -> UserError:
        """Return an error that explains why this machine is not a member yet."""
        if self._answered:
            return TryLater(
                f"still {self.aim}: a member responded but has not admitted this machine",
                "if this persists, the invitation may be used up; ask for a new one (coterie invite)",
            )
        address_list = ", ".join(address for addresses in self._founding.contacts.values() for address in addresses)
        return TryLater(
            f"still {self.aim}: no response from {address_list or 'any address'}",
            "run `coterie up` on the machine that issued the invitation, or add a member's address to `bootstrap`",
        )

    async def complain(self) -> None:
        """Log a warning periodically, with exponential backoff."""
        log.info(self.aim, at=[address for addresses in self._founding.contacts.values() for address in addresses])
        delay_s = PATIENCE_S
        while True:
            await trio.sleep(delay_s)
            error = self.complaint()
            log.warning(error.message, hint=error.hint)
            delay_s = increase_backoff(delay_s, PATIENCE_S, PATIENCE_S_MAX)


def known_by_invitation(membership: Founding) -> tuple[KnownPeer, ...]:
    """Return the members listed in the invitation, with their addresses."""
    return tuple(
        KnownPeer(peer, addresses=tuple(KnownAddress(address, "given") for address in addresses))
        for peer, addresses in membership.contacts.items()
    )


@asynccontextmanager
async def _nothing(_peer: PeerId, _request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Reject requests for blobs and logs."""
    raise BadMessage("this peer has no data yet")
    yield


async def _end_at(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


def note_inviters(membership: Founding, store: SqliteStore) -> None:
    """Add the invitation's contacts to the address book, unless they are already in it."""
    stored_ids = {contact.peer for contact in store.known_peers()}
    new_contacts = [contact for contact in known_by_invitation(membership) if contact.peer not in stored_ids]
    if new_contacts:
        store.keep_peers(new_contacts)
