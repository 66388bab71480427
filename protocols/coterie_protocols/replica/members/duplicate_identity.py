"""Detects another daemon that uses this machine's key, such as a cloned disk or a backup running next to the original.

A peer cannot connect to its own peer id. It therefore probes itself through another member, which forwards the probe
over each of its connections to that peer id. Any holder of the key can sign the response, but a daemon never responds
to its own probe. A valid response therefore proves that a duplicate exists.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from coterie_protocols.effects import Effect, Send
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.prober import Prober
from coterie_protocols.stimuli import Instant
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import MACHINE_CHARS_MAX, Probe, ProbeAck

PROBE_INTERVAL_S: Final = 10.0
PROBE_INTERVAL_S_MAX: Final = 120.0
"""The interval doubles up to this while nothing happens. A duplicate has to connect, and then it probes at once."""
RECHECK_INTERVAL_S: Final = 3.0
"""The probe interval while a duplicate exists, so that this machine resumes work soon after the duplicate is gone."""
PROBE_INTERVAL_S_MIN: Final = 1.0
"""The minimum time between two probes, even if a duplicate is probing us."""
DETECTION_TTL_S: Final = 10.0
"""How long a response counts as evidence of a duplicate."""
RECENT_PROBES_MAX: Final = 32
"""How many probes are remembered. Duplicates probe every second, so newer probes may precede a response."""
NUMBER_BYTES: Final = 6
DOMAIN: Final = b"coterie/twin/1\n"


class DuplicateIdentityDetector:
    """Tracks whether a duplicate of this peer exists.

    `describe` returns a human-readable description of this machine.
    """

    def __init__(self, key: SigningKey, prober: Prober, describe: Callable[[], str]) -> None:
        self.machine = ""
        """A description of the other machine. Empty if there is no duplicate."""
        self._me = key.peer_id
        self._secret = key.seed
        self._prober = prober
        self._describe = describe
        self._sent: deque[int] = deque(maxlen=RECENT_PROBES_MAX)
        self._unanswered: set[int] = set()
        self._probe_at = self._probed_at = float("-inf")
        self._detected_at = float("-inf")
        self._interval_s = PROBE_INTERVAL_S

    def is_probe_due(self, now: float) -> bool:
        return now >= self._probe_at

    def probe(self, members: Sequence[PeerId], instant: Instant) -> list[Effect]:
        """Probe our own peer id through a connected member, using a number that other peers cannot predict."""
        now = instant.monotonic
        if not members:
            return []
        self._probed_at = now
        self._probe_at = now + (RECHECK_INTERVAL_S if self.machine else self._interval_s)
        self._interval_s = PROBE_INTERVAL_S if self.machine else min(2 * self._interval_s, PROBE_INTERVAL_S_MAX)
        digest = hashlib.sha256(DOMAIN + self._secret + str(instant.wall_ms).encode()).digest()
        number = int.from_bytes(digest[:NUMBER_BYTES])
        self._sent.append(number)
        self._unanswered = {number, *self._unanswered.intersection(self._sent)}
        return [Send(members[number % len(members)], encode_message(Probe(self._me, self._me, number)))]

    def probe_soon(self) -> None:
        """Schedule an immediate probe, because a duplicate may already be connected to a newly connected member."""
        self._probe_at, self._interval_s = float("-inf"), PROBE_INTERVAL_S

    def has_duplicate(self, now: float) -> bool:
        """Return whether a duplicate was detected recently."""
        if now >= self._detected_at + DETECTION_TTL_S:
            self.machine = ""
        return bool(self.machine)

    def deadline(self, *, is_connected: bool) -> float:
        """Return the time of the next probe or of the expiry of the last detection, whichever is earlier."""
        expires_at = self._detected_at + DETECTION_TTL_S if self.machine else float("inf")
        return min(expires_at, self._probe_at if is_connected else float("inf"))

    def on_probe(self, sender: PeerId, probe: Probe) -> list[Effect]:
        """Respond to a duplicate's probe. Ignore our own probe when it is forwarded back to us."""
        if probe.number in self._sent:
            return []
        self._probe_at = min(self._probe_at, self._probed_at + PROBE_INTERVAL_S_MIN)
        self._interval_s = PROBE_INTERVAL_S
        signature = self._prober.sign(probe.by, probe.number)
        description = self._describe()[:MACHINE_CHARS_MAX]
        return [Send(sender, encode_message(ProbeAck(probe.about, probe.by, probe.number, signature, description)))]

    def on_acknowledgement(self, ack: ProbeAck, now: float) -> None:
        """Record a duplicate if the acknowledgement has a valid signature for a recent probe, and is not a replay."""
        if ack.number not in self._unanswered or ack.signature is None:
            return
        if self._prober.is_valid_signature(self._me, ack.number, ack.signature):
            self._unanswered.remove(ack.number)
            self.machine, self._detected_at = ack.machine or "a machine with an older release", now
            self._probe_at = min(self._probe_at, now + RECHECK_INTERVAL_S)
