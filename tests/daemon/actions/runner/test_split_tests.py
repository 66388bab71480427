"""Real test runners skip exactly the files of the other shards, and their reports yield the durations."""

import json
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.reports.durations import FileDurations
from coterie_protocols.errors import TryLater
from coterie_protocols.scheduling.tasks.step_records import TEST_MS_MAX, JobTests, decode_steps_untrusted
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.planning.splits import SuiteHistory, assign_suites, find_suites
from support.container_engine import IMAGE, require_container_engine
from support.reuse_harness import Inputs, Machine
from support.runner_harness import RunnerHarness

JOB_S_MAX = 300
INSTALL_S_MAX = 900
STEMS = ["a", "a_b", "a b", "[id]", "i", "*", "(x)+{y,z}!'$é", "-d/a", "@d/a", "a/a"]
PYTEST = f'{sys.executable} -m pytest -q --junitxml=junit.xml ${{COTERIE_PYTEST_SKIP:+"@$COTERIE_PYTEST_SKIP"}}'
PYTEST_ENV = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
JAVASCRIPT = {
    "vitest": "vitest run --globals --no-isolate --reporter=default --reporter=junit --outputFile=junit.xml "
    "$COTERIE_VITEST_SKIP",
    "jest": 'jest -i --reporters=jest-junit ${COTERIE_JEST_SKIP:+"--filter=$COTERIE_JEST_SKIP"}',
}


def make_workflow(step: dict, **job: object) -> str:
    steps = [{"uses": "actions/checkout@v5"}, {"working-directory": "sub", **step}]
    strategy = {"matrix": {"shard": [1, 2]}}
    return json.dumps({"on": "push", "jobs": {"t": {"runs-on": "linux", "strategy": strategy, "steps": steps, **job}}})


def make_shard(harness: RunnerHarness, workflow: str, shard: int, files: dict, durations: dict):
    task = harness.make_task(workflow, f"t ({shard})", source=harness.store_tree(files))
    submission = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
    (suite,) = find_suites(submission)
    plan = encode_submission(assign_suites(submission, [suite], {suite.id: SuiteHistory(durations)}))
    return replace(task, plan=harness.blobs.put(plan))


async def run_shard(
    harness: RunnerHarness, workflow: str, shard: int, files: dict, durations: dict, *, is_repeated: bool = False
) -> JobTests:
    task = make_shard(harness, workflow, shard, files, durations)
    if is_repeated:
        with pytest.raises(TryLater, match="runs again and skips nothing"):
            await harness.run(task, JOB_S_MAX)
        task = replace(task, attempt=2)
    result = await harness.run(task, JOB_S_MAX)
    assert result.status == "success", harness.log.text
    (job,) = decode_steps_untrusted(harness.blobs.read_bytes(result.steps))
    assert [job.tests.suite] == [*decode_submission_untrusted(harness.blobs.read_bytes(task.plan)).splits]
    return job.tests


async def check_runner(harness: RunnerHarness, step: dict, tests: dict, others: dict, new: str) -> None:
    """Record the durations, then add a file and delete one."""
    workflow = make_workflow(step)
    durations = dict((await run_shard(harness, workflow, 1, tests | others, {})).durations)
    assert durations.keys() == tests.keys(), harness.log.text
    tests[new] = tests.pop(next(iter(tests)))
    first, second = [(await run_shard(harness, workflow, n, tests | others, durations)).durations for n in (1, 2)]
    assert first.keys() | second.keys() == tests.keys()
    assert first.keys() & second.keys() == {new}


@pytest.mark.slow
async def test_pytest(tmp_path: Path) -> None:
    paths = [f"sub/{stem}_test.py" for stem in STEMS]
    others = {"sub/pytest.ini": "[pytest]\naddopts = --import-mode=importlib", "i_test.py": ""}
    others["sub/line\nbreak_test.py"] = "def test_it(): pass"
    tests = dict.fromkeys(paths, "class TestIt:\n    def test_it(self): pass")
    await check_runner(RunnerHarness(tmp_path), {"run": PYTEST, "env": PYTEST_ENV}, tests, others, "sub/new_test.py")


@pytest.mark.nightly
@pytest.mark.needs_tool("npm")
@pytest.mark.parametrize("packages", ["vitest@3.2.4", "jest@30.2.0 jest-junit@16.0.0", "jest@29.7.0 jest-junit@16.0.0"])
async def test_javascript(tmp_path: Path, packages: str) -> None:
    directory = Path(sys.prefix, "share", packages.replace(" ", "-"))
    if not (directory / "node_modules/.package-lock.json").exists():  # npm writes it last
        command = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", f"--prefix={directory}"]
        subprocess.run([*command, *packages.split()], check=True, timeout=INSTALL_S_MAX)  # noqa: ASYNC221
    env = {"JEST_JUNIT_ADD_FILE_ATTRIBUTE": "true", "NODE_PATH": f"{directory}/node_modules"}
    step = {"run": f"{directory}/node_modules/.bin/{JAVASCRIPT[packages.partition('@')[0]]}", "env": env}
    tests = {f"sub/{stem}.test.js": "test('it', () => {});" for stem in STEMS}
    await check_runner(harness := RunnerHarness(tmp_path), step, tests, {"sub/package.json": "{}"}, "sub/new.test.js")
    workspaces = make_workflow({**step, "run": f"for package in a b; do (cd $package && {step['run']}); done"})
    tests = {f"sub/{name}/{name}.test.js": "test('it', () => {});" for name in "ab"}
    files = tests | {f"sub/{name}/package.json": "{}" for name in "ab"}
    assert (await run_shard(harness, workspaces, 1, files, dict.fromkeys(tests, 1), is_repeated=True)).passed == 2


@pytest.mark.slow
async def test_a_shard_whose_files_are_gone_skips_nothing(tmp_path: Path) -> None:
    workflow, harness = make_workflow({"run": PYTEST, "env": PYTEST_ENV}), RunnerHarness(tmp_path)
    durations = {"sub/test_gone.py": 900, "sub/test_a.py": 1}
    assert (await run_shard(harness, workflow, 1, {"sub/test_a.py": "def test(): pass"}, durations)).passed == 1
    assert "none of this shard's own files exists" in harness.log.text


@pytest.mark.slow
@pytest.mark.parametrize(
    "own",
    [
        "# The tests have moved.",
        "import pytest\npytest.importorskip('absent')\ndef test(): pass",
        "def test_slow(): pass",
    ],
)
async def test_a_shard_that_is_left_without_tests_runs_all(tmp_path: Path, own: str) -> None:
    workflow = make_workflow({"run": f"mkdir reports; {PYTEST} -k 'not slow'", "env": PYTEST_ENV})
    files, durations = (
        {"sub/test_own.py": own, "sub/test_a.py": "def test(): pass"},
        {"sub/test_own.py": 900, "sub/test_a.py": 1},
    )
    assert (await run_shard(RunnerHarness(tmp_path), workflow, 1, files, durations, is_repeated=True)).passed == 1


def write_report(file: str, result: str = "") -> str:
    return f"""echo '<testsuite><testcase classname="{file}" name="t">{result}</testcase></testsuite>' > junit.xml"""


def make_scripted_shard(harness: RunnerHarness, script: str, shard: int = 1, **keys: object):
    """The first shard owns a.js and a file that was deleted. The second owns b.js."""
    workflow = json.loads(make_workflow({"run": f"echo be''gun $COTERIE_JEST_SKIP; {script}", **keys}))
    for condition in ("success", "failure", "always"):
        workflow["jobs"]["t"]["steps"].append({"if": f"{condition}()", "run": f"echo on {condition}"})
    durations = {"sub/a.js": 2, "sub/b.js": 2, "sub/gone.js": 1}
    return make_shard(harness, json.dumps(workflow), shard, {"sub/a.js": "", "sub/b.js": ""}, durations)


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("true", "no JUnit report"),
        ("exit 5", "no JUnit report"),
        (write_report("b.js"), "lacks sub/a.js"),
        (f"rm a.js; {write_report('b.js')}", "lacks sub/a.js"),
        (write_report("a.js", "<skipped/>"), "skipped tests"),
        (f"{write_report('a.js')}; exit 1", "none of its tests did"),
    ],
)
async def test_a_shard_that_misses_its_share_has_no_result(tmp_path: Path, script: str, reason: str) -> None:
    harness = RunnerHarness(tmp_path)
    with pytest.raises(TryLater, match=reason):
        await harness.run(make_scripted_shard(harness, script))
    assert [line for line in harness.log.lines if line.startswith("on ")] == ["on always"]


@pytest.mark.parametrize("script", [f"{write_report('b.js', '<failure/>')}; exit 1", "sleep 1000"])
async def test_a_tolerated_failure_does_not_excuse_a_missing_share(tmp_path: Path, script: str) -> None:
    harness = RunnerHarness(tmp_path)
    with pytest.raises(TryLater, match="runs again"):
        await harness.run(make_scripted_shard(harness, script, **{"continue-on-error": True, "timeout-minutes": 0.005}))


@pytest.mark.parametrize(
    ("script", "changes"),
    [
        (f"{write_report('a.js', '<failure/>')}; echo no tests ran; exit 5", {}),
        (f"{write_report('new.js', '<error/>')}; exit 1", {}),
        ("exit 1", {"attempt": 2}),
        ("exit 1", {"fencing_token": 7}),
    ],
    ids=["failed test", "failed test and missing file", "empty suite", "protected job"],
)
async def test_a_failure_that_splitting_did_not_cause_stands(tmp_path: Path, script: str, changes: dict) -> None:
    harness = RunnerHarness(tmp_path)
    result = await harness.run(replace(make_scripted_shard(harness, script), **changes))
    assert result.status == "failure"
    assert harness.log.text.count("begun") == 1


async def test_shards_that_share_a_task_skip_nothing(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    task = make_scripted_shard(harness, 'test -z "$COTERIE_JEST_SKIP"')
    assert (await harness.run(replace(task, placement="run", task="run"))).status == "success", harness.log.text


async def test_shards_get_different_arguments(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    for shard, file in ((1, "a.js"), (2, "b.js")):
        assert (await harness.run(make_scripted_shard(harness, write_report(file), shard))).status == "success"
    first, second = re.findall(r"begun .*/(.+)", harness.log.text)
    assert first != second


async def test_only_the_step_that_asks_provides_durations(tmp_path: Path) -> None:
    report = 'echo \'<testsuite><testcase classname="{0}" name="t" time="2"/></testsuite>\' > {0}.xml'
    workflow = json.loads(make_workflow({"run": f"{report.format('a')} $COTERIE_PYTEST_SKIP"}))
    workflow["jobs"]["t"]["steps"].append({"run": f"{report.format('b')}; sleep 0.05; touch b.xml"})
    tests = await run_shard(RunnerHarness(tmp_path), json.dumps(workflow), 1, {"sub/a.py": "", "sub/b.py": ""}, {})
    assert (tests.passed, tests.durations) == (2, {"sub/a.py": 2000})


@pytest.mark.system
async def test_a_job_container_sees_the_file_and_its_own_paths(tmp_path: Path) -> None:
    require_container_engine()
    script = """
        grep -xF -e "--ignore=$PWD/b.py" "$COTERIE_PYTEST_SKIP"
        echo '<testsuite><testcase classname="a" name="t" time="2"/></testsuite>' > junit.xml
    """
    workflow, files = make_workflow({"run": script}, container=IMAGE), {"sub/a.py": "", "sub/b.py": ""}
    tests = await run_shard(RunnerHarness(tmp_path), workflow, 1, files, {"sub/a.py": 2, "sub/b.py": 1})
    assert tests.durations == {"sub/a.py": 2000}


async def test_a_result_is_reused_only_for_the_same_division(tmp_path: Path) -> None:
    job = {"runs-on": "linux", "strategy": {"matrix": {"shard": [1, 2]}}, "steps": [{"run": "true $COTERIE_JEST_SKIP"}]}
    splits = {"s": {"t (1)": ("a.js",), "t (2)": ("b.js",)}}
    inputs, machine = (
        Inputs(json.dumps({"on": "push", "jobs": {"t": job}}), task="t (1)", splits=splits),
        Machine(tmp_path),
    )
    await machine.provide(inputs)
    assert await machine.explain(inputs) == "reused"
    for other in ({"s": {"t (1)": ("b.js",), "t (2)": ("a.js",)}}, {"s": {"t (1)": (), "t (2)": ()}}, {}):
        assert "division of the tests" in await machine.explain(replace(inputs, splits=other))


def measure(report: str, *cases: dict[str, str], suite_time: str = "") -> dict[str, int]:
    names = ["x/t/test_a.py", "y/t/test_a.py", "y/t/base.py", "y/__init__.py", "y/a.test.js"]
    durations = FileDurations("/w", [*(f"/w/{name}" for name in names), "/tmp/other.py"])
    durations.start_report(report)
    durations.start_element("testsuite", {"time": suite_time})
    for case in cases:
        durations.start_element("testcase", {"time": "1", **case})
    durations.end_suite()
    return durations.build_results()


def test_a_name_is_matched_to_the_file_nearest_to_its_report() -> None:
    case = {"classname": "t.test_a.TestA.TestB", "file": "t/base.py"}
    assert measure("/w/y/out/junit.xml", case, case) == {"y/t/test_a.py": 2000}
    assert measure("/w/junit.xml", case) == {}
    assert measure("/w/junit.xml", *({"classname": name} for name in ("y.__init__", "other", "", "../" * 999))) == {}


def test_times_include_setup_and_are_bounded() -> None:
    case = {"classname": "a.test.js"}
    assert measure("/w/j.xml", case, suite_time="3") == {"y/a.test.js": 3000}
    assert measure("/w/j.xml", *({**case, "time": t} for t in ("nan", "inf", "-5", "x"))) == {"y/a.test.js": 0}
    assert measure("/w/j.xml", *[{**case, "time": "1e30"}] * 2) == {"y/a.test.js": TEST_MS_MAX}
