"""Distributed maps on three real daemons."""

import importlib
import re
import signal
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from zipfile import ZipFile

import pytest

from coterie import Client, RunFailed
from coterie.features.agents.reports import format_run_report
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

WAIT_S_MAX = 240.0
GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "maps.md"
PAGES = 2000
RATE = 150
HANGING = 1003
BROKEN = {101, 502, 903, HANGING, 1504, 1999}
DATA = """
import os, subprocess
from dataclasses import dataclass
from pathlib import Path
from coterie import File, task, workflow

@dataclass
class Page:
    directory: File

@task
def list_words(count):
    return ["${{ x }}" * 20_000] * count

@task(batch_size=2)
def write(word):
    Path("out/empty").mkdir(parents=True, exist_ok=True)
    Path("out/word").write_text(os.environ["COTERIE_ITEM_INDEX"] + word[:3])
    return Page(File("out"))

@task
def join(pages):
    assert all((page.directory / "empty").is_dir() for page in pages)
    Path("all").write_text(" ".join((page.directory / "word").read_text() for page in pages))
    return File("all")

@workflow
def files():
    words = list_words(3)
    return {"all": join(write.map(words)), "words": words, "none": write.map([])}

@task(batch_size=2)
def greet(_):
    import greeting
    return subprocess.check_output("greet", text=True), os.environ["RUNNER_NAME"], greeting.LOAD

@workflow(requirements=["--no-index", "coterie==0.1", "greeting-1-py3-none-any.whl"])
def packages(machine):
    return greet.options(runs_on=[machine]).map(range(4))

@workflow
def scheduled():
    return list_words.map([0])
"""
SLOW_IMPORT = """
import os, time
from coterie import task, workflow

if "COTERIE_RUN" in os.environ:
    time.sleep(4)

@task(rate="1/s", timeout=3, batch_size=9, continue_on_error=True)
def stamp(name):
    if name == "fail":
        raise ValueError(os.fsdecode(b"caf\\xe9"))
    return time.monotonic()

@task
def list_names():
    return [os.fsdecode(b"caf\\xe9")] * 4 + ["fail"]

@workflow
def stamps():
    return stamp.map(list_names(), max_parallel=4)
"""
STALLING = """
import os, time
from pathlib import Path
from coterie import File, task, workflow

@task(batch_size=1)
def work(number, marks):
    if number == 1:
        with open(marks, "a") as file:
            file.write("started")
        time.sleep(600)
    Path("out").write_text("kept")
    return File("out")

@workflow
def stall(machine, marks):
    return work.options(runs_on=[machine]).map(range(3), marks=marks)
"""
CHANGING = """
from coterie import task, workflow

@task
def read(path):
    return int(open(path).read())

@task
def work(item, factor):
    return factor if item == "same" else factor // factor

@workflow
def flow(path):
    return work.map(["same", "one"], factor=read(path))
"""
OTHER_STEPS = """
coterie: 1
id: other
steps:
  echo:
    type: map
    items: [a, b, c]
    step:
      type: shell
      run: echo "::add-mask::hunter$((1 + 1))" >&2; echo "hunter$((1 + 1))" >&2; printf '"%s"' "$TEXT"
      env: {TEXT: "${{ item }} ${{ index }}"}
      result: json
  nested:
    type: map
    items: [[1, 2], []]
    step: {type: map, items: "${{ item }}", step: {type: process, expression: item}}
  skipped:
    type: map
    if: "false"
    items: [1]
    step: {type: shell, run: "false"}
"""
OUTPUTS = """
coterie: 1
steps:
  add: {type: process, expression: "2"}
outputs: {said: "${{ steps.add.result }}"}
"""
NESTED = """
coterie: 1
id: nested
steps:
  pages:
    type: map
    items: [[a, b, c], [], [], [d, flaky], [e], [f], [g], [h], [i, broken]]
    max_parallel: 2
    step:
      type: map
      items: ${{ item }}
      continue_on_error: true
      step:
        type: process
        function: mapped_flows:fetch
        args: ["${{ item }}"]
        rate: 2/s
        retry: {max_attempts: 2}
"""
NESTED_FUNCTION = """
import os, tempfile, time
from pathlib import Path
from coterie import File

LOAD = os.urandom(8).hex()

def fetch(name):
    started_s = time.monotonic()
    print("fetching", name)
    if name == "broken" or (name == "flaky" and os.environ["COTERIE_ATTEMPT"] == "1"):
        raise ValueError(name)
    page = Path(tempfile.mkdtemp(), "page")
    page.write_text(name)
    return {"page": File(page), "key": os.environ["STEP_KEY"], "load": LOAD, "started_s": started_s}
"""


class Site(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests = Counter()
        self.times: list[float] = []
        self.is_repaired = threading.Event()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        site = self.server
        page = int(self.path.rpartition("/")[2])
        site.requests[page] += 1
        site.times.append(time.monotonic())
        status = 200
        if page == HANGING:
            site.is_repaired.wait()
        elif page in BROKEN and not site.is_repaired.is_set():
            status = 500
        elif page % 100 == 0 and site.requests[page] == 1:
            status = 429
        with suppress(ConnectionError):  # the task has been stopped
            self.send_response_only(status)
            if status == 429:
                self.send_header("Retry-After", "1")
            self.end_headers()
            self.wfile.write(b"<title>The title of page %d</title>" % page)


@pytest.fixture
def site():
    with Site() as site:
        threading.Thread(target=site.serve_forever).start()
        yield site
        site.is_repaired.set()
        site.shutdown()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("maps"), slots=1)
    yield cluster
    cluster.kill()


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(text: str):
        (tmp_path / "tree").mkdir()
        (tmp_path / "tree" / "mapped_flows.py").write_text(text)
        monkeypatch.syspath_prepend(tmp_path / "tree")
        return importlib.import_module("mapped_flows")

    yield load
    del sys.modules["mapped_flows"]


@pytest.mark.parametrize("placement", ["job", "run"])
def test_files_and_large_results_reach_later_tasks_and_any_caller(cluster, load, placement: str) -> None:
    run = Client(cluster.founder.socket).submit(load(DATA).files.build(), placement=placement).wait(WAIT_S_MAX)
    for value in (run.result(), Client(cluster.daemons[1].socket).run(run.id).result()):
        assert value["all"].read_text() == "0${{ 1${{ 2${{"
        assert value["words"] == ["${{ x }}" * 20_000] * 3
        assert value["none"] == []
    if placement == "job":
        assert set(run.results) == set(run.peers) == {"list-words", "write", "join", "write-2"}


def test_requirements_are_installed_once_for_the_chosen_machine(cluster, load, tmp_path) -> None:
    flows = load(DATA)
    with ZipFile(tmp_path / "tree" / "greeting-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("greeting.py", "import os\nLOAD = os.urandom(8).hex()\ndef main(): print('hello')")
        metadata = "Metadata-Version: 2.1\nName: greeting\nVersion: 1\nRequires-Dist: coterie\n"
        wheel.writestr("greeting-1.dist-info/METADATA", metadata)
        wheel.writestr("greeting-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr("greeting-1.dist-info/entry_points.txt", "[console_scripts]\ngreet = greeting:main\n")
        wheel.writestr("greeting-1.dist-info/RECORD", "")
    built = flows.packages.build(cluster.daemons[2].client.status()["peer"])
    run = Client(cluster.founder.socket).submit(built, placement="job").wait(WAIT_S_MAX)
    greetings, machines, loads = map(set, zip(*run.result(), strict=True))
    assert greetings == {"hello\n"}
    assert machines == {"three"}
    assert len(loads) == 1
    assert sum(line.endswith("Successfully installed greeting-1") for line in run.logs("greet")) == 1


def test_a_scheduled_workflow_is_distributed_on_request(cluster, load) -> None:
    client = Client(cluster.founder.socket)
    client.register("yearly", load(DATA).scheduled.build(), cron="0 0 29 2 *", placement="job")
    started = cluster.founder.run_command("workflow", "trigger", "workflow_dispatch", "-w", "yearly")
    assert started.code == 0, started.stderr
    run = client.run(client.calls.runs(1)["runs"][0]["run"]).wait(WAIT_S_MAX)
    assert run.result() == [[]]
    assert run.document["maps"][0]["done"] == 1


def test_the_rate_and_the_timeout_begin_after_a_slow_import(cluster, load) -> None:
    run = Client(cluster.founder.socket).submit(load(SLOW_IMPORT).stamps.build(), placement="job")
    *times, failed = run.wait(WAIT_S_MAX).result()
    assert max(times) - min(times) > 2
    assert failed is None


def test_an_item_of_a_lost_machine_does_not_start_again_at_most_once(cluster, load, tmp_path) -> None:
    victim = cluster.daemons[2]
    built = load(STALLING).stall.build(victim.client.status()["peer"], str(tmp_path / "marks"))
    run = Client(cluster.founder.socket).submit(built, placement="job", care="at-most-once")
    until(lambda: (tmp_path / "marks").exists() and run.refresh().document["maps"][0]["done"], bool, WAIT_S_MAX)
    victim.stop(signal.SIGKILL)
    victim.start().wait_until_ready()
    with pytest.raises(RunFailed, match=r"of 3 items did not complete: work\[1\]"):
        run.wait(WAIT_S_MAX)
    first, lost, _ = run.items("work")
    assert first.result.read_text() == "kept"
    assert lost.state == "unfinished"
    assert (tmp_path / "marks").read_text() == "started"


def test_other_types_of_step_and_maps_of_maps_are_distributed(cluster, tmp_path) -> None:
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree" / "flow.yml").write_text(OTHER_STEPS)
    run = Client(cluster.founder.socket).submit(tmp_path / "tree" / "flow.yml", placement="job").wait(WAIT_S_MAX)
    assert run.results["echo"] == ["a 0", "b 1", "c 2"]
    assert run.results["nested"] == [[1, 2], []]
    assert set(run.results) == {"echo", "nested"}
    assert "hunter2" not in "".join(run.logs("echo"))


@pytest.mark.parametrize("placement", ["job", "run"])
def test_the_outputs_of_a_file_reach_any_caller(cluster, tmp_path, placement: str) -> None:
    (tmp_path / "flow.yml").write_text(OUTPUTS)
    run = Client(cluster.founder.socket).submit(tmp_path / "flow.yml", placement=placement, source=False)
    assert run.result() == {"said": 2}
    assert Client(cluster.founder.socket).run(run.id).result() == {"said": 2}


def test_a_map_of_maps_runs_from_the_queue(cluster, load, tmp_path) -> None:
    load(NESTED_FUNCTION)
    (tmp_path / "tree" / "flow.yml").write_text(NESTED)
    run = Client(cluster.founder.socket).submit(tmp_path / "tree" / "flow.yml", placement="job").wait(WAIT_S_MAX)
    assert run.document["maps"][0]["dispatcher"] == "pages--dispatch"
    items = list(run.items("pages"))
    assert [item.index for item in items if item.error] == [8]
    assert "1 of 2 items did not complete: pages[8][1] (ValueError: broken)" in items[8].error
    assert items[2].result == []
    assert [page["page"].read_text() for page in items[3].result] == ["d", "flaky"]
    assert items[3].result[1]["key"] == f"{run.id}/pages[3][1]"
    loads = [item.result[0]["load"] for item in items if item.result]
    assert len(set(loads)) < len(loads), "a worker outlives an outer item"
    first, _, third = (page["started_s"] for page in items[0].result)
    assert third - first > 1.5, "each of the two lanes has half of the rate"
    assert "[3] fetching flaky" in "".join(run.logs("pages"))


def test_a_rerun_that_lists_the_items_again_keeps_no_result(cluster, load, tmp_path) -> None:
    (tmp_path / "factor").write_text("0")
    run = Client(cluster.founder.socket).submit(load(CHANGING).flow.build(str(tmp_path / "factor")), placement="job")
    with pytest.raises(RunFailed, match="1 of 2 items"):
        run.wait(WAIT_S_MAX)
    (tmp_path / "factor").write_text("3")
    assert run.rerun(failed=True, job="read").wait(WAIT_S_MAX).result() == [3, 1]


@pytest.mark.filterwarnings("ignore:.*save may be on", "ignore:some results are only on one")  # the others are stopped
def test_the_scrape_of_the_guide_survives_two_machines_and_repeats_only_its_failures(
    site, load, tmp_path, request
) -> None:
    cluster = ThreeDaemonCluster(tmp_path, slots=1, lease_s=10.0)
    request.addfinalizer(cluster.kill)
    survivor, submitter, victim = cluster.daemons
    script = re.search(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    flows = load(script.replace("10/s", f"{RATE}/s").replace("timeout=30", "timeout=4"))
    urls = [f"http://127.0.0.1:{site.server_port}/{page}" for page in range(PAGES)]
    id_ = Client(submitter.socket).submit(flows.scrape.build(urls), placement="job").id
    running = survivor.wait_for_run(id_, lambda run: run["maps"][0]["done"] > 1400, WAIT_S_MAX)
    assert len({job["peer"] for job in running["jobs"] if job["job"] == "fetch--batch"} - {None}) == 3
    assert running["maps"][0]["summary"].endswith(" left")
    victim.stop(signal.SIGKILL)
    submitter.stop()

    run = Client(survivor.socket).run(id_)
    with pytest.raises(RunFailed, match=r"fetch: 6 of 2000 items did not complete: fetch\[101\].*500"):
        run.wait(WAIT_S_MAX)
    titles = [f"The title of page {page}" for page in range(PAGES)]
    assert [item.result for item in run.items("fetch")] == [
        None if page in BROKEN else titles[page] for page in range(PAGES)
    ]
    assert max(Counter(int(time_s / 2) for time_s in site.times).values()) <= 2 * RATE + 6
    status = survivor.run_command("status", id_).stdout
    assert "batch" not in status
    assert not re.search(r"failed on .*\b429\b", status), "a 429 is not the cause"
    for text in (status, format_run_report(survivor.client, run.document)):
        assert re.search(r"1,994 of 2,000 items .*; 6 items failed", text)
        assert re.search(rf'failed on .*: HTTPError.*\n(.*\n)*.*fetch\[502\]: "{urls[502]}"', text)

    site.is_repaired.set()
    site.requests.clear()
    assert run.rerun(failed=True).wait(WAIT_S_MAX).result() == titles
    assert site.requests == Counter(BROKEN)
