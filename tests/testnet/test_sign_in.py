"""A person without a machine works through a real Gitea, two serving members and Chromium at phone width."""

import os
import select
import socket
import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

import httpx
import pytest

from coterie.app.init_and_join import init_coterie, join
from support.browser import Browser
from support.gitea import ORGANIZATION, PASSWORD, serve_gitea
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = [pytest.mark.nightly, pytest.mark.daemons, pytest.mark.needs_tool("gitea")]

WAIT_S_MAX = 120.0
HOST = "ci.test"
SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False, "repository_interval_s": 1}
CI = """
name: CI
on: {push: , workflow_dispatch: {inputs: {note: {description: A note}}}}
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: |
          if [ -e flaky ] && [ "$GITHUB_RUN_ATTEMPT$GITHUB_EVENT_NAME" = 1push ]
          then failure='<failure message="9.99 is not 10"/>'; fi
          echo "<testsuite><testcase classname='cart' name='test_total'>$failure</testcase></testsuite>" > junit.xml
          test -z "$failure"
      - uses: actions/upload-artifact@v4
        with: {name: report, path: junit.xml}
  deploy:
    needs: test
    runs-on: ubuntu-latest
    environment: {name: production, url: "https://shop.example.org"}
    steps: [{run: echo "deploying $GITHUB_SHA"}]
"""
PRELUDE = """
    context.setDefaultTimeout(argument.timeoutMs);
    const problems = [];
    const button = (name) => page.getByRole("button", { name, exact: true });
    const inspect = async (name) => {
        for (const colorScheme of ["light", "dark"]) {
            await page.emulateMedia({ colorScheme });
            await page.screenshot({ path: `${argument.directory}/${name}-${colorScheme}.png`, fullPage: true });
        }
        problems.push(...(await axe(page)).map((violation) => `${name} ${violation}`));
        const isTooWide = () => document.documentElement.scrollWidth > innerWidth;
        if (await page.evaluate(isTooWide)) problems.push(`${name} is too wide`);
    };
    const signIn = async (login) => {
        await page.getByRole("link", { name: "Sign in" }).click();
        await page.fill("#user_name", login);
        await page.fill("#password", argument.password);
        await page.press("#password", "Enter");
        await page.click("#authorize-app");
        await button("Sign out").waitFor();
    };
"""
WRITER = """
    await page.getByRole("link", { name: "Sign in" }).waitFor();
    await inspect("sign-in");
    await signIn("wanda");
    await page.locator(".deployed").waitFor();
    await inspect("home");
    const shop = page.locator(".repositories").getByRole("link", { name: "/shop" });
    await shop.click();
    await page.getByRole("heading", { name: "Recent runs" }).waitFor();
    await page.locator("table.runs tr", { hasText: "Round totals" }).getByRole("link", { name: /^CI/ }).click();
    await page.locator(".tests", { hasText: "9.99 is not 10" }).getByText("test_total").waitFor();
    await inspect("failed");
    await page.getByRole("button", { name: /^Rerun/ }).first().click();
    await page.locator(".flaky").waitFor();
    await button("Approve").waitFor();

    process.kill(argument.pid, "SIGKILL");
    await page.reload();
    await page.locator(".breakage", { hasText: "adds 1 commit" }).getByText("Round totals").waitFor();
    await page.locator(".request", { hasText: "wanda" }).waitFor();
    await inspect("approval");
    await button("Approve").click();
    await page.locator(".head [role=status]", { hasText: "success" }).waitFor();
    const artifact = page.getByRole("link", { name: "report" });
    const [download] = await Promise.all([page.waitForEvent("download"), artifact.click()]);
    if (await download.failure()) problems.push("the artifact was not downloaded");

    const showCurrent = async (title) => {
        await page.getByRole("link", { name: "Home" }).click();
        await page.locator(".deployed").click();
        const current = page.locator(".item", { hasText: "current" });
        await current.filter({ hasText: title }).filter({ hasText: "wanda" }).waitFor();
    };
    await showCurrent("Round totals");
    await inspect("deployments");
    await button("Deploy again").click();
    await button("Yes, deploy again").click();
    await page.getByText("rolls back").waitFor();
    await button("Approve").click();
    await page.locator(".head [role=status]", { hasText: "success" }).waitFor();
    await showCurrent("Open the shop");

    await page.getByRole("link", { name: "Home" }).click();
    await shop.click();
    await page.getByRole("link", { name: "Timings" }).click();
    await page.locator("main").getByText("deploy").first().waitFor();
    await inspect("timings");
    await page.getByRole("link", { name: "Schedules" }).click();
    await button("Run now").waitFor();
    await inspect("schedules");
    await button("Run now").click();
    await page.getByLabel("A note").fill("from a phone");
    await page.getByLabel("Branch or tag").fill("absent");
    await button("Run").click();
    await page.getByRole("dialog").getByText("absent").waitFor();
    await page.getByLabel("Branch or tag").fill("");
    await button("Run").click();
    await page.getByText("from a phone").waitFor();
    await button("Sign out").click();
    await page.getByRole("heading", { name: "Sign in" }).waitFor();
    return problems;
"""
READER = """
    await page.locator(".tests", { hasText: "test_total" }).waitFor();
    await inspect("link");
    await page.locator(".failed-job h3 a").click();
    await page.getByText("Jump to failure").waitFor();
    await inspect("link-log");
    await page.evaluate(() => addEventListener("copy", (copy) => (window.copied = copy.clipboardData.getData("text"))));
    await button("Copy selected lines").click();
    await page.waitForFunction(() => window.copied?.includes("exit code 1"));
    await signIn("rita");
    await page.locator(".flaky").waitFor();
    const buttons = await page.locator("main button").allInnerTexts();
    await page.getByRole("link", { name: "Runs", exact: true }).click();
    await page.locator("table.runs").waitFor();
    await inspect("runs");
    buttons.push(...(await page.locator("main button").allInnerTexts()));
    const text = await page.locator("main").innerText();
    const statuses = await page.evaluate(({ run, hidden }) => Promise.all([
        ...["rerun", "cancel", "approval"].map((action) =>
            fetch(`/v1/workflows/${run}/${action}`, { method: "POST", body: "{}" })),
        fetch(`/v1/workflows/${hidden}`),
    ].map(async (response) => (await response).status)), argument);
    return [problems, buttons, text, statuses];
"""


def find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


@contextmanager
def serve_failover_proxy(ports: list[int]) -> Generator[str]:
    """Forward each connection to the first of the ports that accepts it, and yield the proxy's URL.

    Browsers treat the URL like one in a private network without TLS, where they withhold some features and headers.
    """

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            for port in ports:
                with socket.socket() as upstream, suppress(ConnectionError):
                    if upstream.connect_ex(("127.0.0.1", port)) == 0:
                        other = {upstream: self.request, self.request: upstream}
                        while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                            other[source].sendall(data)
                        return

    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{HOST}:{server.server_address[1]}"
        finally:
            server.shutdown()


def run_command(daemon: DaemonProcess, *arguments: str) -> str:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result.stderr
    return result.stdout


@pytest.mark.usefixtures("short_leases")
def test_a_person_reruns_approves_and_rolls_back_while_a_member_fails(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ports, secret_file = {"two": find_free_port(), "one": find_free_port()}, tmp_path / "secret"
    with serve_gitea() as gitea, serve_failover_proxy(list(ports.values())) as url:
        monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
        application = {"name": "Coterie", "redirect_uris": [f"{url}/sign-in/callback"], "confidential_client": True}
        client = gitea.request("POST", "/user/applications/oauth2", application)
        secret_file.write_text(client["client_secret"])
        sign_in = {"forge": gitea.url, "client_id": client["client_id"], "client_secret_file": str(secret_file)}
        links = {name: {"url": url, "address": f"127.0.0.1:{port}", "sign_in": sign_in} for name, port in ports.items()}
        one = DaemonProcess(tmp_path / "one", settings={**SETTINGS, "run_links": links["one"]})
        two = DaemonProcess(tmp_path / "two", settings={**SETTINGS, "run_links": links["two"], "slots": 0})
        works = {name: gitea.create_repository(name, tmp_path / name) for name in ("shop", "hidden")}
        for login, permission in (("wanda", "write"), ("rita", "read")):
            gitea.create_user(login)
            gitea.request("PUT", f"/repos/{ORGANIZATION}/shop/collaborators/{login}", {"permission": permission})

        def push(name: str, files: dict[str, str], title: str) -> None:
            works[name].commit(files, title)
            works[name].git("push", "--quiet", "origin", "HEAD:refs/heads/main")

        def wait_for_run(**expected: object) -> str:
            def find() -> list[str]:
                return [row["run"] for row in one.client.run_rows(50)["rows"] if expected.items() <= row.items()]

            return until(find, bool, WAIT_S_MAX)[0]

        init_coterie(one.data_dir, "team")
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            invitation = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            join(two.data_dir, invitation, "two", (), 0)
            two.start().wait_until_ready()
            until(one.client.status, lambda status: status["members"] == 2 and status["connected"], START_S_MAX)
            run_command(one, "peer", "role", "two", "submit", "work", "vouch")
            for name in works:
                push(name, {"README": name}, "Start")
                for daemon in (one, two):
                    run_command(daemon, "repository", "add", f"{gitea.url}/{ORGANIZATION}/{name}")
            rules = ("--repository", f"{gitea.host}/{ORGANIZATION}/shop", "--approver", "@wanda", "--approver", "one")
            run_command(one, "environment", "set", "production", *rules)
            push("hidden", {".github/workflows/ci.yml": CI.partition("  deploy:")[0]}, "A hidden change")
            push("shop", {".github/workflows/ci.yml": CI}, "Open the shop")
            run_command(one, "approve", wait_for_run(awaits_approval=True))
            wait_for_run(title="Open the shop", status="success")
            push("shop", {"flaky": ""}, "Round totals")
            failed, hidden = wait_for_run(status="failure"), wait_for_run(title="A hidden change")

            argument = {"password": PASSWORD, "directory": os.fspath(tmp_path), "timeoutMs": WAIT_S_MAX * 1000}
            argument |= {"pid": two.pid, "hidden": hidden}
            allowed_errors = ("401", "403", "404", "net::ERR_", gitea.host, "Opener-Policy header has been ignored")
            options = {"width": 390, "allowed_errors": allowed_errors}
            assert chromium.visit(url, PRELUDE + WRITER, argument, **options) == []
            argument["run"] = wait_for_run(event="workflow_dispatch", awaits_approval=True)
            link = one.client.put(f"/v1/run-links/{failed}")["url"]
            problems, buttons, text, statuses = chromium.visit(link, PRELUDE + READER, argument, **options)
            assert (problems, buttons, statuses) == ([], [], [403, 403, 403, 404])
            assert ("Round totals" in text, "hidden" in text) == (True, False)
            badge = run_command(one, "workflow", "link", "--badge", "shop").strip()
            headers = {"Host": url.removeprefix("http://")}
            response = httpx.get(badge.replace(HOST, "127.0.0.1"), headers=headers, trust_env=False)
            assert 'aria-label="CI: running"' in response.text
