"""The pages of a real daemon in a real browser: what runs, what failed, what waits, and what people do about it."""

from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.dashboard.files import STATIC_DIR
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
WORDS = """
coterie: 1
id: words
steps: {ask: {type: input, prompt: "Release?", fields: [{name: who, required: true}]}}
"""
BROKEN = "{coterie: 1, id: broken, steps: {fetch: {type: shell, run: 'echo no such host >&2; exit 4'}}}"
TALKS = """
coterie: 1
id: talks
steps: {talk: {type: shell, run: "echo first words; until [ -e 'GO' ]; do sleep 0.05; done; echo last words"}}
"""
PAGES = ("/", "/runs", "/machines", "/schedules", "/executions", "/health")


@pytest.fixture(scope="module")
def daemon(chromium: Browser, tmp_path_factory: pytest.TempPathFactory) -> Generator[DaemonProcess]:
    """A daemon for all tests; each of them leaves alone what the others look at."""
    folder = tmp_path_factory.mktemp("page")
    with run_daemon_with_dashboard(folder) as daemon:
        assert daemon.run_command("environment", "set", "production", "--approver", "alpha").code == 0
        for name, text in {"ci": CI, "long": LONG, "train": TRAIN, "deploy": DEPLOY}.items():
            (folder / f"{name}.yml").write_text(text)
            daemon.submit(folder / f"{name}.yml")
        for command, name, text in (
            ("register", "nightly", NIGHTLY),
            ("submit", "broken", BROKEN),
            ("submit", "words", WORDS),
        ):
            (folder / f"{name}.yml").write_text(text)
            done = daemon.run_command("workflow", command, folder / f"{name}.yml")
            assert done.code == 0, done.stderr
        until(lambda: statuses(daemon), lambda seen: (seen["ci"], seen["long"]) == ("failure", "running"), RUN_S_MAX)
        yield daemon


def statuses(daemon: DaemonProcess) -> dict[str, str]:
    """The status of the newest run of each workflow."""
    return {run["workflow"].split()[0]: run["status"] for run in reversed(daemon.client.runs(100)["runs"])}


def address(daemon: DaemonProcess) -> str:
    return str(daemon.client.open_dashboard()["url"])


def test_the_first_page_answers_three_questions_on_a_phone(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        const told = {};
        await page.getByText("a.py:41").waitFor(); // a busy daemon tells first that it failed, and then where
        for (const name of ["running", "failed", "waiting"]) {
            const section = page.locator(`section[aria-labelledby=${name}]`);
            await section.locator("li.item").first().waitFor();
            told[name] = await section.innerText();
        }
        return { ...told, markup: await page.locator("main img, main b b").count() };
    """
    told = chromium.visit(address(daemon), script, width=320)
    assert "alpha" in told["running"]
    assert "soak long" in told["running"]
    assert "Sit" in told["running"]
    for text in ("ci <img src=x>", "Run <b>all</b>", "1 < 2", "a.py:41", "broken", "no such host"):
        assert text in told["failed"]
    assert "no member offers the labels gpu" in told["waiting"]
    assert "Release?" in told["waiting"]
    assert told["markup"] == 0


def test_all_modules_fit_together(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        return page.evaluate(async (names) => {
            const base = document.querySelector("script").src;
            const told = await Promise.allSettled(names.map((name) => import(new URL(name, base))));
            return told.filter(({ reason }) => reason).map(({ reason }) => String(reason));
        }, argument);
    """
    modules = [file.relative_to(STATIC_DIR).as_posix() for file in STATIC_DIR.rglob("*.js")]
    assert chromium.visit(address(daemon), script, modules) == []


def test_every_page_is_for_everybody_at_any_width_in_light_and_dark(daemon: DaemonProcess, chromium: Browser) -> None:
    (execution,) = daemon.client.executions(1)
    paths = [*PAGES, f"/executions/{execution['id']}"]
    assert find_accessibility_violations(chromium, daemon, paths, "main li, main td") == []


def test_what_is_typed_stays_while_other_things_change(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        const comment = page.getByLabel("Comment on live");
        await comment.pressSequentially("after the");
        const done = await page.evaluate(async () => {
            const value = localStorage.getItem("coterie-page");
            const headers = { "x-coterie-page": value, "content-type": "application/json" };
            const body = JSON.stringify({ event: "schedule", payload: { schedule: "0 5 * * *" } });
            return (await fetch("/v1/triggers", { method: "POST", headers, body })).status;
        });
        await comment.pressSequentially(" freeze");
        await page.getByRole("button", { name: "Approve" }).click();
        await comment.waitFor({ state: "detached" });
        return done;
    """
    assert chromium.visit(address(daemon), script) == 201
    (run,) = [run for run in daemon.client.runs(100)["runs"] if run["workflow"] == "deploy"]
    assert "after the freeze" in run["jobs"][0]["approval"]


def test_a_workflow_is_started_with_its_inputs_by_keyboard(daemon: DaemonProcess, chromium: Browser) -> None:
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
    url: str = chromium.visit(address(daemon), script, path="/schedules")
    run = daemon.wait_until_finished(url.rpartition("/")[2], RUN_S_MAX)
    assert run["status"] == "success"
    assert b"level 7 dry true" in b"".join(daemon.client.log(run["run"], "look", None, follow=False))


def test_an_execution_gets_the_answer_that_it_asks_for(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        await page.getByRole("link", { name: "Release?" }).click();
        const button = page.getByRole("button", { name: "Submit" });
        await button.click();
        const refused = await page.getByLabel("who").evaluate((field) => field.validity.valueMissing);
        await page.getByLabel("who").fill("Ada");
        await button.click();
        await page.getByRole("status").getByText("completed").waitFor();
        return refused;
    """
    assert chromium.visit(address(daemon), script) is True


def test_the_output_of_a_step_grows_while_it_is_open(daemon: DaemonProcess, chromium: Browser, tmp_path: Path) -> None:
    (tmp_path / "talks.yml").write_text(TALKS.replace("GO", str(tmp_path / "go")))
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
    told = chromium.visit(address(daemon), script, str(tmp_path / "go"), path=f"/executions/{execution}")
    assert told == ["first words", "last words"]


def test_runs_are_found_and_cancelled(daemon: DaemonProcess, chromium: Browser) -> None:
    script = """
        await page.getByLabel("Status").selectOption("running");
        await page.getByLabel("Workflow").selectOption("long");
        await page.waitForURL("**/runs?status=running&workflow=long");
        const row = page.locator("tbody tr", { hasText: "long" }); // those of the wider list may still stand there
        await row.getByRole("button", { name: "Cancel" }).click();
        await page.getByRole("button", { name: "Yes, cancel" }).click();
        await page.getByText("No runs match the filters").waitFor();
        await page.goBack();
        return page.url().split("/").pop();
    """
    assert chromium.visit(address(daemon), script, path="/runs") == "runs?status=running"
    assert statuses(daemon)["long"] == "cancelled"
