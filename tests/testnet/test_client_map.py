"""`Client.map` on three real daemons, from scripts and from interactive sessions."""

import os
import pty
import signal
import subprocess
import sys
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from textwrap import dedent

import pytest

from support import mapped_functions
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow]

WAIT_S_MAX = 600.0
PREAMBLE = "import os, sys, time\nimport pytest\nfrom coterie import *\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("client-map"), slots=1)
    yield cluster
    cluster.kill()


class Project:
    def __init__(self, cluster: ThreeDaemonCluster, directory: Path) -> None:
        self.directory = directory
        self.env = {**os.environ, "COTERIE_SOCKET": str(cluster.founder.socket)}
        self.env.pop("PYTHONPATH", None)
        directory.mkdir()

    def start(self, text: str, *arguments: str, is_script: bool = False, **streams) -> subprocess.Popen:
        text = dedent(text) if is_script else PREAMBLE + dedent(text)
        (self.directory / "script.py").write_text(text if is_script else "")
        command = [sys.executable, *(["script.py"] if is_script else ["-c", text]), *arguments]
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
        return subprocess.Popen(command, cwd=self.directory, env=self.env, text=True, **streams)

    def run(self, text: str, *arguments: str, is_script: bool = False) -> tuple[str, str]:
        with self.start(text, *arguments, is_script=is_script) as process:
            try:
                stdout, stderr = process.communicate(timeout=WAIT_S_MAX)
            finally:
                process.kill()
        assert process.returncode == 0, stdout + stderr
        return stdout, stderr


@pytest.fixture
def project(cluster, tmp_path) -> Project:
    return Project(cluster, tmp_path / "project")


@pytest.mark.timeout(WAIT_S_MAX)
@pytest.mark.parametrize("is_script", [True, False])
def test_ordinary_functions_give_the_results_that_they_give_locally(project, is_script: bool) -> None:
    stdout, stderr = project.run(Path(mapped_functions.__file__).read_text(), is_script=is_script)
    assert stdout.splitlines() == list(mapped_functions.CASES)
    assert stderr == ""


@pytest.mark.parametrize(
    ("script", "directory", "is_repository"),
    [
        ("scripts/map.py", ".", True),
        ("scripts/map.py", ".", False),
        ("scripts/map.py", "sub", True),
        ("map.py", "sub", True),
    ],
)
def test_a_function_runs_in_the_callers_directory(project, script: str, directory: str, is_repository: bool) -> None:
    for name in (".", "scripts", "sub"):
        (project.directory / name / "data").mkdir(parents=True)
        (project.directory / name / "data" / "name").write_text(name)
    path = project.directory / script
    path.with_name("helper.py").write_text("def read(name):\n    return open(name).read()\n")
    text = """
        import os, coterie, helper

        START = os.getcwd()

        def read(name):
            open("trace", "w").close()
            return helper.read(os.path.join(START, name, "name"))

        if __name__ == "__main__":
            for function in (read, lambda name: read(name)):
                print(*coterie.Client().map(function, ["data"], discard=["/trace"]))
    """
    path.write_text(dedent(text))
    if is_repository:
        subprocess.run(["git", "init", "-q"], cwd=project.directory, check=True)
    result = subprocess.run(
        [sys.executable, path],
        cwd=project.directory / directory,
        env=project.env,
        capture_output=True,
        text=True,
        timeout=WAIT_S_MAX,
        check=False,
    )
    assert result.stdout.split() == [directory] * 2, result.stderr


def test_a_failed_item_raises_in_its_turn_or_is_a_value(project) -> None:
    project.run("""
        def divide(number, by):
            return number / by

        results = Client().map(divide, [1, 2, 3], [1, 0, 2])
        assert next(results) == 1
        with pytest.raises(ZeroDivisionError, match=r"(?s)item 1 ..2, 0.. failed on \\w+: Zero.*in divide") as caught:
            next(results)
        assert caught.value.input == (2, 0)
        first, failure = Client().map(divide, [4, "a"], by=2, return_exceptions=True)
        assert first == 2
        assert isinstance(failure, ItemFailed)
        assert list(Client().map(divide, [4, "a"], by=2, continue_on_error=True)) == [2, None]
        [crash, after] = Client().map(lambda code: code and os._exit(code), [9, 0], return_exceptions=True)
        assert "died during the call" in crash.error
        assert after == 0
    """)


def test_what_cannot_run_is_refused_with_its_cause(project) -> None:
    project.run("""
        import threading
        lock = threading.Lock()
        with pytest.raises(Exception, match="cannot send <lambda> with the global `lock`"):
            Client().map(lambda _: lock, [1])
        with pytest.raises(Exception, match="cannot send item 1"):
            Client().map(str, [1, lock])
        with pytest.raises(Exception, match="`timeout` is both"):
            Client().map(lambda url, timeout: url, [1], timeout=3)
        with pytest.raises(TypeError, match="scale"):
            Client().map(lambda number, scale: number, [1])
        assert list(Client().map(str, [])) == []

        open("../absent.py", "w").close()
        sys.path.append("..")
        import absent
        with pytest.raises(Exception, match="no machine can start.*No module named 'absent'.*`requirements`"):
            list(Client().map(lambda _: absent.__name__, [1]))

        from coterie.client import sending
        sending.name_python_label = lambda *_: "coterie-python-2.7"
        with pytest.raises(Exception, match="no machine that is online has Python"):
            Client().map(lambda number: number, [1])
    """)


def test_retries_follow_the_policy_of_the_task(project) -> None:
    project.run("""
        def attempt(kind):
            context = current_context()
            if kind == "invalid":
                raise ValidationFailure(f"attempt {context.attempt}")
            if kind == "hanging":
                time.sleep(600)
            if context.attempt < 3:
                raise TemporaryFailure("again")
            errors = context.error_history(context.step_id)
            assert [(error["attempt"], error["message"]) for error in errors] == [(1, "again"), (2, "again")]
            return context.idempotency_key.partition("/")[2]

        retry = RetryConfig(max_attempts=3, base_delay=0)
        flaky, invalid = Client().map(attempt, ["flaky", "invalid"], retry=retry, return_exceptions=True)
        assert flaky == "attempt[0]"
        assert invalid.error == "attempt 1"
        retry = RetryConfig(max_attempts=1000, base_delay=0)
        [late] = Client().map(attempt, ["hanging"], retry=retry, timeout=1, total_timeout=3, return_exceptions=True)
        assert "time" in late.error
    """)


def test_results_beyond_the_limit_of_a_step_need_no_memory_and_files_are_paths(project) -> None:
    project.run("""
        import tracemalloc
        from pathlib import Path

        def write(size):
            Path(f"file-{size}").write_bytes(bytes(size))
            return File(f"file-{size}")

        assert [file.stat().st_size for file in Client().map(write, [1, 2_000_000])] == [1, 2_000_000]
        results = Client().map(lambda number: str(number % 10) * 500_000, range(200))
        tracemalloc.start()
        assert [text[-1] for text in results] == list("0123456789" * 20)
        assert tracemalloc.get_traced_memory()[1] < 60_000_000
    """)


def test_workers_have_their_own_directories_and_memory_limits(tmp_path) -> None:
    cluster = ThreeDaemonCluster(tmp_path, slots=2, job_memory="300MiB")
    try:
        _, stderr = Project(cluster, tmp_path / "project").run("""
            from pathlib import Path

            def write(number):
                Path("out").write_text(str(number))
                return File("out")

            def hold(mebibytes):
                data = b"x" * (mebibytes * 1024**2)
                while mebibytes > 300:
                    time.sleep(1)
                return len(data) // 1024**2

            assert [int(file.read_text()) for file in Client().map(write, range(400))] == list(range(400))
            files = Client().map(write, range(400), max_parallel=8)
            assert [int(file.read_text()) for file in files] == list(range(400))
            large, small = Client().map(hold, [350, 10], return_exceptions=True, timeout=120)
            assert "SIGKILL" in large.error
            assert small == 10
        """)
    finally:
        cluster.kill()
    assert "the memory limit of 300 MiB (job_memory)" in stderr


@pytest.mark.parametrize(
    ("change", "shown", "kept"),
    [
        ("Path(f'page-{number}.txt').write_text('text')", "page-1.txt", "page-1.txt"),
        ("Path('data/rows').write_text('text')", "data/rows", "data/rows"),
        ("os.makedirs('a/b'); Path('a/b/c').write_text('text')", "a/b/c", "a/b/c"),
        ("Path('~/page').expanduser().write_text('text')", "~/page", "_home/page"),
        ("OPENED.write('text')", "opened.csv", "opened.csv"),
        ("os.remove('data/rows')", r"data/rows .deleted.", None),
    ],
)
def test_an_item_that_leaves_files_stops_the_map_and_they_are_kept(cluster, project, change, shown, kept) -> None:
    (project.directory / "data").mkdir()
    (project.directory / "data" / "rows").write_text("old")
    script = f"""
        import json, os, re, time, pytest
        from pathlib import Path
        from coterie import Client

        OPENED = open("opened.csv", "w")

        def save(number):
            if number == 1:
                {change}
            time.sleep(600 * (number > 1))

        if __name__ == "__main__":
            with pytest.raises(Exception, match="item 1 .* do not come back: {shown}") as caught:
                list(Client().map(save, range(3), max_parallel=1, return_exceptions=True, max_retries=2))
            hint = caught.value.hint
            print(re.search("coterie output (.*) --left DIR", hint)[1])
            discard = json.loads(re.search(r"discard=(.*);", hint)[1])
            assert list(Client().map(save, [0, 1], discard=discard)) == [None, None]
    """
    run, _ = project.run(script, is_script=True)
    if kept:
        target = project.directory.with_name("kept")
        fetched = cluster.founder.run_command("output", run.strip(), "--left", str(target))
        assert fetched.code == 0, fetched.stderr
        assert (target / "1" / kept).read_text() == "text"


def test_a_map_of_an_earlier_release_keeps_its_left_files_and_succeeds(cluster, project, tmp_path) -> None:
    _, stderr = project.run("""
        from coterie.engine.distributed import document, payload

        document.QueueOptions = lambda maps, **_: payload.QueueOptions(maps, has_exact_results=True)
        assert list(Client().map(lambda name: open(name, "w").write(name), ["a", "bc"])) == [1, 2]
    """)
    assert "were kept" in stderr
    assert cluster.founder.run_command("output", "last", "--left", str(tmp_path / "kept")).code == 0
    assert sorted(path.relative_to(tmp_path / "kept").parts for path in tmp_path.glob("kept/*/*")) == [
        ("0", "a"),
        ("1", "bc"),
    ]


def test_returned_and_temporary_files_and_those_of_imports_and_failures_are_not_left(project) -> None:
    script = """
        import os, tempfile
        from pathlib import Path
        import pytest
        from coterie import Client, File, task, workflow

        Path("imported").write_text("text")

        def save(number):
            Path(tempfile.mkdtemp(), "scratch").touch()
            Path(".hidden").touch()
            os.makedirs(f"out/{number}/empty")
            Path(f"out/{number}/page").write_text(str(number))
            Path(f"~/{number}").expanduser().touch()
            if number == 1:
                Path(f"~/{number}").expanduser().unlink()
                raise ValueError
            return File(f"out/{number}"), File(Path.home() / str(number))

        @task(continue_on_error=True)
        def log(number):
            Path("app.log").write_text(str(number))

        def submit(**options):
            flow = workflow(id="flow")(lambda: log.map([1], **options))
            return Client().submit(flow.build(), placement="job").result()

        if __name__ == "__main__":
            results = Client().map(save, range(4), continue_on_error=True, max_parallel=1)
            assert [result and (result[0] / "page").read_text() for result in results] == ["0", None, "2", "3"]
            with pytest.raises(Exception, match=r"(?s)log.0. stopped the map.*app.log.*discard=.*--left DIR"):
                submit()
            assert submit(discard=["*.log"]) == [None]
    """
    project.run(script, is_script=True)


EDITABLE_BACKEND = """
import os
from zipfile import ZipFile

def build_editable(directory, *_, **__):
    with ZipFile(f"{directory}/own-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("own.pth", os.path.abspath("lib"))
        wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: own\\nVersion: 1\\n")
        wheel.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\n")
        wheel.writestr("own-1.dist-info/RECORD", "")
    return "own-1-py3-none-any.whl"
"""


@pytest.mark.timeout(WAIT_S_MAX)
@pytest.mark.needs_sandbox
@pytest.mark.parametrize("isolation", ["bwrap", "landlock"])
def test_workers_see_only_their_own_files_also_through_an_editable_install(tmp_path, isolation: str) -> None:
    cluster = ThreeDaemonCluster(tmp_path, slots=2, isolation=isolation)
    try:
        project = Project(cluster, tmp_path / "project")
        (project.directory / "lib").mkdir()
        (project.directory / "lib" / "own.py").touch()
        (project.directory / "backend.py").write_text(EDITABLE_BACKEND)
        settings = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
        (project.directory / "pyproject.toml").write_text(settings)
        peer = cluster.founder.client.status()["peer"]
        stdout, _ = project.run(f"""
            from pathlib import Path

            def look(_, is_installed):
                if is_installed:
                    import own
                    assert Path(own.__file__).parents[1] == Path.cwd()
                Path(f"{{os.getpid()}}.mark").touch()
                time.sleep(0.2)
                assert len(list(Path().glob("*.mark"))) == 1
                return os.getpid()

            options = dict(max_parallel=3, discard="*.mark", runs_on=["{peer}"])
            for requirements in ([], ["--no-index", "-e ."]):
                options.update(is_installed=bool(requirements), requirements=requirements)
                pids = Client().map(look, range(30), **options)
                print(len(set(pids)) > 1)
        """)
    finally:
        cluster.kill()
    assert stdout.split() == ["True", str(isolation == "bwrap")]


def test_a_worker_decodes_a_large_shared_argument_once(project) -> None:
    project.run("""
        import numpy

        def look(number, table):
            table[-1] += 1
            return os.environ["RUNNER_NAME"], table[number], table[-1]

        @workflow
        def flow(table):
            return task(look).map(range(40), table=table)

        for table in (numpy.arange(1_000_000) % 999_999, [*range(999_999), 0]):
            run = Client().submit(flow.build(table), placement="job")
            for rows in (run.result(), list(Client().map(look, range(40), table=table))):
                assert [row[1] for row in rows] == list(range(40))
                assert len({(machine, calls) for machine, _, calls in rows}) == 40
    """)


def test_a_global_with_another_value_fails_a_map_unless_it_is_declared(project) -> None:
    script = """
        import sys
        from pathlib import Path
        import pytest
        from coterie import Client, task, workflow

        SCALE = int(sys.argv[1]) if len(sys.argv) > 1 else 1
        HERE = Path(__file__).parent

        @task
        def scale(number):
            return number * SCALE * HERE.is_dir()

        def submit(body, placement):
            return Client().submit(workflow(id="flow")(body).build(), placement=placement).result()

        if __name__ == "__main__":
            advice = r'machine_globals=."SCALE".'
            with pytest.raises(Exception, match=advice):
                next(Client().map(scale, [1, 2], return_exceptions=True))
            for placement in ("job", "run"):
                with pytest.raises(Exception, match=advice):
                    submit(lambda: scale.map([1]), placement)
            assert list(Client().map(scale, [1, 2], machine_globals=["SCALE"])) == [1, 2]
            assert submit(lambda: scale.map([1], machine_globals=["SCALE"]), "job") == [1]
            with pytest.warns(UserWarning, match="reads the global `SCALE`"):
                submit(lambda: scale(1), "job")
    """
    project.run(script, "10", is_script=True)


def test_variables_and_secrets_reach_the_function(cluster, project) -> None:
    value = project.directory.with_name("value")
    value.write_text("stored-value")
    assert cluster.founder.run_command("secret", "set", "STORED", "--file", str(value)).code == 0
    project.run("""
        os.environ.update(COLOR="${{ red }}", token="local-value")
        read = lambda name: os.environ[name]
        names = ["COLOR", "OMP_NUM_THREADS", "token", "STORED"]
        secrets = dict.fromkeys(("secrets", "reveal_secrets"), ["token", "STORED"])
        values = Client().map(read, names, env=["COLOR", "OMP_NUM_THREADS=7"], **secrets)
        assert list(values) == ["${{ red }}", "7", "local-value", "stored-value"]
        with pytest.raises(ItemFailed, match=r"float: '\\*\\*\\*'"):
            list(Client().map(lambda name: float(os.environ[name]), ["KEY"], secrets={"KEY": "given-value"}))
        for option in ("env", "secrets"):
            with pytest.raises(Exception, match="ABSENT"):
                Client().map(read, names, **{option: ["ABSENT"]})
        assert list(Client().map(lambda _, env: env, [1], env="production")) == ["production"]
    """)


@pytest.mark.parametrize("is_script", [True, False])
def test_an_ignored_input_is_refused_until_it_is_included_or_excluded(project, is_script: bool) -> None:
    subprocess.run(["git", "init", "-q"], cwd=project.directory, check=True)
    (project.directory / ".gitignore").write_text("rows/\n")
    (project.directory / "empty").mkdir()
    (project.directory / "rows").mkdir()
    (project.directory / "rows" / "a").touch()
    os.utime(project.directory / "rows" / "a", (1e9, 1e9))
    script = """
        import glob, os, pytest
        from coterie import Client, task, workflow

        @task
        def list_times(_):
            assert os.listdir("empty") == []
            return [os.path.getmtime(path) for path in glob.glob("rows/*")]

        if __name__ == "__main__":
            flow = workflow(id="flow")(lambda: list_times.map([1])).build()
            with pytest.raises(Exception, match="do not travel") as caught:
                Client().map(list_times, [1])
            assert 'add include=["rows' in caught.value.hint, caught.value.hint
            with pytest.raises(Exception, match="do not travel"):
                Client().submit(flow, placement="job")
            assert list(Client().map(list_times, [1], include=["rows"])) == [[1e9]]
            assert list(Client().map(list_times, [1], exclude=["rows"])) == [[]]
            assert Client().submit(flow, placement="job", include=["rows"]).result() == [[1e9]]
    """
    project.run(script, is_script=is_script)


def test_a_result_that_cannot_be_decoded_raises(project) -> None:
    project.run("""
        create = task(name="create")(lambda _: [1, object()])
        with pytest.raises(ItemFailed, match="only a pickle") as caught:
            list(Client().map(create, [1], continue_on_error=True))
        assert caught.value.encoded[0] == 1
        with pytest.raises(Exception, match="only a pickle"):
            Client().submit(workflow(id="flow")(lambda: create.map([1])).build(), placement="job").result()
    """)


def test_a_host_rate_is_a_total_for_each_host(project) -> None:
    stdout, _ = project.run("""
        urls = [f"http://{host}/{page}" for host in "ab" for page in range(4)]
        for url, at_s in zip(urls, Client().map(lambda _: time.monotonic(), urls, host_rate="30/m")):
            print(url[7], at_s)
    """)
    starts = defaultdict(list)
    for host, at_s in map(str.split, stdout.splitlines()):
        starts[host].append(float(at_s))
    for times in starts.values():
        assert sum(later - earlier for earlier, later in pairwise(sorted(times))) > 4
    assert min(starts["b"]) < max(starts["a"])


def test_a_program_that_exits_cancels_the_map_that_it_has_begun_to_read(cluster, project) -> None:
    assert project.run("results = Client().map(time.sleep, [0, 600]); next(results)") == ("", "")
    until(lambda: cluster.founder.client.runs(1)["runs"][0]["status"], lambda status: status == "cancelled", 60)


def test_results_and_progress_appear_during_the_map_and_ctrl_c_cancels_it(cluster, project) -> None:
    terminal, child_end = pty.openpty()
    code = "for result in Client().map(time.sleep, [0, 600]): print(result, flush=True)"
    with project.start(code, stderr=child_end) as process, open(terminal, "rb", buffering=0) as screen:
        try:
            os.close(child_end)
            assert process.stdout.readline() == "None\n"
            shown = b""
            while b"sleep: 1 of 2 done" not in shown:
                shown += screen.read(1000)
            process.send_signal(signal.SIGINT)
            process.wait(WAIT_S_MAX)
        finally:
            process.kill()
    until(lambda: cluster.founder.client.runs(1)["runs"][0]["status"], lambda status: status == "cancelled", 60)


def test_a_function_that_misses_the_repository_raises(project) -> None:
    subprocess.run(["git", "init", "-q"], cwd=project.directory, check=True)
    script = """
        import os, pytest
        from coterie import Client

        def count(_):
            return len(os.popen("git ls-files --others").readlines())

        if __name__ == "__main__":
            with pytest.raises(Exception, match="the repository does not travel"):
                list(Client().map(count, [1]))
            print(*Client().map(count, [1], exclude=[".git"]))
    """
    assert project.run(script, is_script=True)[0] == "0\n"
