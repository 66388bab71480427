"""The page in a real browser: who is let in, and what the browser keeps from others."""

import threading
from collections.abc import Callable, Generator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from support.browser import Browser
from support.dashboard_harness import DashboardClient, serve_dashboard
from support.fake_daemon import RUN, FakeDaemon, make_job_view, make_run_view

Address = Callable[[], str]


@pytest.fixture
def address(tmp_path: Path) -> Generator[Address]:
    with serve_dashboard(FakeDaemon(), tmp_path) as address:
        yield address


def test_the_address_of_the_command_lets_a_browser_in_and_then_shows_no_token(
    chromium: Browser, address: Address
) -> None:
    script = """
        await page.waitForFunction(() => !location.hash);
        return page.evaluate(async () => {
            const value = localStorage.getItem("coterie-page");
            const answer = await fetch("/v1/status", { headers: { "x-coterie-page": value } });
            return [answer.status, document.cookie];
        });
    """
    assert chromium.visit(address(), script) == [200, ""]


def test_a_page_without_its_daemon_names_the_command_that_opens_it_again(chromium: Browser, address: Address) -> None:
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
        const answer = other.waitForResponse((response) => response.url().endsWith("/v1/members"));
        await other.goto(new URL("/machines", page.url()).href);
        return (await answer).status();
    """
    assert chromium.visit(address(), script) == 200


def test_three_pages_tell_who_drains_and_whose_key_is_used_twice(chromium: Browser, tmp_path: Path) -> None:
    double = FakeDaemon()
    alpha, beta = double.list_members()
    status = replace(double.get_status(), draining=True, twin="copy <b>at</b> /ip4/192.0.2.7/tcp/7411")
    double.get_status = lambda: status
    double.list_members = lambda: (replace(alpha, draining=True, slots=0, free=0), replace(beta, draining=True))
    double.run_views = {RUN: make_run_view(RUN, "running", (make_job_view("build", "running"),))}
    script = """
        await page.waitForFunction(() => !location.hash);
        const told = [];
        for (const path of ["/", "/machines", "/health"]) {
            await page.goto(new URL(path, page.url()).href);
            await page.getByText("another machine is using this machine's key").waitFor();
            told.push((await page.locator("main").innerText()).replaceAll(/\\s+/g, " "));
        }
        return told;
    """
    with serve_dashboard(double, tmp_path) as address:
        now, machines, health = chromium.visit(address(), script)
    assert "alpha draining build" in now
    assert "draining: beta" in now
    assert machines.count("online, draining") == 2
    assert "this machine is draining" in health
    assert "other members are draining: beta" in health
    for page in (now, machines, health):
        assert f"another machine is using this machine's key: {status.twin}; neither accepts new jobs" in page


def test_of_a_thousand_machines_the_first_are_drawn_and_each_is_found(chromium: Browser, tmp_path: Path) -> None:
    double = FakeDaemon()
    alpha, beta = double.list_members()
    crowd = [replace(beta, peer=f"peer-{number}", name=f"node-{number}") for number in range(1000)]
    double.list_members = lambda: (alpha, replace(crowd[0], state="gone"), *reversed(crowd[1:]))
    script = """
        const rows = page.locator("tbody tr");
        await rows.first().waitFor();
        const told = [await rows.count(), (await rows.allInnerTexts()).slice(0, 3).map((text) => text.split(/\\s/)[0])];
        await page.goto(new URL("/machines#peer-777", page.url()).href);
        await page.locator("#peer-777.chosen").waitFor();
        await page.getByLabel("Search").fill("NODE-99");
        await page.waitForFunction(() => document.querySelectorAll("tbody tr").length < 50);
        return [...told, await rows.count()];
    """
    with serve_dashboard(double, tmp_path) as address:
        told = chromium.visit(address(), script, path="/machines")
    assert told == [100, ["alpha", "node-1", "node-2"], 11]


def test_an_artifact_is_a_download_and_no_page(chromium: Browser, tmp_path: Path) -> None:
    double = FakeDaemon()
    double.artifact_contents = {"report": b"<script>alert(1)</script>"}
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
    with serve_dashboard(double, tmp_path) as address:
        told = chromium.visit(address(), script, f"/v1/workflows/{RUN}/artifacts/report")
    assert told == "<script>alert(1)</script>"


def test_a_program_at_another_port_gets_the_cookie_and_nothing_for_it(
    chromium: Browser, address: Address, stranger: "Stranger"
) -> None:
    """The stranger is the web server of a job that somebody visits."""
    url = address()
    script = """
        await page.waitForFunction(() => !location.hash);
        const other = await context.newPage();
        await other.goto(argument[0]);
        return other.evaluate(async (home) => {
            const post = { method: "POST", mode: "no-cors", body: "{}" };
            const asked = Promise.allSettled([
                fetch(`${home}v1/status`, { credentials: "include" }),
                fetch(`${home}v1/workflows/x/cancel`, { credentials: "include", ...post }),
            ]);
            const frame = document.createElement("iframe");
            frame.src = home;
            document.body.append(frame);
            await new Promise((resolve) => frame.addEventListener("load", resolve));
            return (await asked).map(({ status }) => status);
        }, argument[1]);
    """
    home = url.partition("#")[0]
    told = chromium.visit(url, script, [stranger.address, home], allowed_errors=("CORS", "frame", "403", "ERR_"))
    assert told == ["rejected", "rejected"]
    [cookie] = {each for each in stranger.cookies if "coterie-page" in each}
    visitor = DashboardClient(url)
    visitor.cookie = cookie
    assert visitor.request("/v1/status").status == 401
    assert visitor.request("/session").status == 401


class Stranger(ThreadingHTTPServer):
    """A web server of somebody else on this machine; notes the cookies that browsers send it."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.cookies: list[str] = []
        self.address = f"http://127.0.0.1:{self.server_port}/"


class _Handler(BaseHTTPRequestHandler):
    server: Stranger

    def do_GET(self) -> None:
        self.server.cookies.append(self.headers.get("cookie", ""))
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Stranger</title><link rel=icon href=data:,>")

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def stranger() -> Generator[Stranger]:
    with Stranger() as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server
        server.shutdown()
        thread.join()
