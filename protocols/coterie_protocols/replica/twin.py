"""Detects another daemon that uses this machine's key, such as a cloned disk or a backup running next to the original.

A peer cannot connect to its own peer id. It therefore probes itself through another member, which forwards the probe
over each connection with that id. Any holder of the key can sign the response, and a daemon never responds to its own
probe.
"""

import hashlib
from collections.abc import Callable, Sequence
from typing import Final

from coterie_protocols.effects import Effect, Send
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.prober import Prober
from coterie_protocols.stimuli import Instant
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import MACHINE_CHARS_MAX, Probe, Vouch

ASK_S: Final = 10.0
ASK_AGAIN_S: Final = 3.0
"""The probe interval while a duplicate exists, so that this machine resumes work soon after it is gone."""
ASK_SOON_S: Final = 1.0
"""The minimum time between two probes, even if a duplicate is probing us."""
THERE_S: Final = 10.0
"""How long a response counts as evidence of a duplicate."""
NUMBER_BYTES: Final = 6
DOMAIN: Final = b"coterie/twin/1\n"


class Twin:
    """Tracks whether a duplicate of this peer exists. `describe` returns a human-readable description of this
    machine.
    """

    def __init__(self, key: SigningKey, prober: Prober, describe: Callable[[], str]) -> None:
        self.machine = ""
        """A description of the other machine. Empty if there is no duplicate."""
        self._me = key.peer_id
        self._secret = key.seed
        self._prober = prober
        self._describe = describe
        self._number = 0
        self._ask_at = self._asked_at = float("-inf")
        self._heard_at = float("-inf")

    def ask_when_due(self, members: Sequence[PeerId], instant: Instant) -> list[Effect]:
        """Probe our own peer id through a connected member, using a number that other peers cannot predict."""
        now = instant.monotonic
        if not members or now < self._ask_at:
            return []
        self._asked_at = now
        self._ask_at = now + (ASK_AGAIN_S if self.machine else ASK_S)
        digest = hashlib.sha256(DOMAIN + self._secret + str(instant.wall_ms).encode()).digest()
        self._number = int.from_bytes(digest[:NUMBER_BYTES])
        return [Send(members[self._number % len(members)], encode_message(Probe(self._me, self._me, self._number)))]

    def ask_soon(self) -> None:
        """Schedule an immediate probe, because a duplicate may already be connected to a newly connected member."""
        self._ask_at = float("-inf")

    def is_there(self, now: float) -> bool:
        """Return whether a duplicate was detected recently."""
        if now >= self._heard_at + THERE_S:
            self.machine = ""
        return bool(self.machine)

    def deadline(self, members: Sequence[PeerId]) -> float:
        """Return the time of the next probe or of the expiry of the last detection, whichever is earlier."""
        expires_at = self._heard_at + THERE_S if self.machine else float("inf")
        return min(expires_at, self._ask_at if members else float("inf"))

    def asked(self, sender: PeerId, probe: Probe) -> list[Effect]:
        """Respond to a duplicate's probe. Ignore our own probe when it is forwarded back to us."""
        if probe.number == self._number:
            return []
        self._ask_at = min(self._ask_at, self._asked_at + ASK_SOON_S)
        signature = self._prober.sign(probe.by, probe.number)
        description = self._describe()[:MACHINE_CHARS_MAX]
        return [Send(sender, encode_message(Vouch(probe.about, probe.by, probe.number, signature, description)))]

    def answered(self, ack: Vouch, now: float) -> None:
        """Record a duplicate if the acknowledgement has a valid signature for our last probe."""
        if ack.number != self._number or ack.signature is None:
            return
        if self._prober.is_proof(self._me, ack.number, ack.signature):
            self.machine, self._heard_at = ack.machine or "a machine with an older release", now
            self._ask_at = min(self._ask_at, now + ASK_AGAIN_S)
