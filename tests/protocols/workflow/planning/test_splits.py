"""Guarantee: splitting a job's tests loses none, whatever its matrix, its history and its machines."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.scheduling.tasks.step_records import JobTests
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.model import RunOptions, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.run_options import will_run
from coterie_protocols.workflow.planning.splits import (
    CALLS_MAX,
    SuiteHistory,
    assign_files,
    assign_suites,
    explain_missing_share,
    find_shard,
    find_suites,
)
from coterie_protocols.workflow.run_metadata import RunMetadata

TEST = {"run": "pytest ${COTERIE_PYTEST_SKIP:+@$COTERIE_PYTEST_SKIP}"}
SHARD = "${{ matrix.shard }}"
CALLED = "./.github/workflows/tests.yml"


def make_job(matrix: object = None, steps: object = (TEST,), **keys: object) -> dict:
    return {"runs-on": "linux", "strategy": {"matrix": matrix or {"shard": [1, 2]}}, "steps": steps, **keys}


def plan(job: dict, options: RunOptions | None = None, called: dict | None = None) -> Submission:
    text = json.dumps({"on": "push", "jobs": {"first": {"runs-on": "linux", "steps": [{"run": "true"}]}, "t": job}})
    interface = {"workflow_call": {"inputs": {"shards": {"type": "string"}}}}
    files = {"ci.yml": text, CALLED: json.dumps({"on": interface, "jobs": {"u": called or make_job()}})}
    planned = plan_workflow("ci.yml", text, event="push", files=files)
    return Submission(planned, "push", {}, {}, RunMetadata(), files, options=options or RunOptions())


def list_shards(submission: Submission) -> list[list[str]]:
    return [list(suite.shards) for suite in find_suites(submission)]


@pytest.mark.parametrize(
    ("job", "suites"),
    [
        (make_job(), [["t (1)", "t (2)"]]),
        (make_job(steps=[{"run": "npm ci", "if": "!steps.a.outputs.hit"}, TEST]), [["t (1)", "t (2)"]]),
        (make_job({"Shard": [1, 1, {"a": "b"}]}), [["t (1)", "t (1) #2", "t (b)"]]),
        (make_job({"py": ["a", "b"], "shard": [1, 2], "exclude": [{"py": "b", "shard": 1}]}),
         [["t (a, 1)", "t (a, 2)"], ["t (b, 2)"]]),
        (make_job({"shard": [1, 2, 3], "include": [{"shard": 1, "only": "x"}]}), [["t (1)"], ["t (2)", "t (3)"]]),
        (make_job(**{"runs-on": f"linux-{SHARD}"}), [["t (1)"], ["t (2)"]]),
        (make_job(environment=SHARD), [["t (1)"], ["t (2)"]]),
        (make_job(**{"continue-on-error": "${{ matrix.shard == 1 }}"}), [["t (1)"], ["t (2)"]]),
        (make_job(steps=[{**TEST, "name": SHARD}, {"run": f"echo {SHARD}"}], name=SHARD), [["t (1)", "t (2)"]]),
        (make_job({"shard": [1, 2], "py": [3]}, [{"run": "echo ${{ matrix.py }}", "if": "matrix.py"}, TEST]),
         [["t (1, 3)", "t (2, 3)"]]),
    ],
)  # fmt: skip
def test_only_jobs_that_differ_in_nothing_but_the_shard_share_a_suite(job: dict, suites: list[list[str]]) -> None:
    assert list_shards(plan(job)) == suites


@pytest.mark.parametrize(
    "job",
    [
        make_job(steps=[{"run": f"vitest --shard {SHARD}/2"}]),
        make_job(steps=[{"run": "pytest"}]),
        make_job({"part": [1, 2]}),
        make_job(steps=[TEST, TEST]),
        make_job(steps=[{"run": f"{TEST['run']} --group {SHARD}"}]),
        make_job(steps=[{**TEST, "if": "matrix.SHARD == 1"}]),
        make_job(steps=[{**TEST, "if": "${{ strategy.job-index == 0 }}"}]),
        make_job(steps=[{**TEST, "working-directory": "${{ matrix['shard'] }}"}]),
        make_job(steps=[{"uses": "a/b@v1", "with": {"all": "${{ toJSON(matrix) }}"}}, TEST]),
        make_job(steps=[{"id": "a", "run": "true"}, {**TEST, "if": "steps.a.outputs.cache-hit != 'true'"}]),
        make_job(steps=[{**TEST, "if": "${{ !env.PASSED }}"}]),
        make_job(steps=[{**TEST, "if": "hashFiles('passed') == ''"}]),
        make_job(env={"PART": SHARD}),
        make_job(container=f"image:{SHARD}"),
        make_job(services={"db": {"image": "db", "env": {"PART": SHARD}}}),
        make_job(defaults={"run": {"working-directory": SHARD}}),
        make_job({"shard": "${{ fromJSON(needs.first.outputs.shards) }}"}, needs="first"),
    ],
)
def test_a_job_is_not_split_unless_it_asks_and_its_shards_are_alike(job: dict) -> None:
    assert list_shards(plan(job)) == []


@pytest.mark.parametrize(
    ("shards", "suites"),
    [
        ("[1, 2]", [["t / u (1)", "t / u (2)"]]),
        ("[1, 2${{ needs.first.outputs.more }}]", []),
        ("[0, ${{ github.run_attempt }}]", []),
    ],
)
def test_a_called_workflow_is_split_if_its_inputs_are_known(shards: str, suites: list[list[str]]) -> None:
    called = make_job({"shard": "${{ fromJSON(inputs.shards) }}"})
    assert list_shards(plan({"uses": CALLED, "needs": "first", "with": {"shards": shards}}, called=called)) == suites


def test_only_the_first_calls_are_searched() -> None:
    caller = {"uses": CALLED, "strategy": {"matrix": {"n": list(range(CALLS_MAX + 1))}}}
    assert len(list_shards(plan(caller))) == CALLS_MAX


def test_a_shard_skips_nothing_if_another_is_missing_from_its_matrix() -> None:
    assert find_shard({"s": {"t (1)": ("a",), "t (2)": ("b",)}}, "t (1)", ["t (1)", "t (3)"], {}) is None


def test_files_are_divided_by_duration_and_no_shard_is_empty() -> None:
    assert assign_files("12", {"a": 900, "b": 400, "c": 300, "d": 100}) == {"1": ("a",), "2": ("b", "c", "d")}
    assert assign_files("123", {"a": 900, "b": 0}) == {"1": ("a",), "2": ("b",), "3": ("b",)}
    odd = ["/a", "../a", "a//b", "./a", "a/", "a\nb", "a\u2028b", "a\\b", "x" * 501, "", "d", "d/e"]
    assert assign_files("1", dict.fromkeys(odd, 1)) == {"1": ("d/e",)}


PATHS = st.lists(st.sampled_from(["a", "a.py", "ab.py", "b c", "[a]", "-a", "@a"]), min_size=1, max_size=3).map(
    "/".join
)
MATRICES = st.fixed_dictionaries(
    {"shard": st.lists(st.sampled_from([1, 2, 3, "1", "x"]), min_size=1, max_size=5), "py": st.just([1, 2])},
    optional={"exclude": st.just([{"py": 2, "shard": 2}]), "include": st.just([{"shard": 3, "k": 1}, {"py": 3}])},
)
SELECTIONS = st.sampled_from([{}, {}, {"shard": ("1",)}, {"shard": ("2", "3")}])
FATES = st.sampled_from(["passes", "passes", "fails", "is lost", "passes on an older release"])


@pytest.mark.slow
@settings(max_examples=60)
@given(st.data())
def test_every_file_runs_in_a_shard_that_passed(data: st.DataObject) -> None:
    """Each commit changes the files and the matrix. Shards fail and are repeated, and report any durations at all."""
    history: dict[str, SuiteHistory] = {}
    files = data.draw(st.sets(PATHS, max_size=10))
    for _ in range(3):
        files ^= data.draw(st.sets(PATHS | st.sampled_from(sorted(files) or ["a"]), max_size=3))
        submission = plan(make_job(data.draw(MATRICES)), RunOptions(matrix=data.draw(SELECTIONS)))
        blob = encode_submission(assign_suites(submission, find_suites(submission), history))
        matrix = [job for job in submission.plan.jobs if job.job == "t"]
        pending, covered = [job for job in matrix if will_run(job, submission.options)], dict[str, set[str]]()
        for attempt in range(3):
            for job in list(pending):
                fate = data.draw(FATES) if attempt < 2 else "passes"
                splits = {} if "older" in fate else decode_submission_untrusted(blob).splits
                shard = find_shard(splits, job.id, [other.id for other in matrix], {})
                skipped = shard.skipped if shard else ()
                ran = {file for file in files if not any(f"{file}/".startswith(f"{path}/") for path in skipped)}
                assert not shard or not skipped or not set(skipped).issuperset(shard.own)
                if shard and fate != "is lost":
                    reported = data.draw(st.sets(PATHS, max_size=2)) | ran
                    times = {file: data.draw(st.integers(0, 999)) for file in sorted(reported)}
                    history.setdefault(shard.suite, SuiteHistory()).durations.update(times)
                if fate.startswith("passes"):
                    pending.remove(job)
                    covered.setdefault(json.dumps({**job.matrix, "shard": 0}), set()).update(ran)
            if data.draw(st.integers(0, 9)) == 0:  # an older release writes the rerun's plan
                blob = encode_submission(submission)
        assert not pending
        assert all(ran == files for ran in covered.values())


BEHAVIORS = st.sampled_from(["honest", "no report", "runs nothing", "skips a test", "replays"])


@given(st.data())
def test_a_shard_that_misses_its_share_is_repeated(data: st.DataObject) -> None:
    """Each file has one test, whose ID is the file's name. A repeated shard runs all of them."""
    names = st.sets(st.sampled_from("abcdef"), min_size=1)
    recorded = data.draw(names)
    files = data.draw(names)
    always_skipped = {"a"} & recorded & files
    submission = plan(make_job({"shard": [1, 2, 3]}))
    [suite] = find_suites(submission)
    history = {suite.id: SuiteHistory(dict.fromkeys(recorded, 1), always_skipped)}
    submission = decode_submission_untrusted(encode_submission(assign_suites(submission, [suite], history)))
    executed: set[str] = set()
    previous = None
    for job in data.draw(st.permutations(suite.shards)):
        shard = find_shard(submission.splits, job, suite.shards, submission.known_skips)
        if files.isdisjoint(shard.own):  # it is not told to skip
            executed |= files
            continue
        behavior = data.draw(BEHAVIORS)
        selected = files - set(shard.skipped) if behavior in ("honest", "skips a test") else set()
        skipped = selected & always_skipped
        if behavior == "skips a test":
            skipped.add(data.draw(st.sampled_from(sorted(selected))))
        executed |= selected - skipped
        report = JobTests(0, 0, 0, durations=dict.fromkeys(selected, 1), skip_ids=" ".join(skipped))
        previous = {"no report": None, "replays": previous}.get(behavior, report)
        if explain_missing_share(shard, files, previous):
            assert behavior != "honest"
            executed |= files
    assert executed >= files - always_skipped
