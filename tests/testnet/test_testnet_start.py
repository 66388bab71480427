"""How `testnet up` waits for its daemons, with a fake clock and fake daemons."""

from types import SimpleNamespace

import pytest

from coterie.app.testnet import lifecycle
from coterie.app.testnet.state import create_state
from coterie_protocols.errors import TryLater


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    monkeypatch.setattr(lifecycle, "time", clock)
    monkeypatch.setattr(lifecycle, "find_process", lambda peer: object())
    return clock


def test_a_slow_stage_does_not_shorten_the_next(tmp_path, clock, monkeypatch):
    peers = create_state(tmp_path, 3).peers
    ready_s = {"peer-1": 50, "peer-2": 100, "peer-3": 100}
    monkeypatch.setattr(lifecycle, "_is_responding", lambda peer: clock.now >= ready_s[peer.name])
    lifecycle._wait_ready(peers[:1])
    lifecycle._wait_ready(peers)
    assert clock.now == pytest.approx(100, abs=1)


def test_the_error_has_the_log_of_the_machine_that_is_late(tmp_path, clock, monkeypatch):
    peers = create_state(tmp_path, 3).peers
    monkeypatch.setattr(lifecycle, "_is_responding", lambda peer: peer.name != "peer-2")
    monkeypatch.setattr(lifecycle, "read_log_tail", lambda peer, count: [f"from {peer.name}"])
    with pytest.raises(TryLater, match=r"peer-2 did not respond in time; last lines of .*\s+from peer-2"):
        lifecycle._wait_ready(peers)
