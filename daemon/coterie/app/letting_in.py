"""The daemon of a machine that is no member: of one that was invited by a short token, or of one that was removed.

The former looks for a member that lets it in; any will do, be it of an earlier release. Meanwhile the log and every
command say what is missing. The latter says so to every command, and does nothing else.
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
"""After so long without an answer the log says what to do about it; then again after twice that time, and so on."""
PATIENCE_S_MAX: Final = 3600.0
REMOVED_HINT: Final = (
    "to come back, or to join another coterie: coterie down, then coterie join TOKEN; old data is kept"
)


async def be_let_in(
    key: SigningKey, founding: Founding, settings: Settings, network: NetworkSettings, notify: ServiceNotify
) -> Founding | None:
    """The founding with all that the first member tells, also on disk; None if the daemon is to stop before.

    Raises NotAllowed where the coterie refuses the invitation.
    """
    search = _MemberSearch(founding, frozenset(map(peer_of, network.bootstrap)))
    async with (
        _refusing_commands(settings, notify, search.complaint) as stopping,
        open_network(
            key, network, search.deliver, _nothing, search.hosts.__contains__, members=search.members, peer_store=search
        ) as opened,
        trio.open_nursery() as nursery,
    ):
        notify.ready(search.aim)
        nursery.start_soon(_end_at, stopping, nursery.cancel_scope)
        nursery.start_soon(search.complain)
        await search.knock(opened)
        nursery.cancel_scope.cancel()
    if stopping.is_set():
        return None
    let_in = search.let_in(key)
    write_founding(settings.data_dir, let_in)
    log.info(f"{let_in.coterie_name} has let this machine in", roles=", ".join(let_in.roles))
    return let_in


async def serve_removed(settings: Settings, said: str, notify: ServiceNotify) -> None:
    """Answers every command with what was said of the removal, until the daemon is stopped."""
    async with _refusing_commands(settings, notify, lambda: NotAllowed(said, REMOVED_HINT)) as stopping:
        notify.ready(said)
        log.warning(said, hint=REMOVED_HINT)
        await stopping.wait()


@asynccontextmanager
async def _refusing_commands(
    settings: Settings, notify: ServiceNotify, why: Callable[[], UserError]
) -> AsyncGenerator[trio.Event]:
    """Answers commands with an error meanwhile; the event is set when somebody stops the daemon."""
    stopping = trio.Event()
    with (
        control_socket(settings.socket, settings.socket_group) as listener,
        trio.open_signal_receiver(*ending_signals()) as signals,
    ):
        async with trio.open_nursery() as nursery:
            answer = partial(serve_without_daemon, data_dir=settings.data_dir)
            nursery.start_soon(answer, listener, why, stopping.set, bool(settings.socket_group))
            nursery.start_soon(notify.watchdog, lambda: True)
            nursery.start_soon(stop_at_first, signals, stopping)
            yield stopping
            nursery.cancel_scope.cancel()


class _MemberSearch(NoPeerStore):
    """Looks for members and keeps their answers. It is also the peer store, with the invitation's contacts.

    `named` are members too, by the user's word.
    """

    def __init__(self, founding: Founding, named: frozenset[PeerId]) -> None:
        self.aim = f"looking for the first member of {founding.coterie_name or 'the coterie'}"
        self.hosts = {*founding.contacts, *named}
        self._founding = founding
        self._newcomer = Newcomer(founding.coterie, founding.events[0])
        self._answered = False
        self._post, self._inbox = trio.open_memory_channel[Stimulus](INBOX_MAX)

    async def deliver(self, stimulus: Stimulus) -> None:
        """Takes in what the network reports."""
        await self._post.send(stimulus)

    def members(self) -> set[PeerId]:
        """The members that are looked for, as far as they are known."""
        return self.hosts | {self._founding.peer}

    def known_peers(self) -> tuple[KnownPeer, ...]:  # type: ignore[override]
        """The members that the invitation names."""
        return known_by_invitation(self._founding)

    async def knock(self, network: Libp2pNetwork) -> None:
        """Shows the entry to each member that is met, until one lets us in or refuses."""
        newcomer = self._newcomer
        while not newcomer.refusal and not newcomer.lineage():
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
        """The result of `knock`. Raises NotAllowed."""
        if refusal := self._newcomer.refusal:
            raise NotAllowed(
                f"{self._founding.coterie_name or 'the coterie'} does not let this machine in: {refusal}",
                "an admin makes one with `coterie invite`; give it to `coterie join` here",
            )
        known = self._founding
        return founding_of(self._newcomer.lineage(), key, known.name, known.labels, known.slots, known.contacts)

    def complaint(self) -> UserError:
        """The reason why this machine is no member yet, and what to do."""
        if self._answered:
            return TryLater(
                f"still {self.aim}: a member answered, and has not let this machine in",
                "if that lasts, the invitation may be used up: ask for another (coterie invite)",
            )
        at = ", ".join(address for addresses in self._founding.contacts.values() for address in addresses)
        return TryLater(
            f"still {self.aim}: nobody answers at {at or 'any address'}",
            "run `coterie up` on the machine that invited this one, or name any member's address in `bootstrap`",
        )

    async def complain(self) -> None:
        """Tells the log, less and less often."""
        log.info(self.aim, at=[each for addresses in self._founding.contacts.values() for each in addresses])
        patience_s = PATIENCE_S
        while True:
            await trio.sleep(patience_s)
            complaint = self.complaint()
            log.warning(complaint.message, hint=complaint.hint)
            patience_s = increase_backoff(patience_s, PATIENCE_S, PATIENCE_S_MAX)


def known_by_invitation(founding: Founding) -> tuple[KnownPeer, ...]:
    """The members that the invitation names, and where they were."""
    return tuple(
        KnownPeer(peer, addresses=tuple(KnownAddress(address, "given") for address in addresses))
        for peer, addresses in founding.contacts.items()
    )


@asynccontextmanager
async def _nothing(_peer: PeerId, _request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Answers requests for blobs and logs."""
    raise BadMessage("nothing is here yet")
    yield


async def _end_at(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


def note_inviters(founding: Founding, store: SqliteStore) -> None:
    """Puts the members that the invitation names into the peer book, at the first start."""
    known = {each.peer for each in store.known_peers()}
    new = [each for each in known_by_invitation(founding) if each.peer not in known]
    if new:
        store.keep_peers(new)
