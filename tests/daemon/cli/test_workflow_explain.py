"""Tests for the `explain`, `timeline` and `metrics` commands."""

from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from coterie.cli.runs.explain import explain_run, format_history_entry
from support.cli_runner import Cli, open_cli
from support.fake_execution_api import (
    EX,
    OTHER,
    PEER,
    RUN,
    T0,
    T1,
    FakeExecutionApi,
    make_job_document,
    make_member_document,
    make_run_document,
    serve_fake_execution_api,
)


@pytest.fixture
def api() -> FakeExecutionApi:
    return FakeExecutionApi()


@pytest.fixture
def cli(
    api: FakeExecutionApi, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_execution_api(api, tmp_path), capsys, monkeypatch) as call:
        yield call


def make_explanation(
    step: str, state: str, why: str, attempt: int = 1, history: list[dict[str, Any]] | None = None
) -> Any:
    return {"step": step, "state": state, "attempt": attempt, "why": why, "history": history or []}


def test_an_execution_is_explained_step_by_step(cli: Cli, api: FakeExecutionApi) -> None:
    history: list[dict[str, Any]] = [
        {"kind": "failed", "at": T0, "attempt": 1, "class": "connection", "message": "refused\nmore", "retry_at": T1},
        {"kind": "failed", "at": T1, "attempt": 2, "class": "failure", "message": "bad", "detail": "line 1\nline 2"},
        {"kind": "reset", "at": T1},
        {"kind": "something-new", "at": T1},
    ]
    api.explanations = [
        make_explanation("fetch", "failed", "the last of 2 tries failed", 2, history),
        make_explanation("process", "skipped", "fetch failed"),
    ]
    lines = cli("workflow", "explain", EX).lines
    assert lines[:2] == ["✗ failed  fetch  attempt 2", "    the last of 2 tries failed"]
    assert "attempt 1 failed (connection): refused; retrying at " in lines[2]
    assert lines[3].endswith("attempt 2 failed (failure): bad")
    assert [line.strip() for line in lines[4:6]] == ["line 1", "line 2"]
    assert lines[6].endswith("retried manually")
    assert lines[7].endswith("something-new")
    assert lines[8:] == ["– skipped  process", "    fetch failed"]
    assert cli("workflow", "explain", EX, "process").lines == lines[8:]
    assert cli("workflow", "explain", EX, "--json").json()["steps"] == api.explanations


def test_nothing_to_explain(cli: Cli) -> None:
    assert cli("workflow", "explain", EX).out == "every step completed on its first attempt\n"


NO_GPU = {"why": "does not offer gpu", "peers": [PEER, OTHER, "x", "y", "z"], "count": 1000}


@pytest.mark.parametrize(
    ("jobs", "why"),
    [
        (
            [make_job_document("a", "running"), make_job_document("b", "waiting", needs=["a"])],
            "waiting for a (running)",
        ),
        ([make_job_document("a (1)", job="a"), make_job_document("b", "waiting", needs=["a"], reason="soon")], "soon"),
        (
            [make_job_document("a", "failure"), make_job_document("b", "skipped", needs=["a"])],
            "its dependencies did not succeed: a (failure)",
        ),
        ([make_job_document("b", "skipped")], "its `if` condition was false"),
        (
            [
                make_job_document(
                    "b", "queued", reason="no", refused_by=[{"why": "policy: no", "peers": [PEER], "count": 1}, NO_GPU]
                )
            ],
            "no machine may run it:\nalpha: policy: no\nalpha, beta, x, y, z and 995 more: does not offer gpu",
        ),
        ([make_job_document("b", "queued")], "about to be claimed"),
        ([make_job_document("b", "queued", reason="no company")], "no company"),
        ([make_job_document("b", "failure", reason="exit code 3")], "finished on alpha: exit code 3"),
    ],
)
def test_explains_the_state_of_a_job(jobs: list[Any], why: str) -> None:
    members = {"members": [make_member_document("alpha", PEER), make_member_document("beta", OTHER)], "former": []}
    document = explain_run(make_run_document(jobs), members, jobs[-1]["id"])
    assert [step["why"] for step in document["steps"]] == [why]


def test_queued_job_shows_its_priority_aging() -> None:
    waiting = make_run_document(
        [make_job_document("a", "queued", labels=[], priority_now=2.0), make_job_document("b", "queued", labels=[])]
    )
    document = explain_run(
        {**waiting, "priority": 3.0}, {"members": [make_member_document("alpha", PEER)], "former": []}, None
    )
    assert [step["why"] for step in document["steps"]] == [
        "about to be claimed\npriority raised from 3 to 2 while waiting",
        "about to be claimed",
    ]


def test_run_is_explained_in_the_same_format(cli: Cli, api: FakeExecutionApi) -> None:
    jobs = [
        make_job_document("a"),
        make_job_document("b", "running", step="Compile", attempt=2),
        make_job_document("c", "waiting", needs=["b"]),
    ]
    api.runs = [make_run_document(jobs)]
    lines = cli("workflow", "explain", RUN).lines
    assert lines[0] == "● running  b  attempt 2"
    assert lines[1].startswith("    running on alpha since ")
    assert lines[1].endswith("at step 'Compile', attempt 2 (an earlier one failed or its machine was lost)")
    assert lines[2:] == ["· waiting  c", "    waiting for b (running)"]
    assert cli("workflow", "explain", RUN, "--json").json()["schema"] == "coterie.run-explanation/1"
    assert cli("workflow", "explain", RUN, "nope").code == 5


def test_a_timeline_as_text_svg_and_json(cli: Cli, tmp_path: Path) -> None:
    assert cli("workflow", "timeline", EX).out == "<text>\n"
    assert cli("workflow", "timeline", EX, "--svg").out == "<svg>\n"
    assert cli("workflow", "timeline", EX, "--json").json()["bars"] == []
    result = cli("workflow", "timeline", EX, "--svg", "-o", str(tmp_path / "run.svg"))
    assert (result.out, (tmp_path / "run.svg").read_text()) == ("", "<svg>")
    assert cli("workflow", "timeline", EX, "-o", str(tmp_path / "none" / "run.svg")).code == 2


def test_metrics_as_a_table(cli: Cli, api: FakeExecutionApi) -> None:
    api.metrics = {
        "schema": "coterie.execution-metrics/1",
        "execution": EX,
        "status": "completed",
        "steps": 40,
        "retries": 2,
        "lost": 1,
        "work_s": 9.0,
        "wall_s": 3.0,
        "queue_wait_s": 1.5,
        "queue_wait_max_s": 0.5,
        "parallel_efficiency": 3.0,
        "critical_path": [
            {"step": f"s{number}", "queue_wait_s": 0.2 * number, "duration_s": 1.0} for number in range(25)
        ],
        "critical_path_s": 2.5,
        "by_step": [
            {
                "step": name, "items": items, "duration_p50_s": took, "duration_max_s": took, "queue_wait_p50_s": None,
                "queue_wait_max_s": None, "retries": items - 1, "lost": 0,
            }
            for name, items, took in (("fetch", 1, 1.0), ("load", 3, 2.0), ("never", 1, None))
        ],
        "next": None,
    }  # fmt: skip
    text = cli("workflow", "metrics", EX).out
    assert "3.00 (work / duration)" in text
    assert "2, 1 attempt lost when the daemon stopped" in text
    assert "  s1  1.0 s, waited 0.2 s\n" in text
    assert "  ... and 5 more\n" in text
    rows = [line.split() for line in text.splitlines()]
    assert ["load", "3", "2.0", "s", "2.0", "s", "2"] in rows
    assert rows.index(["load", "3", "2.0", "s", "2.0", "s", "2"]) < rows.index(["fetch", "1.0", "s", "1.0", "s"])
    assert text.endswith("... and 38 more; use --json to see all\n")
    assert cli("workflow", "metrics", EX, "--json").json() == api.metrics


def test_history_does_not_repeat_the_default_skip_reason() -> None:
    entry = {"kind": "skipped", "at": T0, "reason": "skipped by a user"}
    assert format_history_entry(entry)[0].endswith("  skipped by a user")
    assert format_history_entry({**entry, "reason": "hangs"})[0].endswith("  skipped by a user: hangs")
