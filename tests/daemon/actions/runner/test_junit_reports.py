"""Tests for finding and reading JUnit reports. The tools in `junit/` wrote those files for a sample of our own."""

import io
from pathlib import Path
from xml.sax.saxutils import escape, quoteattr

import pytest
import trio

from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.reports import junit
from coterie.actions.runner.reports.junit import ReportReader
from coterie_protocols.scheduling.tasks.step_records import (
    FAILED_TESTS_MAX,
    MESSAGE_CHARS_MAX,
    JobSteps,
    JobTests,
    compute_test_id,
    decode_steps_untrusted,
    encode_steps,
)
from coterie_protocols.stimuli import TaskResult
from support.runner_harness import RunnerHarness, make_single_job_workflow

GO_FAILURE = ("example.org/cart", "TestSum/two", "cart_test.go:8: got 4, want 3")


async def read(*reports: str, secret: str = "") -> JobTests:
    reader = ReportReader(Masker([secret]))
    for report in reports:
        await trio.to_thread.run_sync(reader.read, "junit.xml", io.BytesIO(report.encode()))
    results = reader.build_results()
    assert decode_steps_untrusted(encode_steps([JobSteps("it", (), tests=results)]))[0].tests == results
    return results


def make_report(name: str) -> str:
    return f'<testsuite><testcase name="{name}"><failure/></testcase></testsuite>'


@pytest.mark.parametrize(
    ("tool", "counts", "failure", "passed"),
    [
        ("pytest", (2, 3, 1), ("", "test_broken", "ModuleNotFoundError: No module"), ("test_cart", "test_empty")),
        ("jest-junit", (1, 1, 1), ("", "cart sums <prices>", "Error: expect(received)"), ("", "cart is empty")),
        (
            "vitest",
            (1, 1, 1),
            ("vi/cart.test.mjs", "cart > sums <prices>", "expected 4 to be 3"),
            ("vi/cart.test.mjs", "cart > is empty"),
        ),
        ("gotestsum", (2, 2, 1), GO_FAILURE, ("example.org/cart", "TestSum/one")),
        ("go-junit-report", (2, 2, 1), GO_FAILURE, ("example.org/cart", "TestSum/one")),
    ],
)
async def test_real_reports(tool: str, counts: tuple[int, ...], failure: tuple[str, ...], passed: tuple[str, str]):
    results = await read(Path(__file__).with_name("junit").joinpath(f"{tool}.xml").read_text())
    first = results.failures[0]
    assert (results.passed, results.failed, results.skipped, results.problem) == (*counts, "")
    assert (first.suite, first.name, first.message[: len(failure[2])]) == failure
    assert compute_test_id(*passed) in results.passed_ids.split()


@pytest.mark.parametrize(
    "written",
    [
        "hunter<2>&more",
        "hunter&lt;2&gt;&amp;more",
        "hunter#x1B[31m<2>&more",
        "hunter\x1b[31m<2>&more",
        "hunter\ufffd[0m<2>&more",
    ],
)
async def test_secrets_in_reports_are_masked(written: str):
    text, attribute = "x" * (MESSAGE_CHARS_MAX - 8) + escape(written), quoteattr(written)
    failed = f"<testcase classname={attribute} name='a'><failure message={attribute}>{text}</failure></testcase>"
    results = await read(f"<testsuite>{failed}<testcase name={attribute}/></testsuite>", secret="hunter<2>&more")
    [test] = results.failures
    assert (test.suite, test.message, test.details.lstrip("x")) == ("***", "***", "***")
    assert results.passed_ids == compute_test_id("", "***")


@pytest.mark.parametrize(
    ("report", "problem"),
    [
        ('<!DOCTYPE a [<!ENTITY b "expanded">]>' + make_report("&b;"), "DOCTYPE"),
        ('<?xml version="1.0" encoding="unknown"?>' + make_report("a"), "encoding"),
        ("<testsuite>" * 100, "too many elements"),
        ("<testsuite><testcase name='" + "a" * 2**20, "too long"),
        ("<testsuite>" + " " * 2**22, "larger than"),
        ("<testsuite><testcase name='cut'>", "no element found"),
    ],
    ids=lambda text: text[:20],
)
async def test_a_bad_report_is_a_problem_and_spares_the_others(
    monkeypatch: pytest.MonkeyPatch, report: str, problem: str
):
    monkeypatch.setattr(junit, "BYTES_MAX", 2**21)
    monkeypatch.setattr(junit, "TAG_BYTES_MAX", 2**19)
    results = await read(make_report("good"), report)
    assert [test.name for test in results.failures] == ["good"]
    assert problem in results.problem
    assert (await read(report, report)).problem.endswith("(and 1 more problem)")


async def test_failures_are_limited_and_outweigh_passes_of_the_same_name():
    failed = (make_report(f"t{number}") for number in range(FAILED_TESTS_MAX + 5))
    results = await read("<testsuite><testcase name='t1'/></testsuite>", *failed)
    assert (results.failed, len(results.failures)) == (FAILED_TESTS_MAX + 5, FAILED_TESTS_MAX)
    assert (results.passed, results.passed_ids) == (0, "")


def get_records(harness: RunnerHarness, result: TaskResult) -> JobSteps:
    assert result.status == "success", harness.log.text
    assert result.steps is not None
    return decode_steps_untrusted(harness.blobs.read_bytes(result.steps))[0]


@pytest.mark.slow
async def test_only_the_reports_that_the_job_wrote_count(tmp_path: Path):
    harness, outside = RunnerHarness(tmp_path), tmp_path / "outside"
    outside.mkdir()
    (outside / "a.xml").write_text(make_report("outside"))
    steps = f"""
- run: |
    write() {{ mkdir -p "$(dirname "$2")"; sed "s/fixture/$1/" fixture.xml > "$2"; }}
    write own build/results/a.xml; write temporary "$RUNNER_TEMP/junit.xml"; write dependency node_modules/a/b.xml
    write unpacked old.xml; touch -d yesterday old.xml; chmod a+r fixture.xml
    ln -s {outside}/a.xml link.xml; ln -s {outside} linked; mkfifo fifo.xml; touch {outside}/a.xml || true
    write cloned other/a.xml; git -C other init -q; git -C other add a.xml; rm other/a.xml; git -C other checkout -q .
    write uploaded up/a.xml
- {{uses: actions/upload-artifact@v4, with: {{path: up}}}}
- run: rm -r up
- {{uses: actions/download-artifact@v4, with: {{path: down}}}}
- run: ls down/*; sed s/fixture/last/ fixture.xml > last.xml
"""
    tests = get_records(harness, await harness.run_with_files({"fixture.xml": make_report("fixture")}, steps)).tests
    assert tests is not None
    assert sorted(test.name for test in tests.failures) == ["last", "own", "temporary"]


async def test_a_test_without_a_name_gets_one():
    results = await read(make_report(" "), "<testsuite><testcase classname='cart'><error/></testcase></testsuite>")
    assert [(test.suite, test.name) for test in results.failures] == [("", "(unnamed test)"), ("", "cart")]


@pytest.mark.slow
async def test_reports_in_utf_16_are_read(tmp_path: Path):
    harness, encodings = RunnerHarness(tmp_path), ["UTF-16", "UTF-16BE", "UTF-16LE"]
    files = {name: '<?xml version="1.0" encoding="UTF-16"?>' + make_report(f"\u0101 {name}") for name in encodings}
    steps = "- run: for name in UTF-*; do iconv -f UTF-8 -t $name $name > $name.xml; done"
    tests = get_records(harness, await harness.run_with_files(files, steps)).tests
    assert tests is not None
    assert ([test.name for test in tests.failures], tests.problem) == ([f"\u0101 {name}" for name in encodings], "")


@pytest.mark.parametrize(
    ("url", "shown"),
    [("https://${{ steps.a.outputs.host }}/", "https://app.test/"), ("javascript:1", ""), ("https://hidden.test", "")],
)
async def test_the_environment_url_is_evaluated_last(tmp_path: Path, url: str, shown: str):
    harness = RunnerHarness(tmp_path)
    steps = "- {id: a, run: 'echo host=app.test >> $GITHUB_OUTPUT; echo ::add-mask::hidden'}"
    workflow = make_single_job_workflow(steps, job=f"environment: {{name: live, url: '{url}'}}")
    records = get_records(harness, await harness.run(harness.make_task(workflow)))
    assert (records.environment_url, records.tests) == (shown, None)
    assert ("URL is not shown" in harness.log.text) == (not shown)
