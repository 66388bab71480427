"""Indirect probing: probes suspects through other members, and answers or relays the probes of other members.

Only the suspect can prove that it is alive, by signing the probe. A malicious peer therefore cannot make a dead member
appear online. Falsely reporting a suspect as unreachable only shortens the suspicion timeout. No response takes a task
away from its holder.
"""

from collections.abc import Sequence
from typing import Final

from coterie_protocols.effects import Effect, Send, SendOnAllConnections
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey, verify_untrusted
from coterie_protocols.presence.presence import PROBE_FANOUT, Presence
from coterie_protocols.stimuli import Instant
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Probe, ProbeAck
from coterie_protocols.sync.sync import RandomSource

DOMAIN: Final = b"coterie/vouch/1\n"


class Prober:
    """Tracks the probes that this peer has sent, and handles those of other peers."""

    def __init__(self, key: SigningKey, coterie: Cid, presence: Presence, rng: RandomSource) -> None:
        self._key = key
        self._coterie = coterie
        self._presence = presence
        self._rng = rng
        self._number = 0
        self._pending: dict[PeerId, int] = {}

    def probe(self, suspect: PeerId, members: Sequence[PeerId], now: Instant) -> list[Effect]:
        """Send a probe about a suspect to at most `PROBE_FANOUT` connected members, regardless of the coterie's size.

        The suspect itself is one of the recipients if it is still connected.
        """
        effects = self._send_probes(suspect, [suspect] if suspect in members else [], members, now)
        self._pending[suspect] = self._number
        self._presence.suspicions.record_probes(suspect, len(effects))
        return effects

    def request_announcements(self, peer: PeerId, members: Sequence[PeerId], now: Instant) -> list[Effect]:
        """Probe a peer through other members without suspecting it, which makes it announce itself by gossip."""
        return self._send_probes(peer, [], members, now)

    def _send_probes(
        self, about: PeerId, recipients: list[PeerId], members: Sequence[PeerId], now: Instant
    ) -> list[Effect]:
        """Send a new probe to `recipients`, and to random other members up to the fanout."""
        candidates = [member for member in members if member != about]
        while candidates and len(recipients) < PROBE_FANOUT:
            recipients.append(self._rng.choice(candidates))
            candidates.remove(recipients[-1])
        self._number = max(self._number + 1, now.wall_ms)
        probe = encode_message(Probe(about, self._key.peer_id, self._number))
        return [Send(recipient, probe) for recipient in recipients]

    def on_probe(self, sender: PeerId, probe: Probe) -> list[Effect]:
        """Acknowledge a probe about this peer. Relay a probe about another peer, or report that it is unreachable."""
        if probe.about == self._key.peer_id:
            signature = self.sign(probe.by, probe.number)
            return [Send(sender, encode_message(ProbeAck(probe.about, probe.by, probe.number, signature)))]
        if probe.by != sender:
            return []  # a probe is relayed only once
        if probe.about == sender:
            return [SendOnAllConnections(sender, encode_message(probe))]
        self._presence.suspicions.confirm(probe.about, sender)
        if self._presence.is_connected(probe.about):
            return [Send(probe.about, encode_message(probe))]
        return [Send(sender, encode_message(ProbeAck(probe.about, probe.by, probe.number, None)))]

    def on_acknowledgement(self, sender: PeerId, ack: ProbeAck, now: Instant) -> list[Effect]:
        """Handle the acknowledgement of our own probe, or relay the acknowledgement of another member's probe."""
        if ack.by == ack.about:
            return [SendOnAllConnections(sender, encode_message(ack))] if sender == ack.about else []
        if ack.by != self._key.peer_id:
            return [Send(ack.by, encode_message(ack))] if sender == ack.about else []
        if self._pending.get(ack.about) != ack.number:
            return []
        if ack.signature is None:
            self._presence.suspicions.confirm(ack.about, sender)
        elif self.is_valid_signature(ack.about, ack.number, ack.signature):
            del self._pending[ack.about]
            self._presence.record_heartbeat(ack.about, now.monotonic)
        return []

    def sign(self, by: PeerId, number: int) -> bytes:
        """Sign a probe, proving that a holder of this peer's key received it."""
        return self._key.sign(self._build_signed_bytes(by, number))

    def is_valid_signature(self, suspect: PeerId, number: int, signature: bytes) -> bool:
        """Return whether the signature is the suspect's signature of our probe."""
        try:
            verify_untrusted(suspect, self._build_signed_bytes(self._key.peer_id, number), signature)
        except BadMessage:
            return False  # do not penalize the sender: it may only have relayed the signature
        return True

    def _build_signed_bytes(self, by: PeerId, number: int) -> bytes:
        return DOMAIN + f"{self._coterie}\n{by}\n{number}".encode()
