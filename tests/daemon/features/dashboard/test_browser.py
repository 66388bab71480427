"""Tests the dashboard in a real browser: login, rendering and isolation from other origins."""

import re
import threading
from collections.abc import Callable, Generator
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from coterie.cluster.overview.insights.views import DeploymentsView, WaitingDeploymentView
from coterie.cluster.overview.views import BreakageView, CommitView, RunRow
from coterie.cluster.triggers.views import TriggerServices
from coterie.cluster.views import AttemptView
from support import fake_overview
from support.browser import Browser
from support.dashboard_harness import DashboardClient, serve_dashboard
from support.fake_daemon import PEER, RUN, T0, FakeDaemon, make_job_view, make_run_view
from support.fake_overview import FakeOverview
from support.fake_triggers import PATTERN, FakeTriggers

pytestmark = pytest.mark.system

Address = Callable[[], str]


@pytest.fixture
def address(tmp_path: Path) -> Generator[Address]:
    with serve_dashboard(FakeDaemon(), tmp_path) as address:
        yield address


def test_login_url_creates_a_session_and_hides_the_token(chromium: Browser, address: Address) -> None:
    script = """
        await page.waitForFunction(() => !location.hash);
        return page.evaluate(async () => {
            const value = localStorage.getItem("coterie-page");
            const response = await fetch("/v1/status", { headers: { "x-coterie-page": value } });
            return [response.status, document.cookie];
        });
    """
    assert chromium.visit(address(), script) == [200, ""]


def test_shows_the_login_command_when_the_daemon_is_unreachable(chromium: Browser, address: Address) -> None:
    script = """
        await page.waitForFunction(() => !location.hash);
        await context.route(/[/](v1|session)/, (route) => route.abort());
        await page.click('nav a[href="/runs"]');
        return page.locator(".notice", { hasText: "is not responding" }).innerText();
    """
    assert "coterie dashboard" in chromium.visit(address(), script, allowed_errors=("ERR_FAILED",))


def test_another_tab_needs_no_token(chromium: Browser, address: Address) -> None:
    script = """
        await page.waitForFunction(() => !location.hash);
        const other = await context.newPage();
        const membersResponse = other.waitForResponse((response) => response.url().endsWith("/v1/members"));
        await other.goto(new URL("/machines", page.url()).href);
        return (await membersResponse).status();
    """
    assert chromium.visit(address(), script) == 200


def test_pages_show_draining_members_and_a_duplicate_identity(chromium: Browser, tmp_path: Path) -> None:
    daemon = FakeDaemon()
    alpha, beta = daemon.list_members()
    status = replace(daemon.get_status(), draining=True, twin="copy <b>at</b> /ip4/192.0.2.7/tcp/7411")
    daemon.get_status = lambda: status
    daemon.list_members = lambda: (replace(alpha, draining=True, slots=0, free=0), replace(beta, draining=True))
    daemon.run_views = {RUN: make_run_view(RUN, "running", (make_job_view("build", "running"),))}
    script = """
        await page.waitForFunction(() => !location.hash);
        const texts = [];
        for (const path of ["/now", "/machines", "/health"]) {
            await page.goto(new URL(path, page.url()).href);
            await page.getByText("another machine is using this machine's key").waitFor();
            texts.push((await page.locator("main").innerText()).replaceAll(/\\s+/g, " "));
        }
        return texts;
    """
    with serve_dashboard(daemon, tmp_path) as address:
        now, machines, health = chromium.visit(address(), script)
    assert "alpha draining build" in now
    assert "draining: beta" in now
    assert machines.count("online, draining") == 2
    assert "this machine is draining" in health
    assert "other machines are draining: beta" in health
    for page in (now, machines, health):
        assert f"another machine is using this machine's key: {status.twin}; neither accepts new jobs" in page


def test_an_interrupted_deployment_is_not_shown_as_waiting(chromium: Browser, tmp_path: Path) -> None:
    lost = AttemptView(1, peer=PEER, status="lost", reason="", started_at=T0, ended_at=None, superseded=True)
    job = replace(make_job_view("build", "failure", attempt=0, attempts=(lost,)), started_at=None, ended_at=None)
    daemon = FakeDaemon()
    daemon.run_views = {RUN: make_run_view(RUN, "failure", (job,))}
    daemon.job_logs = {"build": b"2026-01-01T00:00:00.000Z its last words\n"}
    script = """
        await page.waitForFunction(() => !location.hash);
        await page.goto(new URL(argument, page.url()).href);
        await page.getByText("was interrupted on").waitFor();
        return page.evaluate(() => document.querySelector("main").innerText);
    """
    with serve_dashboard(daemon, tmp_path) as address:
        text = chromium.visit(address(), script, f"/runs/{RUN}/jobs/build")
    assert "Waiting to start" not in text


def test_a_job_that_waits_again_shows_the_log_of_its_lost_attempt(chromium: Browser, tmp_path: Path) -> None:
    lost = partial(AttemptView, peer=PEER, status="lost", reason="", started_at=T0, ended_at=None, superseded=True)
    daemon, job = FakeDaemon(), make_job_view("build", "queued", attempt=0, attempts=(lost(1), lost(2)))
    daemon.run_views = {RUN: make_run_view(RUN, "running", (job,))}
    daemon.job_logs = {"build": b"2026-01-01T00:00:00.000Z its last words\n"}
    script = """
        await page.waitForFunction(() => !location.hash);
        await page.goto(new URL(argument, page.url()).href);
        await page.getByText(/last words|has not started/).waitFor();
        return page.evaluate(() => [
            document.querySelector("main").innerText,
            document.querySelector(".log a[download]")?.href,
            document.querySelectorAll(".log option").length,
            document.querySelectorAll(".log .is-running").length,
        ]);
    """
    with serve_dashboard(daemon, tmp_path) as address:
        text, download, options, spinners = chromium.visit(address(), script, f"/runs/{RUN}/jobs/build")
    assert "last words" in text
    assert re.search(r"was interrupted on \S+, in attempt 2", text)
    assert "attempt=2" in download
    assert (options, spinners) == (2, 0)


def test_pages_say_that_a_deployment_waits_for_a_quorum(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reason, note = "waiting for a quorum; unreachable voters: <b>beta</b>", "waiting for a quorum: deploy will start"
    waiting = WaitingDeploymentView(
        RUN, "deploy", "deploy", ("live",), reason, "main", CommitView("1" * 40, "", "", "")
    )

    async def list_deployments(_: FakeOverview, repository: str) -> DeploymentsView:
        return DeploymentsView(repository, (), (waiting,))

    monkeypatch.setattr(FakeOverview, "list_deployments", list_deployments)
    daemon, job = FakeDaemon(), make_job_view("deploy", "waiting", reason=reason, is_protected=True)
    daemon.run_views = {RUN: replace(make_run_view(RUN, "running", (job,)), finality_note=note)}
    script = """
        await page.waitForFunction(() => !location.hash);
        const texts = [];
        for (const path of argument) {
            await page.goto(new URL(path, page.url()).href);
            await page.getByText("unreachable voters: <b>beta</b>").first().waitFor();
            texts.push(await page.locator("main").innerText());
        }
        return texts;
    """
    paths = [f"/runs/{RUN}", f"/runs/{RUN}/jobs/deploy", "/repositories/a/b", "/deployments?repository=acme/app"]
    with serve_dashboard(daemon, tmp_path) as address:
        run, *_, deployments = chromium.visit(address(), script, paths, allowed_errors=("/lines/",))
    assert note in run
    assert ("live" in deployments, "has run yet" in deployments) == (True, False)


@pytest.mark.parametrize(("path", "selector"), [("/health", ".checks li"), ("/", ".attention .problem")])
def test_an_admin_sees_the_outage_of_a_repository(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, selector: str
) -> None:
    services = partial(TriggerServices, find_outages=lambda: {"forge.test/acme/app": "Bad credentials"})
    monkeypatch.setattr("support.executions_harness.TriggerServices", services)
    script = 'return page.locator(argument, { hasText: "Bad credentials" }).innerText();'
    with serve_dashboard(FakeDaemon(), tmp_path) as address:
        assert "forge.test/acme/app: Bad credentials" in chromium.visit(address(), script, selector, path=path)


def test_the_home_page_shows_the_repositories_that_wait(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FakeTriggers, "list_patterns", lambda _: (PATTERN,))
    script = 'return page.locator(".notice", { hasText: "waits for an admin" }).innerText();'
    with serve_dashboard(FakeDaemon(), tmp_path) as address:
        assert "coterie repository add github.com/acme/new" in chromium.visit(address(), script)


@pytest.mark.parametrize(("roles", "actions"), [(("observe",), []), (("submit",), ["Rerun"])])
def test_actions_follow_the_roles(
    chromium: Browser, tmp_path: Path, roles: tuple[str, ...], actions: list[str]
) -> None:
    daemon = FakeDaemon()
    status = replace(daemon.get_status(), roles=roles)
    daemon.get_status = lambda: status
    run = make_run_view(RUN, "failure", (make_job_view("build", "failure"),))
    daemon.run_views = {RUN: replace(run, ended_at=run.submitted_at)}
    script = """
        await page.waitForFunction(() => !location.hash);
        const actions = [];
        for (const [path, expected] of argument) {
            await page.goto(new URL(path, page.url()).href);
            for (const name of expected) await page.getByRole("button", { name }).waitFor();
            await page.locator(".coterie", { hasText: "viewed from" }).waitFor();
            await page.locator("main table").waitFor();
            actions.push(...(await page.locator("main button").allInnerTexts()));
        }
        return actions;
    """
    with serve_dashboard(daemon, tmp_path) as address:
        pages = [[f"/runs/{RUN}", actions], ["/machines", []]]
        assert chromium.visit(address(), script, pages) == actions


@pytest.mark.parametrize("path", ["/runs", f"/runs/{RUN}"])
@pytest.mark.parametrize(("field", "warning"), [("overtaken_by", "may roll it back"), ("duplicate_of", "may repeat")])
def test_rerunning_an_obsolete_run_needs_confirmation(
    chromium: Browser, tmp_path: Path, path: str, field: str, warning: str
) -> None:
    daemon = FakeDaemon()
    run = make_run_view(RUN, "failure", (make_job_view("deploy", "failure"),))
    daemon.run_views = {RUN: replace(run, ended_at=run.submitted_at, **{field: "b" * 26})}
    script = """
        let reruns = 0;
        await context.route(/rerun$/, () => {});
        page.on("request", (request) => (reruns += request.url().endsWith("/rerun")));
        const press = (name) => page.getByRole("button", { name }).click();
        await press(/^Rerun/);
        await press("No, go back");
        await press(/^Rerun/);
        const text = await page.getByRole("dialog").innerText();
        await Promise.all([page.waitForRequest(/rerun$/), press(/^Yes, rerun/)]);
        return [text, reruns];
    """
    with serve_dashboard(daemon, tmp_path) as address:
        text, reruns = chromium.visit(address(), script, path=path, allowed_errors=("/lines/",))
    assert warning in text
    assert reruns == 1


def test_run_page_shows_its_context_as_text_on_a_phone(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    forge = "https://git.example.org/acme/app"
    commits = (CommitView("1" * 40, "Round <b>totals</b>", "Ada", f"{forge}/commit/1"),)

    async def get_row(self: FakeOverview, run: str) -> RunRow:
        return replace(
            await get_plain_row(self, run),
            inputs={"version": "<i>v7</i>\u202e", "notes": "x" * 200},
            requested_by="bert",
            commit_url=f"{forge}/commit/0",
            pull_request=7,
            pull_request_url=f"{forge}/pulls/7",
            breakage=BreakageView("a" * 26, "b" * 26, commits, True, f"{forge}/compare/0...1"),
        )

    get_plain_row = FakeOverview.get_row
    monkeypatch.setattr(FakeOverview, "get_row", get_row)
    gate = make_job_view("deploy (...)", "waiting", job="deploy", approvers=(PEER,), environments=("production",))
    daemon = FakeDaemon()
    daemon.run_views = {RUN: make_run_view(RUN, "running", (replace(gate, name="Release"),))}
    script = """
        await page.getByLabel("Comment on Release").waitFor();
        const links = await page.locator("main a[href^=https]").evaluateAll((all) => all.map((link) => link.href));
        const width = await page.evaluate(() => document.documentElement.scrollWidth);
        return [await page.locator("main").innerText(), links, width, await axe(page)];
    """
    with serve_dashboard(daemon, tmp_path) as address:
        text, links, width, violations = chromium.visit(address(), script, path=f"/runs/{RUN}", width=390)
    for expected in ("Requested by bert", r"<i>v7</i>\u{202e}", "Round <b>totals</b>"):
        assert text.count(expected) == 1
    assert links == [f"{forge}/{path}" for path in ("pulls/7", "commit/0", "commit/1", "compare/0...1")]
    assert (width, violations) == (390, [])


def test_provisional_result_is_labelled(chromium: Browser, tmp_path: Path) -> None:
    daemon = FakeDaemon()
    daemon.run_views = {RUN: replace(make_run_view(), finality="provisional")}
    script = """
        await page.waitForFunction(() => !location.hash);
        const texts = [];
        for (const path of argument) {
            await page.goto(new URL(path, page.url()).href);
            texts.push(await page.getByTitle("This result can still change").first().innerText());
        }
        return texts;
    """
    with serve_dashboard(daemon, tmp_path) as address:
        labels = chromium.visit(address(), script, ["/", "/runs", f"/runs/{RUN}"])
    assert labels == ["provisional"] * 3


def test_a_run_has_a_number_a_kind_and_labelled_facts(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_row = fake_overview._make_run_row
    changes = {"workflow": "CI", "run_number": 42, "run_attempt": 2, "is_rollback": True, "requested_by": "bert"}
    monkeypatch.setattr(fake_overview, "_make_run_row", lambda run: replace(make_row(run), **changes))
    daemon = FakeDaemon()
    daemon.run_views = {RUN: replace(make_run_view(), finality="final", rerun_of="b" * 26, run_attempt=2)}
    script = """
        const row = await page.locator(".runs tbody tr").innerText();
        await page.getByRole("link", { name: "CI #42" }).click();
        await page.getByRole("heading", { name: "CI #42" }).waitFor();
        return [row, await page.locator("main").innerText(), await page.locator(".facts dt").allInnerTexts()];
    """
    with serve_dashboard(daemon, tmp_path) as address:
        row, run, labels = chromium.visit(address(), script, path="/runs")
    assert ("CI #42 rollback" in row, "attempt 2 by bert" in row) == (True, True)
    assert ("rollback" in run, "by bert" in run, "final" in run) == (True, True, False)
    assert labels == ["Workflow", "Event", "Branch", "Commit", "Started", "Duration", "Attempt", "Run ID"]


def test_long_machine_list_is_truncated_and_searchable(chromium: Browser, tmp_path: Path) -> None:
    daemon = FakeDaemon()
    alpha, beta = daemon.list_members()
    members = [replace(beta, peer=f"peer-{number}", name=f"node-{number}") for number in range(1000)]
    daemon.list_members = lambda: (alpha, replace(members[0], state="gone"), *reversed(members[1:]))
    script = """
        const rows = page.locator("tbody tr");
        await rows.first().waitFor();
        const seen = [await rows.count(), (await rows.allInnerTexts()).slice(0, 3).map((text) => text.split(/\\s/)[0])];
        await page.goto(new URL("/machines#peer-777", page.url()).href);
        await page.locator("#peer-777.chosen").waitFor();
        await page.getByLabel("Search").fill("NODE-99");
        await page.waitForFunction(() => document.querySelectorAll("tbody tr").length < 50);
        return [...seen, await rows.count()];
    """
    with serve_dashboard(daemon, tmp_path) as address:
        result = chromium.visit(address(), script, path="/machines")
    assert result == [100, ["alpha", "node-1", "node-2"], 11]


def test_artifact_is_downloaded_instead_of_rendered(chromium: Browser, tmp_path: Path) -> None:
    daemon = FakeDaemon()
    daemon.artifact_contents = {"report": b"<script>alert(1)</script>"}
    script = """
        await page.waitForFunction(() => !location.hash);
        const [download] = await Promise.all([page.waitForEvent("download"), page.evaluate((path) => {
            const link = document.createElement("a");
            link.href = `${path}?page=${localStorage.getItem("coterie-page")}`;
            link.click();
        }, argument)]);
        const chunks = [];
        for await (const chunk of await download.createReadStream()) chunks.push(chunk);
        return Buffer.concat(chunks).toString();
    """
    with serve_dashboard(daemon, tmp_path) as address:
        result = chromium.visit(address(), script, f"/v1/workflows/{RUN}/artifacts/report")
    assert result == "<script>alert(1)</script>"


def test_cookie_leaked_to_another_port_grants_no_access(
    chromium: Browser, address: Address, other_server: "OtherServer"
) -> None:
    """The other port could belong to a web server that a job started and a user visits."""
    url = address()
    script = """
        await page.waitForFunction(() => !location.hash);
        const other = await context.newPage();
        await other.goto(argument[0]);
        return other.evaluate(async (home) => {
            const post = { method: "POST", mode: "no-cors", body: "{}" };
            const requests = Promise.allSettled([
                fetch(`${home}v1/status`, { credentials: "include" }),
                fetch(`${home}v1/workflows/x/cancel`, { credentials: "include", ...post }),
            ]);
            const frame = document.createElement("iframe");
            frame.src = home;
            document.body.append(frame);
            await new Promise((resolve) => frame.addEventListener("load", resolve));
            return (await requests).map(({ status }) => status);
        }, argument[1]);
    """
    dashboard_url = url.partition("#")[0]
    result = chromium.visit(
        url, script, [other_server.address, dashboard_url], allowed_errors=("CORS", "frame", "403", "ERR_")
    )
    assert result == ["rejected", "rejected"]
    [cookie] = {header for header in other_server.cookies if "coterie-page" in header}
    client = DashboardClient(url)
    client.cookie = cookie
    assert client.request("/v1/status").status == 401
    assert client.request("/session").status == 401


class OtherServer(ThreadingHTTPServer):
    """An unrelated local web server that records the cookies it receives."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.cookies: list[str] = []
        self.address = f"http://127.0.0.1:{self.server_port}/"


class _Handler(BaseHTTPRequestHandler):
    server: OtherServer

    def do_GET(self) -> None:
        self.server.cookies.append(self.headers.get("cookie", ""))
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Other</title><link rel=icon href=data:,>")

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def other_server() -> Generator[OtherServer]:
    with OtherServer() as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server
        server.shutdown()
        thread.join()
