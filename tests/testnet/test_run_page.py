"""The page of a run of a real daemon in a real browser: what failed and where, and the logs of its jobs."""

from collections.abc import Generator
from typing import Any

import pytest

from support.browser import Browser
from support.dashboard_harness import find_accessibility_violations, run_daemon_with_dashboard
from support.real_daemon import DaemonProcess, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 60.0
CI = r"""
name: ci
on: push
jobs:
  lint: {runs-on: ubuntu-latest, steps: [{run: 'echo "::warning file=a.py,line=3::<i>old</i>"'}]}
  test:
    needs: lint
    runs-on: ubuntu-latest
    strategy: {fail-fast: false, matrix: {python: ['3.12', '3.13'], os: [linux]}}
    steps:
      - name: Prepare
        run: |
          echo "::group::Packages"; seq -f "package %.0f" 1 500; echo "::endgroup::"
          cat >> "$GITHUB_STEP_SUMMARY" <<'END'
          ## Coverage
          | module | lines |
          |---|--:|
          | core | 97 |

          <img src=x onerror="document.title = 'run'"><script>document.title = 'run'</script>
          [in](javascript:document.title='run') <b style="position:fixed" onclick="alert(1)">bold</b>
          END
      - name: Run the tests
        run: |
          echo "::group::pytest"
          printf '\033[31mFAILED\033[0m <b>test_accents</b>\n'
          test ${{ matrix.python }} = 3.12 || { echo "::error file=b.py,line=88::1 < 2"; exit 1; }
  ship: {needs: test, runs-on: ubuntu-latest, steps: [{run: 'true'}]}
"""
LIVE = """
name: live
on: push
jobs:
  tick:
    runs-on: ubuntu-latest
    steps: [{name: First, run: 'true'}, {name: Tick, run: 'seq 1 300; while sleep 0.2; do echo tick; done'}]
"""


@pytest.fixture(scope="module")
def daemon(chromium: Browser, tmp_path_factory: pytest.TempPathFactory) -> Generator[DaemonProcess]:
    with run_daemon_with_dashboard(tmp_path_factory.mktemp("page")) as daemon:
        yield daemon


@pytest.fixture(scope="module")
def failed(daemon: DaemonProcess) -> str:
    """A run of which one job has failed."""
    (daemon.data_dir.parent / "ci.yml").write_text(CI)
    run = daemon.submit(daemon.data_dir.parent / "ci.yml")
    assert daemon.wait_until_finished(run, RUN_S_MAX)["status"] == "failure"
    return run


def visit(
    daemon: DaemonProcess, chromium: Browser, path: str, script: str, argument: object = None, **look: Any
) -> Any:
    return chromium.visit(str(daemon.client.open_dashboard()["url"]), script, argument, path=path, **look)


JOB = "test%20(3.13%2C%20linux)"


def test_what_failed_stands_on_top_with_its_place_and_last_lines(
    daemon: DaemonProcess, chromium: Browser, failed: str
) -> None:
    script = """
        const top = page.locator(".failures");
        await top.locator(".log-line").last().waitFor();
        const text = await top.innerText();
        const markup = await page.locator(".failures b b, .annotations i").count();
        const graph = await page.locator(".graph li").allInnerTexts();
        await top.getByRole("link", { name: "test (3.13)" }).click();
        await page.locator(".log-line.chosen").waitFor();
        const chosen = await page.locator(".log-line.chosen").innerText();
        const last = await page.locator(".log-line").last().innerText();
        return { text, markup, graph, url: page.url(), chosen, last };
    """
    told = visit(daemon, chromium, f"/runs/{failed}", script)
    for text in ("Run the tests", "b.py:88", "1 < 2", "FAILED <b>test_accents</b>", "exit code 1"):
        assert text in told["text"]
    assert told["markup"] == 0
    assert [("lint" in box, "3.13" in box, "ship" in box) for box in told["graph"]] == [
        (True, False, False),
        (False, True, False),
        (False, False, True),
    ]
    assert f"/runs/{failed}/jobs/{JOB}#L" in told["url"]
    assert "1 < 2" in told["chosen"]
    assert "exit code 1" in told["last"]


def test_a_summary_is_markdown_that_can_do_nothing(daemon: DaemonProcess, chromium: Browser, failed: str) -> None:
    script = """
        const summary = page.locator("details.summary").first();
        await summary.getByRole("cell", { name: "97" }).waitFor();
        return [await summary.locator(".markdown").innerHTML(), await page.title()];
    """
    text, title = visit(daemon, chromium, f"/runs/{failed}", script)
    assert "<b>bold</b>" in text
    assert not any(each in text for each in ("<img", "<script", "javascript:", "style", "onclick", "onerror"))
    assert title == "failure: ci · Coterie"


def test_a_log_folds_is_searched_and_links_to_its_lines(daemon: DaemonProcess, chromium: Browser, failed: str) -> None:
    script = """
        await page.locator(".log-line").first().waitFor();
        const before = await page.getByText("package 417").count();
        await page.keyboard.press("/");
        await page.keyboard.type("PACKAGE 417");
        await page.locator("mark").waitFor();
        const found = await page.locator(".log-line", { has: page.locator("mark") });
        const number = Number(await found.locator(".number").innerText());
        await page.locator(`#L${number + 2} .number`).click({ modifiers: ["Shift"] });
        await page.waitForURL("**#L*-L*");
        const chosen = await page.locator(".log-line.chosen .text").allInnerTexts();
        await page.getByRole("button", { name: "Packages" }).press("Enter");
        await found.waitFor({ state: "detached" });
        return { before, chosen, drawn: await page.locator(".log-line").count() };
    """
    told = visit(daemon, chromium, f"/runs/{failed}/jobs/{JOB}", script)
    assert told["before"] == 0
    assert told["chosen"] == ["package 417", "package 418", "package 419"]
    assert told["drawn"] < 20


def test_the_log_of_a_running_job_is_followed_until_one_scrolls_up(daemon: DaemonProcess, chromium: Browser) -> None:
    (daemon.data_dir.parent / "live.yml").write_text(LIVE)
    run = daemon.submit(daemon.data_dir.parent / "live.yml")
    until(lambda: daemon.client.run(run)["jobs"][0]["status"], lambda status: status == "running", RUN_S_MAX)
    script = """
        const isAtEnd = () => scrollY > 0 && innerHeight + scrollY >= document.documentElement.scrollHeight - 48;
        const hasMore = (than) => Number([...document.querySelectorAll(".number")].at(-1)?.textContent) > than;
        await page.waitForFunction(isAtEnd);
        const last = Number(await page.locator(".log-line .number").last().innerText());
        await page.waitForFunction(hasMore, last);
        const followed = await page.waitForFunction(isAtEnd).then(() => true);
        await page.evaluate(() => scrollTo(0, 0));
        const button = page.getByRole("button", { name: "Jump to end" });
        await button.waitFor();
        const height = await page.evaluate(() => document.documentElement.scrollHeight);
        await page.waitForFunction((before) => document.documentElement.scrollHeight > before, height);
        const stayed = await page.evaluate(() => scrollY);
        await button.click();
        await page.waitForFunction(isAtEnd);
        return [followed, stayed, await page.locator(".step h2").allInnerTexts()];
    """
    followed, stayed, steps = visit(daemon, chromium, f"/runs/{run}/jobs/tick", script)
    assert (followed, stayed) == (True, 0)
    assert [step.split("\n")[-1] for step in steps] == ["Set up job", "First", "Tick"]
    daemon.client.cancel(run, "seen")


def test_the_failed_jobs_are_run_again(daemon: DaemonProcess, chromium: Browser, failed: str) -> None:
    script = """
        await page.getByRole("button", { name: "Rerun failed" }).click();
        await page.getByText("rerun of").waitFor();
        return page.url();
    """
    run = daemon.wait_until_finished(visit(daemon, chromium, f"/runs/{failed}", script).rpartition("/")[2], RUN_S_MAX)
    kept = {job["id"] for job in run["jobs"] if job["kept_from"]}
    assert (run["rerun_of"], kept) == (failed, {"lint", "test (3.12, linux)"})


def test_the_page_of_a_run_is_for_everybody(daemon: DaemonProcess, chromium: Browser, failed: str) -> None:
    run = f"/runs/{failed}"
    assert (
        find_accessibility_violations(
            chromium, daemon, [run, f"{run}?view=timeline", f"{run}/jobs/{JOB}"], ".log-line >> nth=-1"
        )
        == []
    )
