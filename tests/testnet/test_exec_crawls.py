"""`--done`, added items and host rates on real daemons."""

import json
import os
import signal
from collections import defaultdict
from random import Random

import pytest

from coterie.formats.input_index import INDEX_ARTIFACT, InputIndex
from coterie.lists.host_names import find_host
from support.exec_changes import shell
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.linked_sites import RETRY_AFTER_S, read_crawler_of_guide, serve_linked_sites
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

COUNT = ("sh", "-c", 'echo "$1"; [ "$1" -ge "${LAST:-99999}" ] || echo $(($1 + 1)) >>"$COTERIE_ADD"', "sh")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("crawls"), slots=2, isolation="auto")
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def test_only_changed_and_new_files_run_and_travel(user) -> None:
    for number in range(2000):
        user.write(f"in/{number:04}", Random(number).randbytes(500).hex())
    command = ("--each-file", "in/*", "--done", "in.done", "--output", "out", "cp", "-v", "{}", "out/{#}")
    assert len(user.run(*command)[0].splitlines()) == 2000
    changed = [*range(0, 2000, 200), *range(2000, 2010)]
    for number in changed:
        user.write(f"in/{number:04}", f"new {number}")
    shell(user.tree, "touch in/*")
    stdout, messages = user.run(*command)
    assert stdout.decode().splitlines() == [f"'in/{number:04}' -> 'out/{number + 1}'" for number in changed]
    assert "skipped 1,990 of 2,010 items" in messages
    assert (user.tree / "out/201").read_text() == "new 200"
    run = user.daemon.client.runs(1)["runs"][0]["run"]
    index = InputIndex.decode_untrusted(b"".join(user.daemon.client.artifact(run, INDEX_ARTIFACT)))
    assert 0 < sum(next(user.daemon.data_dir.glob(f"blobs/*/{pack}")).stat().st_size for pack in index.packs) < 2000
    assert "all items are done" in user.run(*command)[1]


def test_each_item_arrives_once_after_kills_during_its_delivery(user) -> None:
    user.write("list", "".join(f"{number}\n" for number in range(600)))
    script = 'echo "$1" >"out/$1"; printf "%s %20000s\\n" "$1" end'
    run = user.detach("--each", "list", "--done", "list.done", "--output", "out", "sh", "-c", script, "sh")
    user.read("--follow", "--no-files", run)
    path = user.home / "output"
    rng = Random(0)
    with path.open("ab") as output:
        for _ in range(5):
            size = path.stat().st_size + rng.randrange(1, 3_000_000)
            with user.start("--done", "list.done", run, verb="output", stdout=output) as process:
                while path.stat().st_size < size and process.poll() is None:
                    os.sched_yield()  # a whole delivery is shorter than the interval of `until`
                process.send_signal(signal.SIGKILL)
        finish(user.start("--done", "list.done", run, verb="output", stdout=output), 0)
    assert path.read_text() == "".join(f"{number} {'end':>20000}\n" for number in range(600))
    assert set(os.listdir(user.tree / "out")) == set(map(str, range(600)))
    assert user.read("--done", "list.done", run)[0] == b""


def test_a_closed_pipe_records_nothing_and_another_file_gets_only_new_output(user) -> None:
    user.write("list", "a\nb\n")
    user.write("show.sh", 'echo "$1"')
    command = ("--each", "list", "--done", "list.done", "sh", "show.sh")
    read_end, write_end = os.pipe()
    os.close(read_end)
    with open(write_end, "wb") as pipe:
        finish(user.start(*command, stdout=pipe), 141)
    assert user.run(*command)[0] == b"a\nb\n"
    user.write("list", "a\nb\nc\n")
    with (user.home / "output").open("wb") as output:
        messages = finish(user.start(*command, stdout=output), 0)[1]
    assert (user.home / "output").read_text() == "c\n"
    assert "gets only the items that list.done lacks" in messages
    assert "would overwrite the record" in user.run("--failed", "list.done", *command, code=2)[1]


def test_a_command_cancels_the_run_that_a_killed_one_has_left(user) -> None:
    user.write("list", "a\nb\n")
    command = ("--each", "list", "--done", "list.done", "sh", "-c", 'echo "$1"; [ "$1" != "$SLOW" ] || sleep 600', "sh")
    with user.start("--env", "SLOW=b", *command) as process:
        assert process.stdout.readline() == b"a\n"
        process.kill()
    left = user.daemon.client.runs(1)["runs"][0]["run"]
    assert f"cancelled run {left[:12]}" in user.run("--stale", "keep", *command)[1]
    assert user.daemon.client.run(left)["status"] == "cancelled"


def test_an_item_does_not_replace_the_file_of_a_skipped_one(user) -> None:
    command = ("--each", "list", "--done", "list.done", "--output", "out", "sh", "-c", 'echo "$1" >out/file', "sh")
    user.write("list", "a\n")
    user.run(*command)
    user.write("list", "a\nb\n")
    for _ in range(2):
        assert "out/file was kept, because it is the result of a" in user.run(*command, code=1)[1]
    assert (user.tree / "out/file").read_text() == "a\n"


def test_chunks_and_changes_are_done_once(user) -> None:
    user.write("data", "1\n2\n3\n4\n")
    command = ("--each-chunk", "data", "--chunk-size", "2", "--done", "data.done", "--apply", "sh", "-c", "tee -a log")
    assert user.run(*command, code=1)[0] == b"1\n2\n3\n4\n"  # the second change conflicts with the first
    assert user.run(*command)[0] == b"3\n4\n"
    assert (user.tree / "log").read_text() == "1\n2\n3\n4\n"


def test_results_for_a_file_are_not_spent_on_a_terminal(user) -> None:
    user.write("list", "a\n")
    arguments = ("--each", "list", "--done", "list.done", "echo")
    with (user.home / "results").open("ab") as results:
        finish(user.start(*arguments, stdout=results), 0)
    user.write("list", "a\nb\n")
    terminal, device = os.openpty()
    with open(terminal, "rb"), open(device, "wb") as stdout:
        assert "append to it" in finish(user.start(*arguments, stdout=stdout), 2)[1]
        assert "append to it" in finish(user.start("--done", "list.done", verb="output", stdout=stdout), 2)[1]
    assert user.run(*arguments)[0] == b"b\n"


def test_an_endless_crawl_stops_and_continues(user) -> None:
    user.write("seeds", "1\n")
    options = ("--each", "seeds", "--max-items", "4")
    stdout, messages = user.run(*options, "--done", "site.done", "--failed", "rest", *COUNT, code=1)
    assert stdout == b"1\n2\n3\n4\n"
    assert "--max-items 4" in messages
    assert (user.tree / "rest").read_text() == "5\n"
    assert "add --done " in user.run("--resume", find_run(messages), code=2)[1]
    assert user.run("--resume", find_run(messages), "--done", "site.done", code=1)[0] == b"5\n6\n7\n8\n"
    assert user.run(*options, "--done", "site.done", "--env", "LAST=10", "--stale", "keep", *COUNT)[0] == b"1\n9\n10\n"
    lines = map(json.loads, (user.tree / "site.done").read_text().splitlines())
    assert {line["item"]: line["number"] for line in lines if "number" in line} == {str(n): n for n in range(2, 11)}


def test_a_failure_names_its_commonest_error_and_never_ends_the_retries(user) -> None:
    user.write("list", "http://a/1\nhttp://a/2\nhttp://a/3\n")
    script = 'echo never >"$COTERIE_RETRY"; echo new >"$COTERIE_ADD"; echo "$1 is gone" >&2; exit 4'
    options = ("--each", "list", "--on", "two", "--retries", "5", "--json", "--done", "list.done")
    stdout, messages = user.run(*options, "sh", "-c", script, "sh", code=1)
    assert [json.loads(line)["tries"] for line in stdout.splitlines()] == [1, 1, 1]
    reason = user.daemon.client.run(find_run(messages))["jobs"][0]["reason"]
    assert reason.endswith("3 of the failures were on two; the commonest error (3 of them): exit code 4: {} is gone")
    assert "0 of 3 items" in user.daemon.run_command("list").stdout
    assert "all items are done" in user.run(*options, "sh", "-c", script, "sh")[1]


def trigger(user: User, name: str) -> None:
    result = user.daemon.run_command("trigger", "workflow_dispatch", "-w", name)
    assert result.code == 0, result.stderr


def test_a_schedule_keeps_what_a_cancelled_run_has_committed(user) -> None:
    user.write("list", "a\nb\n")
    script = 'echo "$1"; [ "$1" != "$SLOW" ] || sleep 600'
    options = ("--each", "list", "--done", "list.done", "--cron", "0 3 1 1 *", "--name", "kept")
    assert "keeps results for 30 days" in user.run(*options, "--env", "SLOW=b", "sh", "-c", script, "sh")[1]
    trigger(user, "kept")
    with user.start("--follow", "kept", verb="output") as reader:
        assert reader.stdout.readline() == b"a\n"
        reader.kill()
    user.daemon.client.cancel(user.daemon.client.get("/v1/exec", name="kept")["run"], "")
    user.run(*options, "--stale", "keep", "sh", "-c", script, "sh")
    for expected in (b"b\n", b""):
        trigger(user, "kept")
        assert user.read("--follow", "kept")[0] == expected
    stdout, messages = user.read("--since", "90d", "kept", code=1)
    assert stdout == b"a\nb\n"
    assert "has expired" in messages


def test_a_crawl_is_polite_while_its_dispatcher_is_killed_and_its_schedule_fetches_only_new_pages(
    tmp_path_factory, tmp_path
) -> None:
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("polite"), slots=1, isolation="host")
    options = ("--each", "seeds.txt", "--host-rate", "2/s", "--retries", "2", "--max-failures", "1", "--done", "a.done")
    command = ("python3", "-S", "crawl.py")
    try:
        with serve_linked_sites(hosts=50, pages=160) as sites:
            user = User(cluster.founder, tmp_path / "ann")
            user.write("crawl.py", read_crawler_of_guide())
            user.write("seeds.txt", sites.name_page(0))
            run = user.detach(*options, *command)
            until(lambda: len(sites.log), lambda count: count > 30, WAIT_S_MAX)
            lost = cluster.find_job_daemon(user.daemon.client.run(run), "command")
            lost.kill()
            user.daemon = next(daemon for daemon in cluster.daemons if daemon is not lost)
            stdout = user.read("--follow", "--done", "a.done", run)[0]
            assert sorted(json.loads(line)["url"] for line in stdout.splitlines()) == sorted(
                map(sites.name_page, range(160))
            )
            check_politeness(sites.log)
            sites.news = [1000, 1001]
            user.run(*options, "--cron", "0 3 1 1 *", "--name", "site", *command)
            for expected in ((0, 1000, 1001), (0,)):
                sites.log.clear()
                trigger(user, "site")
                user.read("--follow", "site")
                assert sorted(request.url for request in sites.log) == sorted(map(sites.name_page, expected))
    finally:
        cluster.kill()


def check_politeness(log) -> None:
    """A busy machine delays a script's request by any time, so this checks only what a delay cannot cause."""
    by_host = defaultdict(list)
    for request in log:
        by_host[find_host(request.url)].append(request)
    for requests in by_host.values():
        for number, request in enumerate(requests):
            assert request.time_s - log[0].time_s >= (number - 1) / 2
    refused = [request for request in log if request.status == 429]
    assert refused
    for request in refused:
        assert max(other.time_s for other in log if other.url == request.url) >= request.time_s + RETRY_AFTER_S
    assert sum(request.status == 404 for request in log) <= 2


def test_an_added_private_url_runs_only_if_the_whole_list_has_one(user) -> None:
    """The items only print their argument."""
    script = 'echo "$1"; case "$1" in */index) echo http://10.0.0.1/added >>"$COTERIE_ADD";; esac'
    command = ("--each", "list", "--done", "list.done", "sh", "-c", script, "sh")
    user.write("list", "https://example.org/index\n")
    stdout, messages = user.run(*command)
    assert stdout == b"https://example.org/index\n"
    assert "dropped an added item with a private host: http://10.0.0.1/added" in messages
    user.write("list", "http://localhost/page\n")
    user.run(*command)
    user.write("list", "http://localhost/page\nhttps://example.org/new/index\n")
    assert user.run(*command)[0] == b"https://example.org/new/index\nhttp://10.0.0.1/added\n"
