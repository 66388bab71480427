"""Tests for `coterie bootstrap`, against a real control socket."""

import json
from collections.abc import Generator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.node.network.bootstrap.search import BootstrapAttempt
from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon

AT_MS = 1_797_498_764_983
REFUSED = BootstrapAttempt(
    AT_MS, "custom", "12D3KooWabcdefgh", "/ip4/192.0.2.1/tcp/1", "failed", "Connection refused", 0.1
)
REACHED = BootstrapAttempt(AT_MS + 7, "ipfs", "QmNnooDu7bfjPF", "/ip4/192.0.2.2/tcp/1", "connected", "", 0.2)


class FakeSearcher:
    """A peer searcher with preset past attempts (`before`) and results for the next search (`now`)."""

    def __init__(self) -> None:
        self.before: Sequence[BootstrapAttempt] = ()
        self.now: Sequence[BootstrapAttempt] = ()

    def tries(self) -> Sequence[BootstrapAttempt]:
        return self.before

    async def discover_peers(self) -> Sequence[BootstrapAttempt]:
        return self.now


@pytest.fixture
def searcher() -> FakeSearcher:
    return FakeSearcher()


@pytest.fixture
def cli(
    searcher: FakeSearcher, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, searcher=searcher), capsys, monkeypatch) as call:
        yield call


def test_history_lists_attempts_and_failure_reasons(cli: Cli, searcher: FakeSearcher) -> None:
    assert "no attempts yet" in cli("bootstrap", "history").err
    searcher.before = [REFUSED, REACHED]
    result = cli("bootstrap", "history")
    assert result.code == 0
    heading, refused, reached = result.out.splitlines()
    assert heading.split() == ["WHEN", "METHOD", "PEER", "DURATION", "OUTCOME", "ADDRESS"]
    assert refused.endswith("custom  …abcdefgh  0.1 s     failed     /ip4/192.0.2.1/tcp/1: Connection refused")
    assert reached.split()[-2:] == ["connected", "/ip4/192.0.2.2/tcp/1"]
    searcher.before = [replace(REFUSED, address="/dnsaddr/ci.example.com", reason="cannot resolve ci.example.com")]
    assert cli("bootstrap", "history").out.endswith("  cannot resolve ci.example.com\n")
    document = json.loads(cli("bootstrap", "history", "--json").out)
    assert document["schema"] == "coterie.bootstrap/1"
    assert document["tries"][0]["at"] == "2026-12-17T09:12:44.983Z"


def test_run_succeeds_if_any_peer_was_reached(cli: Cli, searcher: FakeSearcher) -> None:
    searcher.now = [REFUSED]
    assert cli("bootstrap", "run").code == 1
    searcher.now = [REFUSED, REACHED]
    result = cli("bootstrap", "run")
    assert result.code == 0
    assert result.err.endswith("reached 1 peer\n")
    searcher.now = []
    assert cli("bootstrap", "run").code == 0
