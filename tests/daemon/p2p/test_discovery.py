"""Tagged workflows of repositories become tasks for workers, beside a double of GitHub."""

import threading
from functools import partial

import pytest

from coterie.p2p import P2PWorkflowDiscoveryService, P2PWorkflowScheduler
from coterie_protocols.errors import UserError
from support.cli_runner import run_command
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

FILE = ".github/workflows/scrape.yml"
SCRAPE = "name: Scrape\non: push\nenv: {WORKFLOW_TAGS: 'p2p-only, web-scraping, unheard-of'}\njobs: {}\n"
CODES = "\x1b[2J\x07"


@pytest.fixture
def github(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", "/nonexistent")  # no `gh` with the tester's token
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    monkeypatch.setenv("P2P_DATA_DIR", str(tmp_path / "state"))
    with serve_forge(FakeForge()) as double:
        double.state.push("acme/prices", {FILE: SCRAPE})
        double.state.push("acme/site", {FILE: SCRAPE.replace("p2p-only", "unit-test")})
        double.state.push("acme/news", {FILE: "# P2P: p2p-eligible\non: push\n"})
        for name, value in double.get_environment().items():
            monkeypatch.setenv(name, value)
        yield double


def test_what_may_run_peer_to_peer_is_submitted_once(github):
    scheduler = P2PWorkflowScheduler("worker")
    service = P2PWorkflowDiscoveryService(owner="acme", poll_interval=300, scheduler=scheduler)
    first = service.run_discovery_cycle()
    assert (first["discovered"], first["submitted"], first["scheduler"]["pending_tasks"]) == (2, 2, 2)
    assert service.run_discovery_cycle()["submitted"] == 0
    names = [scheduler.get_next_task().name for _ in range(2)]
    assert sorted(names) == ["acme/news: scrape.yml", "acme/prices: Scrape"]
    github.state.push("acme/prices", {FILE: SCRAPE + "# changed\n"})
    assert service.run_discovery_cycle()["submitted"] == 1


def test_discoveries_say_what_they_are(github):
    service = P2PWorkflowDiscoveryService(owner="acme", scheduler=P2PWorkflowScheduler("worker"))
    (found,) = service.discover_workflows_in_repo("acme", "prices")
    assert (found.owner, found.repo, found.workflow_name, found.workflow_path) == ("acme", "prices", "Scrape", FILE)
    assert found.tags == ["p2p-only", "web-scraping"]
    assert service.submit_workflow_to_scheduler(found)
    assert not service.submit_workflow_to_scheduler(found)


def test_an_unknown_owner_is_told(github):
    with pytest.raises(UserError):
        P2PWorkflowDiscoveryService("nobody", scheduler=P2PWorkflowScheduler("worker")).run_discovery_cycle()


def test_the_service_looks_until_it_is_stopped(github):
    service = P2PWorkflowDiscoveryService("acme", poll_interval=0.01, scheduler=P2PWorkflowScheduler("worker"))
    told = []

    def tell(stats):
        told.append(stats)
        if len(told) == 1:
            github.state.push("acme/more", {FILE: SCRAPE})
        if len(told) == 3:
            service.stop()

    running = threading.Thread(target=service.start, args=(tell,))
    running.start()
    running.join(60)
    assert not running.is_alive()
    assert [stats["submitted"] for stats in told] == [2, 1, 0]


def test_the_commands_hand_workflows_to_workers(github, capsys):
    cli = partial(run_command, capsys)
    github.state.push("acme/odd", {FILE: SCRAPE.replace("name: Scrape", f"name: {CODES!a}".replace("'", '"'))})
    once = cli("github", "p2p-discover", "once", "--owner", "acme")
    assert (once.code, once.err) == (0, "3 workflows found, 3 of them new; tasks: 3 pending, 0 assigned\n")
    told = cli("github", "p2p-discover", "once", "--owner", "acme", "--output-json").json()
    assert (told["discovered"], told["submitted"]) == (3, 0)
    assert cli("p2p-workflow", "next").out.endswith("\n")
    refused = cli("github", "p2p-discover", "once", "--owner", "nobody")
    assert refused.code != 0
    assert "Traceback" not in refused.err
