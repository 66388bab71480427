"""Tests the dashboard of a real daemon in a real browser."""

from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.features.dashboard.files import STATIC_DIR
from support.browser import Browser
from support.dashboard_harness import find_accessibility_violations, run_daemon_with_dashboard
from support.real_daemon import DaemonProcess, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 60.0
CI = """
name: ci <img src=x>
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps: [{name: 'Run <b>all</b>', run: 'echo "::error file=a.py,line=41::1 < 2"; exit 1'}]
"""
LONG = "{name: long, on: push, jobs: {soak: {runs-on: ubuntu-latest, steps: [{name: Sit, run: sleep 600}]}}}"
TRAIN = "{name: train, on: push, jobs: {learn: {runs-on: [gpu], steps: [{run: 'true'}]}}}"
DEPLOY = """
{name: deploy, on: push, jobs: {live: {runs-on: ubuntu-latest, environment: production, steps: [{run: 'true'}]}}}
"""
NIGHTLY = """
name: nightly
on:
  schedule: [{cron: '0 5 * * *'}]
  workflow_dispatch: {inputs: {level: {type: number, default: 3}, dry: {type: boolean}}}
jobs: {look: {runs-on: ubuntu-latest, steps: [{run: 'echo "level ${{ inputs.level }} dry ${{ inputs.dry }}"'}]}}
"""
INPUT_WORKFLOW = """
coterie: 1
id: words
steps: {ask: {type: input, prompt: "Release?", fields: [{name: who, required: true}]}}
"""
BROKEN = "{coterie: 1, id: broken, steps: {fetch: {type: shell, run: 'echo no such host >&2; exit 4'}}}"
STREAMING_WORKFLOW = """
coterie: 1
id: talks
steps: {talk: {type: shell, run: "echo first words; until [ -e 'GO' ]; do sleep 0.05; done; echo last words"}}
"""
PAGES = ("/", "/now", "/runs", "/machines", "/schedules", "/executions", "/health")


@pytest.fixture(scope="module")
def daemon(chromium: Browser, tmp_path_factory: pytest.TempPathFactory) -> Generator[DaemonProcess]:
    """A daemon shared by all tests. No test may change state that another test checks."""
    directory = tmp_path_factory.mktemp("page")
    with run_daemon_with_dashboard(directory) as daemon:
        assert daemon.run_command("environment", "set", "production", "--approver", "alpha").code == 0
        for name, text in {"ci": CI, "long": LONG, "train": TRAIN, "deploy": DEPLOY}.items():
            (directory / f"{name}.yml").write_text(text)
            daemon.submit(directory / f"{name}.yml")
        for command, name, text in (
            ("register", "nightly", NIGHTLY),
            ("submit", "broken", BROKEN),
            ("submit", "words", INPUT_WORKFLOW),
        ):
            (directory / f"{name}.yml").write_text(text)
            result = daemon.run_command("workflow", command, directory / f"{name}.yml")
            assert result.code == 0, result.stderr
        until(
            lambda: get_statuses(daemon), lambda seen: (seen["ci"], seen["long"]) == ("failure", "running"), RUN_S_MAX
        )
        yield daemon


def get_statuses(daemon: DaemonProcess) -> dict[str, str]:
    """Return the status of the latest run of each workflow."""
    return {run["workflow"].split()[0]: run["status"] for run in reversed(daemon.client.runs(100)["runs"])}


def create_login_url(daemon: DaemonProcess) -> str:
    return str(daemon.client.post("/v1/dashboard")["url"])


def test_overview_shows_running_failed_and_waiting_runs_on_a_phone(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        const texts = {};
        await page.getByText("a.py:41").waitFor(); // a busy daemon reports the failure before its location
        for (const name of ["running", "failed", "waiting"]) {
            const section = page.locator(`section[aria-labelledby=${name}]`);
            await section.locator("li.item").first().waitFor();
            texts[name] = await section.innerText();
        }
        return { ...texts, markup: await page.locator("main img, main b b").count() };
    """
    result = chromium.visit(create_login_url(daemon), script, path="/now", width=320)
    assert "alpha" in result["running"]
    assert "soak long" in result["running"]
    assert "Sit" in result["running"]
    for text in ("ci <img src=x>", "Run <b>all</b>", "1 < 2", "a.py:41", "broken", "no such host"):
        assert text in result["failed"]
    assert "no machine offers the labels gpu" in result["waiting"]
    assert "Release?" in result["waiting"]
    assert result["markup"] == 0


def test_all_modules_can_be_imported(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        return page.evaluate(async (names) => {
            const base = document.querySelector("script").src;
            const results = await Promise.allSettled(names.map((name) => import(new URL(name, base))));
            return results.filter(({ reason }) => reason).map(({ reason }) => String(reason));
        }, argument);
    """
    modules = [file.relative_to(STATIC_DIR).as_posix() for file in STATIC_DIR.rglob("*.js")]
    assert chromium.visit(create_login_url(daemon), script, modules) == []


def test_pages_are_accessible_at_all_widths_in_both_themes(daemon: DaemonProcess, chromium: Browser) -> None:
    (execution,) = daemon.client.executions(1)
    paths = [*PAGES, f"/executions/{execution['id']}"]
    assert find_accessibility_violations(chromium, daemon, paths, "main li, main td, main .empty") == []


def test_a_comment_survives_live_updates_and_the_home_page_approves(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        const comment = page.getByLabel("Comment on live");
        await comment.pressSequentially("after the");
        const status = await page.evaluate(async () => {
            const value = localStorage.getItem("coterie-page");
            const headers = { "x-coterie-page": value, "content-type": "application/json" };
            const body = JSON.stringify({ event: "schedule", payload: { schedule: "0 5 * * *" } });
            return (await fetch("/v1/triggers", { method: "POST", headers, body })).status;
        });
        await comment.pressSequentially(" freeze");
        await page.getByRole("button", { name: "Approve" }).click();
        await comment.waitFor({ state: "detached" });
        return status;
    """
    assert chromium.visit(create_login_url(daemon), script) == 201
    (run,) = [run for run in daemon.client.runs(100)["runs"] if run["workflow"] == "deploy"]
    assert "after the freeze" in run["jobs"][0]["approval"]


def test_workflow_can_be_dispatched_with_inputs_by_keyboard(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        await page.getByRole("button", { name: "Run now" }).focus();
        await page.keyboard.press("Enter");
        await page.getByLabel("level").fill("7");
        await page.getByLabel("dry").press("Space");
        await page.keyboard.press("Tab");
        await page.keyboard.press("Enter");
        await page.waitForURL("**/runs/*");
        return page.url();
    """
    url: str = chromium.visit(create_login_url(daemon), script, path="/schedules")
    run = daemon.wait_until_finished(url.rpartition("/")[2], RUN_S_MAX)
    assert run["status"] == "success"
    assert b"level 7 dry true" in b"".join(daemon.client.log(run["run"], "look", None, follow=False))


def test_input_step_can_be_answered(daemon: DaemonProcess, chromium: Browser, tmp_path: Path) -> None:
    file = tmp_path / "answered.yml"
    file.write_text(INPUT_WORKFLOW.replace("words", "answered").replace("Release?", "Publish?"))
    submitted = daemon.run_command("workflow", "submit", file)
    assert submitted.code == 0, submitted.stderr
    script = """
        await page.getByRole("link", { name: "Publish?" }).click();
        const button = page.getByRole("button", { name: "Submit" });
        await button.click();
        const isMissing = await page.getByLabel("who").evaluate((field) => field.validity.valueMissing);
        await page.getByLabel("who").fill("Ada");
        await button.click();
        await page.getByRole("status").getByText("completed").waitFor();
        return isMissing;
    """
    assert chromium.visit(create_login_url(daemon), script, path="/now") is True


def test_step_output_streams_while_it_is_open(daemon: DaemonProcess, chromium: Browser, tmp_path: Path) -> None:
    (tmp_path / "talks.yml").write_text(STREAMING_WORKFLOW.replace("GO", str(tmp_path / "go")))
    execution = daemon.run_command("workflow", "submit", tmp_path / "talks.yml").stdout.strip()
    script = """
        const { writeFileSync } = await import("node:fs");
        await page.getByText("Output").click();
        const output = page.locator("pre");
        await output.getByText("first words").waitFor();
        writeFileSync(argument, "");
        await output.getByText("last words").waitFor();
        return (await output.innerText()).match(/\\w+ words/g);
    """
    result = chromium.visit(create_login_url(daemon), script, str(tmp_path / "go"), path=f"/executions/{execution}")
    assert result == ["first words", "last words"]


def test_runs_can_be_filtered_and_cancelled(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        await page.getByLabel("Status").selectOption("running");
        await page.getByLabel("Workflow").selectOption("long");
        await page.waitForURL("**/runs?status=running&workflow=long");
        const row = page.locator("tbody tr", { hasText: "long" }); // unfiltered rows may still be shown
        await row.getByRole("button", { name: "Cancel" }).click();
        await page.getByRole("button", { name: "Yes, cancel" }).click();
        await page.getByText("No runs match the filters").waitFor();
        await page.goBack();
        return page.url().split("/").pop();
    """
    assert chromium.visit(create_login_url(daemon), script, path="/runs") == "runs?status=running"
    assert get_statuses(daemon)["long"] == "cancelled"
