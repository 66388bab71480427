"""Tests that tagged workflows in repositories become runs or worker tasks, using a fake GitHub."""

import threading
from dataclasses import replace
from functools import partial

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.p2p import P2PWorkflowDiscoveryService, P2PWorkflowScheduler
from coterie_protocols.errors import UserError
from support.cli_runner import run_command
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.fake_forge.state import ForgeState
from support.real_daemon import DaemonProcess, kill_on_exit

FILE = ".github/workflows/scrape.yml"
SCRAPE = "name: Scrape\non: push\nenv: {WORKFLOW_TAGS: 'p2p-only, web-scraping, unheard-of'}\njobs: {}\n"
CODES = "\x1b[2J\x07"


@pytest.fixture
def github(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", "/nonexistent")  # hides `gh`, which could supply the developer's token
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    monkeypatch.setenv("P2P_DATA_DIR", str(tmp_path / "state"))
    with serve_forge(FakeForge()) as forge:
        forge.state.push("acme/prices", {FILE: SCRAPE})
        forge.state.push("acme/site", {FILE: SCRAPE.replace("p2p-only", "unit-test")})
        forge.state.push("acme/news", {FILE: "# P2P: p2p-eligible\non: push\n"})
        for name, value in forge.get_environment().items():
            monkeypatch.setenv(name, value)
        yield forge


def test_eligible_workflows_are_submitted_once(github):
    scheduler = P2PWorkflowScheduler("worker")
    service = P2PWorkflowDiscoveryService(owner="acme", poll_interval=300, scheduler=scheduler)
    first = service.run_discovery_cycle()
    assert (first["discovered"], first["submitted"], first["scheduler"]["pending_tasks"]) == (2, 2, 2)
    assert service.run_discovery_cycle()["submitted"] == 0
    names = [scheduler.get_next_task().name for _ in range(2)]
    assert sorted(names) == ["acme/news: scrape.yml", "acme/prices: Scrape"]
    github.state.push("acme/prices", {FILE: SCRAPE + "# changed\n"})
    assert service.run_discovery_cycle()["submitted"] == 1


def test_discovered_workflow_has_its_metadata(github):
    service = P2PWorkflowDiscoveryService(owner="acme", scheduler=P2PWorkflowScheduler("worker"))
    (workflow,) = service.discover_workflows_in_repo("acme", "prices")
    assert (workflow.owner, workflow.repo, workflow.workflow_name, workflow.workflow_path) == (
        "acme",
        "prices",
        "Scrape",
        FILE,
    )
    assert workflow.tags == ["p2p-only", "web-scraping"]
    assert service.submit_workflow_to_scheduler(workflow)
    assert not service.submit_workflow_to_scheduler(workflow)


@pytest.mark.parametrize(
    ("text", "tags"),
    [
        (SCRAPE, ["p2p-only", "web-scraping"]),
        ("\ufeff# P2P: p2p-eligible, code-generation\r\non: push\r\n", ["code-generation", "p2p-eligible"]),
        ("env:\n  P2P_TAGS: data-processing\n", ["data-processing"]),
        ("jobs: [", []),
    ],
)
def test_tags_are_parsed_from_text(text, tags):
    assert P2PWorkflowDiscoveryService("acme")._parse_workflow_tags(workflow_content=text) == tags


def test_unknown_owner_raises(github):
    with pytest.raises(UserError):
        P2PWorkflowDiscoveryService("nobody", scheduler=P2PWorkflowScheduler("worker")).run_discovery_cycle()


def test_service_polls_until_it_is_stopped(github):
    service = P2PWorkflowDiscoveryService("acme", poll_interval=0.01, scheduler=P2PWorkflowScheduler("worker"))
    reports = []

    def record(stats):
        reports.append(stats)
        if len(reports) == 1:
            github.state.push("acme/more", {FILE: SCRAPE})
        if len(reports) == 3:
            service.stop()

    thread = threading.Thread(target=service.start, args=(record,))
    thread.start()
    thread.join(60)
    assert not thread.is_alive()
    assert [stats["submitted"] for stats in reports] == [2, 1, 0]


def test_commands_submit_workflows_to_workers(github, capsys):
    cli = partial(run_command, capsys)
    github.state.push("acme/odd", {FILE: SCRAPE.replace("name: Scrape", f"name: {CODES!a}".replace("'", '"'))})
    once = cli("github", "p2p-discover", "once", "--owner", "acme")
    assert (once.code, once.err) == (0, "3 workflows found, 3 new; tasks: 3 pending, 0 assigned\n")
    document = cli("github", "p2p-discover", "once", "--owner", "acme", "--output-json").json()
    assert (document["discovered"], document["submitted"]) == (3, 0)
    assert cli("p2p-workflow", "next").out.endswith("\n")
    rejected = cli("github", "p2p-discover", "once", "--owner", "nobody")
    assert rejected.code != 0
    assert "Traceback" not in rejected.err


def test_discovery_finishes_with_graphql_when_the_rest_limit_is_used_up(github, capsys):
    github.get_quota("token", "core").remaining = 0
    assert run_command(capsys, "github", "p2p-discover", "once", "--owner", "acme", "--json").json()["discovered"] == 2


@pytest.mark.daemons
def test_workflows_of_allowed_repositories_run_once(tmp_path, monkeypatch):
    steps = "[{uses: actions/checkout@v4}, {run: 'cat note; echo $GITHUB_REPOSITORY $GITHUB_REF'}]"
    text = f"# P2P: p2p-only\non: push\njobs: {{a: {{runs-on: ubuntu-latest, steps: {steps}}}}}\n"
    init_coterie(tmp_path / "one", "home")
    offline = {"public_network": False, "local_discovery": False, "port_mapping": False}
    daemon = DaemonProcess(tmp_path / "one", settings={**offline, "policy": {"allow": ["127.0.0.1*/acme/app*"]}})
    with kill_on_exit(daemon), serve_forge(FakeForge(state=ForgeState(git_root=tmp_path / "git"))) as forge:
        daemon.start().wait_until_ready()
        for name, value in {**forge.get_environment(), "HOME": str(tmp_path)}.items():
            monkeypatch.setenv(name, value)
        forge.state.push("acme/app", {FILE: text, "note": "from the repository\n"})
        forge.state.push("acme/app-broken", {FILE: text.replace("runs-on", "needs: none, runs-on")})
        forge.state.push("acme/other", {FILE: text})
        scheduler = P2PWorkflowScheduler("worker", socket=daemon.socket)
        service = P2PWorkflowDiscoveryService("acme", scheduler=scheduler)
        (earlier,) = service.discover_workflows_in_repo("acme", "app")
        assert service.submit_workflow_to_scheduler(replace(earlier, host=None))  # a task from before it was allowed
        stats = service.run_discovery_cycle()
        assert (stats["submitted"], stats["started"], stats["denied"]) == (2, 1, 1)
        assert "acme/app-broken" in stats["problem"]
        assert [task.name for task in scheduler.pending_tasks.values()] == ["acme/other: scrape.yml"]
        (run,) = (run["run"] for run in daemon.client.runs(10)["runs"] if run["event"] == "push")
        status, log = daemon.wait_until_finished(run, 120)["status"], daemon.run_command("logs", run, "a").stdout
        assert (status, "from the repository" in log, "acme/app refs/heads/main" in log) == ("success", True, True), log
        assert P2PWorkflowDiscoveryService("acme", scheduler=scheduler).run_discovery_cycle()["submitted"] == 0
