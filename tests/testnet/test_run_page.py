"""Tests the run page of a real daemon in a real browser: failures, summaries and job logs."""

import re
from collections.abc import Generator
from typing import Any

import pytest

from coterie.formats.log_lines import NO_CHECKOUT_HINT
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
def failed_run(daemon: DaemonProcess) -> str:
    """A run with one failed job."""
    (daemon.data_dir.parent / "ci.yml").write_text(CI)
    run = daemon.submit(daemon.data_dir.parent / "ci.yml")
    assert daemon.wait_until_finished(run, RUN_S_MAX)["status"] == "failure"
    return run


def visit(
    daemon: DaemonProcess, chromium: Browser, path: str, script: str, argument: object = None, **options: Any
) -> Any:
    return chromium.visit(str(daemon.client.post("/v1/dashboard")["url"]), script, argument, path=path, **options)


JOB = "test%20(3.13%2C%20linux)"


def test_failures_are_shown_first_with_location_and_last_lines(
    daemon: DaemonProcess, chromium: Browser, failed_run: str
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
    result = visit(daemon, chromium, f"/runs/{failed_run}", script)
    for text in ("Run the tests", "b.py:88", "1 < 2", "FAILED <b>test_accents</b>", "exit code 1"):
        assert text in result["text"]
    assert result["markup"] == 0
    assert [("lint" in box, "3.13" in box, "ship" in box) for box in result["graph"]] == [
        (True, False, False),
        (False, True, False),
        (False, False, True),
    ]
    assert f"/runs/{failed_run}/jobs/{JOB}#L" in result["url"]
    assert "1 < 2" in result["chosen"]
    assert NO_CHECKOUT_HINT in result["last"]


def test_summary_is_rendered_as_sanitized_markdown(daemon: DaemonProcess, chromium: Browser, failed_run: str) -> None:
    script = """
        const summary = page.locator("details.summary").first();
        await summary.getByRole("cell", { name: "97" }).waitFor();
        await page.waitForFunction(() => document.title.includes("#"));
        return [await summary.locator(".markdown").innerHTML(), await page.title()];
    """
    text, title = visit(daemon, chromium, f"/runs/{failed_run}", script)
    assert "<b>bold</b>" in text
    assert not any(fragment in text for fragment in ("<img", "<script", "javascript:", "style", "onclick", "onerror"))
    assert re.fullmatch(r"failure: ci #\d+ · Coterie", title)


def test_log_supports_folding_search_and_line_links(daemon: DaemonProcess, chromium: Browser, failed_run: str) -> None:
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
    result = visit(daemon, chromium, f"/runs/{failed_run}/jobs/{JOB}", script)
    assert result["before"] == 0
    assert result["chosen"] == ["package 417", "package 418", "package 419"]
    assert result["drawn"] < 20


def test_live_log_autoscrolls_until_the_user_scrolls_up(daemon: DaemonProcess, chromium: Browser) -> None:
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


def test_failed_jobs_can_be_rerun(daemon: DaemonProcess, chromium: Browser, failed_run: str) -> None:
    script = """
        await page.getByRole("button", { name: "Rerun failed" }).click();
        await page.getByText("rerun of").waitFor();
        return page.url();
    """
    run = daemon.wait_until_finished(
        visit(daemon, chromium, f"/runs/{failed_run}", script).rpartition("/")[2], RUN_S_MAX
    )
    reused = {job["id"] for job in run["jobs"] if job["kept_from"]}
    assert (run["rerun_of"], reused) == (failed_run, {"lint", "test (3.12, linux)"})


def test_run_page_is_accessible(daemon: DaemonProcess, chromium: Browser, failed_run: str) -> None:
    run = f"/runs/{failed_run}"
    assert (
        find_accessibility_violations(
            chromium, daemon, [run, f"{run}?view=timeline", f"{run}/jobs/{JOB}"], ".log-line >> nth=-1"
        )
        == []
    )


def test_a_map_is_one_row_with_its_failed_items(daemon: DaemonProcess, chromium: Browser, tmp_path) -> None:
    (tmp_path / "map.yml").write_text("""coterie: 1
steps:
  fetch: {type: map, items: [a, <i>b</i>], step: {type: shell, run: exit $COTERIE_ITEM_INDEX}}
""")
    run = daemon.run_command("submit", tmp_path / "map.yml", "--placement", "job", "--care", "careful").stdout.strip()
    daemon.wait_until_finished(run, RUN_S_MAX)
    script = """
        const text = await page.locator(".list").innerText();
        await page.getByText("Internal jobs and artifacts").click();
        return [text, await page.locator("#jobs .number").innerText(), await axe(page)];
    """
    text, jobs, violations = visit(daemon, chromium, f"/runs/{run}", script)
    assert "1 of 2 done, 1 failed" in text
    assert 'fetch[1]: "<i>b</i>"' in text
    assert jobs == "1"
    assert violations == []
