"""What a person sees of a list on real daemons: in a terminal, as an agent, and in a browser."""

import fcntl
import json
import os
import pty
import re
import socket
import struct
import subprocess
import sys
import termios
from contextlib import suppress
from zipfile import ZipFile

import pytest

from coterie.features.agents.logs import read_log_excerpt
from coterie.features.agents.reports import format_run_report
from support.dashboard_harness import DashboardClient, find_accessibility_violations
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import ThreeDaemonCluster, make_isolated_env, until

pytestmark = pytest.mark.daemons

SETTINGS = {"slots": 1, "isolation": "host", "dashboard": {"address": "127.0.0.1:0"}}
JARGON = re.compile(r"\b(jobs?|steps?|pilot|batch|trial|workflow_dispatch|checkout)\b", re.IGNORECASE)
MARKUP = "<img src=x onerror=alert(1)>"
ITEMS = ["page-one", "gone-first", "page-two", "gone-second", MARKUP, "page-three"]
SCRIPT = """
echo "fetching $1" >&2
case $1 in
gone-*) echo "partial $1"; echo "the real cause" >&2; echo "404 for $1" >&2; exit 22;;
"<"*) echo "<b>invalid</b>" >&2; exit 3;;
esac
echo "$1"
"""
WAIT_AT_GATE = 'until [ -e "$0" ]; do sleep 0.05; done'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("screens"), **SETTINGS)
    yield cluster
    cluster.kill()


@pytest.fixture(scope="module")
def user(cluster, tmp_path_factory) -> User:
    user = User(cluster.founder, tmp_path_factory.mktemp("ann"))
    user.write("list", "".join(f"{item}\n" for item in ITEMS))
    user.write("item.sh", SCRIPT)
    return user


@pytest.fixture(scope="module")
def report(user) -> str:
    """The standard error of a list in which three items fail."""
    return user.run("--setup", "echo installing", "--each", "list", "--", "sh", "item.sh", "{}", code=1)[1]


@pytest.fixture(scope="module")
def run(user, report) -> str:
    return user.daemon.client.run(find_run(report))["run"]


def show(user, verb: str, *arguments: str, code: int = 0) -> str:
    stdout, stderr = finish(user.start(*arguments, verb=verb), code)
    return stdout.decode() + stderr


def sign_in(user) -> str:
    return user.daemon.client.post("/v1/dashboard")["url"]


def test_exec_status_and_agents_group_failures_alike(user, report, run) -> None:
    texts = [report, show(user, "status", run), format_run_report(user.daemon.client, user.daemon.client.run(run))]
    failed = [("2", "gone-first"), ("4", "gone-second"), ("5", MARKUP)]
    for text in texts:
        assert re.search(r"2 items failed on [a-z, ]+: exit code 22: 404 for \{\}\n", text)
        assert re.findall(r"(?<!such as )item (\d): (.*)", text) == failed
        assert re.search(r"3 of 6 items on \d machines? in [\d.]+ s; 3 items failed", text)
        assert not JARGON.search(text)
    assert report.splitlines()[-1].startswith("3 of 6 items")


def test_the_list_of_runs_counts_items(user, run) -> None:
    [line] = (line for line in show(user, "list").splitlines() if line.startswith(run[:12]))
    assert "3 of 6 items" in line
    assert "3 failed, 2 of them with: exit code 22: 404 for {}" in line
    assert not JARGON.search(line)


def test_the_hint_of_status_leads_to_the_cause(user, run) -> None:
    hint = re.search(r"coterie logs (.*)", show(user, "status", run))[1]
    assert show(user, "logs", *hint.split()).splitlines() == [
        "2 gone-first | fetching gone-first",
        "2 gone-first | the real cause",
        "2 gone-first | 404 for gone-first",
        "2 gone-first | failed: exit code 22: 404 for gone-first",
    ]


def test_logs_have_only_what_the_command_wrote(user, run) -> None:
    lines = show(user, "logs", run).splitlines()
    of_items = [line for line in lines if not re.fullmatch(r"setup on (one|two|three) \| installing", line)]
    assert len(of_items) < len(lines)
    assert {line.partition(" | ")[0] for line in of_items} == {f"{n} {item}" for n, item in enumerate(ITEMS, 1)}
    assert {line[0] for line in show(user, "logs", run, "--log-failed").splitlines()} == {"2", "4", "5"}
    assert "the real cause" in read_log_excerpt(user.daemon.client, user.daemon.client.run(run), "", 100, "", 0)


def test_the_jobs_stay_visible_on_request(user, run) -> None:
    assert "actions/checkout" in show(user, "logs", run, "--all")
    assert "actions/checkout" in show(user, "logs", run, "--json")
    assert "JOB" in show(user, "status", run, "--all")
    assert show(user, "explain", run).count("command--batch") <= 3, "only the pilots that have run"


def test_the_result_is_the_last_line_with_a_record(user) -> None:
    arguments = ("--each", "list", "--done", "list.done", "--", "sh", "item.sh", "{}")
    _, messages = user.run(*arguments, code=1)
    assert "skipped" not in messages
    hint, result = messages.splitlines()[-2:]
    assert hint == "to retry: run this command again"
    assert result.startswith("3 of 6 items")
    run = find_run(messages)
    assert f"to retry: coterie exec --resume {run} --done list.done" in user.read(run, "--done", "list.done", code=1)[1]


def test_the_log_names_a_program_that_no_machine_has(user) -> None:
    run = find_run(user.run("--each", "list", "no-such-program", code=1)[1])
    assert "failed: cannot run no-such-program" in show(user, "logs", run)


def test_one_command_is_shown_without_its_job(user, chromium) -> None:
    run = find_run(user.run("--name", "once", "sh", "-c", "echo data; echo message >&2; exit 3", code=3)[1])
    assert show(user, "logs", "once") == "message\n"
    script = (
        'await page.locator(".log-line").first().waitFor(); return page.locator(".log-line .text").allInnerTexts();'
    )
    assert chromium.visit(sign_in(user), script, path=f"/runs/{run}") == ["message"]
    status = show(user, "status", run)
    assert re.search(r"ran on \w+ for .*\n  exit code 3\n", status)
    assert not JARGON.search(status)
    assert "only to a run that is one list" in show(user, "logs", run, "--item", "1", code=2)


def test_the_items_of_a_map_keep_their_index(user) -> None:
    program = """
import sys, coterie

def invert(number):
    print("inverting", number)
    return 1 / number

if __name__ == "__main__":
    list(coterie.Client(sys.argv[1]).map(invert, [4, 0, 2]))
"""
    user.write("invert.py", program)
    command = [sys.executable, "invert.py", user.daemon.socket]
    ended = subprocess.run(command, cwd=user.tree, env=make_isolated_env(user.home), capture_output=True, check=False)
    assert b"ZeroDivisionError" in ended.stderr
    until(lambda: json.loads(show(user, "status", "last", "--json")), lambda run: run["ended_at"], WAIT_S_MAX)
    status = show(user, "status", "last")
    assert re.search(r"\w+\[1\]: 0\n", status)
    assert not JARGON.search(status)
    assert re.match(r"\w+\[1\] \| inverting 0\n", show(user, "logs", "last", "--item", "1"))


def test_progress_fits_the_terminal_while_the_output_is_piped(user) -> None:
    columns = 50
    terminal, device = pty.openpty()
    fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    gate = user.home / "set-up-gate"
    arguments = ["exec", "--setup", f"sh -c '{WAIT_AT_GATE}' {gate}", "--each", "list", "true"]
    command = [sys.executable, "-m", "coterie.cli", "--socket", user.daemon.socket, *arguments]
    env = {**make_isolated_env(user.home), "NO_COLOR": "1", "COLUMNS": ""}
    shown = b""
    with subprocess.Popen(command, cwd=user.tree, env=env, stdout=subprocess.DEVNULL, stderr=device) as process:
        os.close(device)
        with suppress(OSError):  # the process has closed the terminal
            while data := os.read(terminal, 4096):
                shown += data
                if re.search(rb"\[-+\].*(one|two|three)", shown):
                    gate.touch()
    os.close(terminal)
    lines = re.split(r"[\r\n]+", shown.decode().replace("\x1b[K", "").strip())
    assert process.returncode == 0
    assert lines[0] == "packing and sending the files"
    assert max(map(len, lines)) <= columns
    assert re.fullmatch(r"✓ 6 items on \d machines? in [\d.]+ s", lines[-1])


def test_the_owner_downloads_the_output_in_order(user, run) -> None:
    response = DashboardClient(sign_in(user)).log_in().request(f"/v1/lists/{run}/command/output")
    assert response.body == b"page-one\npage-two\npage-three\n"
    assert response.headers["content-disposition"] == "attachment"


@pytest.mark.parametrize("is_list", [True, False])
def test_the_download_has_the_files_of_output_directories(user, chromium, is_list: bool) -> None:
    """Item 2 has too much for its record, so it comes from an archive."""
    name = "many" if is_list else "single"
    program = f"echo $0; mkdir {name}/empty; seq $((($0 - 1) * 500000 + 3)) > {name}/$0; echo $0 > {name}/same"
    user.write("numbers", "1\n2\n")
    arguments = ["--each", "numbers", "--", "sh", "-c", program, "{}"] if is_list else ["--", "sh", "-c", program, "1"]
    run = user.detach("--output", name, *arguments)
    stdout, _ = user.read(run, "--follow", code=int(is_list))  # it reports the name that both items have used
    script = """
        const started = page.waitForEvent("download");
        await page.getByRole("link", { name: "Download" }).click();
        await (await started).saveAs(argument);
        return (await started).suggestedFilename();
    """
    path = user.home / f"{name}.zip"
    assert chromium.visit(sign_in(user), script, str(path), path=f"/runs/{run}").endswith(".zip")
    with ZipFile(path) as archive:
        assert f"files/{name}/empty/" in archive.namelist()
        downloaded = {member: archive.read(member) for member in archive.namelist() if not member.endswith("/")}
    delivered = {f"files/{name}/{file.name}": file for file in (user.tree / name).iterdir() if file.is_file()}
    assert downloaded.pop("stdout/data") == stdout
    assert is_list or downloaded.pop("baseline.json")
    assert downloaded.keys() == delivered.keys()
    assert sorted(downloaded.values()) == sorted(file.read_bytes() for file in delivered.values())


def test_a_run_link_shows_neither_output_nor_running_items(cluster, user, run, chromium, tmp_path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    run_links = {"url": f"http://{address}", "address": address}
    server = cluster.add(tmp_path / "server", cluster.invite(), slots=0, run_links=run_links)
    server.wait_until_ready()
    until(server.client.status, lambda status: status["is_synced"], WAIT_S_MAX)
    gate = user.home / "link-gate"
    running = user.detach("--each", "list", "--", "sh", "-c", WAIT_AT_GATE, str(gate), "{}")
    script = """
        await page.locator(argument.awaited).first().waitFor();
        const fetchStatus = async (path) => (await context.request.get(`${argument.link}${path}`)).status();
        return [await page.locator("main").innerText(), await Promise.all(argument.paths.map(fetchStatus))];
    """

    def visit(prefix: str, awaited: str) -> str:
        shown = user.daemon.client.run(prefix)["run"]
        until(
            server.client.status, lambda status: status["digest"] == user.daemon.client.status()["digest"], WAIT_S_MAX
        )
        link = server.client.put(f"/v1/run-links/{shown}")["url"]
        ends = ("output", "output?files=true", "results", "current", "failures/0")
        paths = [f"/v1/workflows/{shown}", *(f"/v1/lists/{shown}/command/{end}" for end in ends)]
        text, statuses = chromium.visit(link, script, {"link": link, "awaited": awaited, "paths": paths})
        assert statuses == [200] + [404] * len(ends)
        return text

    try:
        text = visit(running, "p:has-text('0 of 6 done')")
        assert not any(item in text for item in ITEMS)
    finally:
        gate.touch()
    user.read(running, "--follow")
    text = visit(run, ".failed-job")
    assert "404 for {}" in text
    assert "item 2: gone-first" in text
    assert not any(hidden in text for hidden in ("Download", "partial", "page-one"))
    assert not JARGON.search(text.replace("Internal jobs and artifacts", ""))


def test_the_page_of_a_list_opens_a_failed_item(user, run, chromium) -> None:
    script = """
        await page.locator("summary", { hasText: "gone-second" }).click();
        await page.locator("pre", { hasText: "partial" }).waitFor();
        return [await page.locator("main").innerText(), await page.locator("main img, .message b").count()];
    """
    text, injected = chromium.visit(sign_in(user), script, path=f"/runs/{run}")
    assert all(part in text for part in ("the real cause", "partial gone-second", MARKUP, "<b>invalid</b>"))
    assert not injected
    assert not JARGON.search(text.replace("Internal jobs and artifacts", ""))
    assert not find_accessibility_violations(chromium, user.daemon, [f"/runs/{run}", "/"], ".chart, .commands")


def test_the_pages_show_the_machines_at_work(user, chromium) -> None:
    gate = user.home / "gate"
    run = user.detach("--each", "list", "--", "sh", "-c", WAIT_AT_GATE, str(gate), "{}")
    script = """
        await page.locator("[aria-label=Running] a").click();
        await page.waitForFunction(() => document.querySelectorAll("tr:has(.current)").length === 3);
        return page.locator(".current code").allInnerTexts();
    """
    try:
        current = chromium.visit(sign_in(user), script)
        assert len(current) == len(set(current) & set(ITEMS)) == 3
        now = 'await page.locator(".machines .item").first().waitFor(); return page.locator(".machines").innerText();'
        assert not JARGON.search(chromium.visit(sign_in(user), now, path="/now"))
        assert len(re.findall(r"(one|two|three) .*running 1 item", show(user, "status", run))) == 3
        assert not any(item in json.dumps(user.daemon.client.run(run)) for item in ITEMS)  # which a run link shows
        assert DashboardClient(sign_in(user)).log_in().request(f"/v1/lists/{run}/command/output").status == 503
    finally:
        gate.touch()
    user.read(run, "--follow")


def test_a_failing_schedule_needs_attention(user, chromium) -> None:
    _, messages = user.run("--name", "nightly", "--cron", "0 3 1 1 *", "--each", "list", "sh", "item.sh")
    hint = re.search(r"to start a run now: coterie trigger (.*)", messages)[1]
    assert not JARGON.search(messages + show(user, "trigger", *hint.split()))
    script = "return page.locator(\"[aria-label='Failing schedules'] li:has(.message)\").innerText();"
    text = chromium.visit(sign_in(user), script)
    assert "nightly" in text
    assert "404 for {}" in text
