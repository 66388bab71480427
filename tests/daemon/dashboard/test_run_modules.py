"""Tests what the page of a run computes before it draws: graphs, times, and the lines of logs to show."""

from typing import Any

import pytest

from support.browser import get_browser
from support.dashboard_harness import serve_dashboard
from support.fake_daemon import FakeDaemon

QUESTIONS: list[tuple[str, str, object]] = []
"""The questions of all tests: a module, the body of a function in which `it` is the module, and its argument."""


def ask(module: str, body: str, argument: object = None) -> int:
    """Adds a question, and gives its place among the answers: a browser answers all of them at once."""
    QUESTIONS.append((module, body, argument))
    return len(QUESTIONS) - 1


@pytest.fixture(scope="module")
def answers(tmp_path_factory: pytest.TempPathFactory) -> list[Any]:
    chromium = get_browser()
    # The page itself turns no text into code.
    parts = [f"async (it, argument) => {{ {body} }}" for _, body, _ in QUESTIONS]
    script = """
        return page.evaluate(async (questions) => {
            const { src } = document.querySelector("script[type=module]");
            const bodies = [BODIES];
            return Promise.all(questions.map(async ([module, , argument], number) =>
                bodies[number](await import(new URL(module, src)), argument)));
        }, argument);
    """.replace("BODIES", ",\n".join(parts))
    with serve_dashboard(FakeDaemon(), tmp_path_factory.mktemp("page")) as address:
        answered: list[Any] = chromium.visit(address(), script, QUESTIONS)
    return answered


def job(name: str, *needs: str, cell: str = "", status: str = "success", **more: object) -> dict[str, object]:
    return {"id": f"{name} ({cell})" if cell else name, "job": name, "needs": needs, "status": status, **more}


GRAPH = """
    const graph = it.layoutGraph(argument[0], new Set(argument[1]));
    const boxes = graph.boxes.map((box) => {
        const { key, layer, y, height, rows, hiddenCount } = box;
        return { key, layer, y, height, rows: rows.map((row) => row.id), hiddenCount };
    });
    return { ...graph, boxes };
"""


FOUR_JOBS = ask(
    "run/layout.js",
    GRAPH,
    [[job("publish", "lint", "test", "build"), job("test", "lint"), job("build", "lint"), job("lint")], []],
)


def test_jobs_stand_behind_what_they_need_and_lines_say_nothing_twice(answers: list[Any]) -> None:
    graph = answers[FOUR_JOBS]
    assert {box["key"]: box["layer"] for box in graph["boxes"]} == {"lint": 0, "test": 1, "build": 1, "publish": 2}
    assert len(graph["lines"]) == 4, "publish needs lint by test and build already"
    test, build = (next(box for box in graph["boxes"] if box["key"] == key) for key in ("test", "build"))
    assert test["y"] + test["height"] < build["y"] or build["y"] + build["height"] < test["y"]


CELLS = [job("test", cell=str(number), status="failure" if number == 77 else "queued") for number in range(900)]
FOLDED = ask("run/layout.js", GRAPH, [[*CELLS, job("after", "test")], []])
UNFOLDED = ask("run/layout.js", GRAPH, [CELLS, ["test"]])


def test_a_large_matrix_folds_and_shows_what_failed_first(answers: list[Any]) -> None:
    folded, unfolded = answers[FOLDED]["boxes"][0], answers[UNFOLDED]["boxes"][0]
    assert (folded["rows"][0], len(folded["rows"]), folded["hiddenCount"]) == ("test (77)", 5, 895)
    assert (unfolded["rows"][0], len(unfolded["rows"]), unfolded["hiddenCount"]) == ("test (0)", 900, 0)


SIDE_BY_SIDE = [job(f"job-{number}", "first") for number in range(1000)]
A_THOUSAND = ask("run/layout.js", GRAPH, [[job("first"), *SIDE_BY_SIDE, job("last", "job-7", "job-999")], []])


def test_of_a_thousand_jobs_side_by_side_most_share_a_box(answers: list[Any]) -> None:
    graph = answers[A_THOUSAND]
    layers = [box["layer"] for box in graph["boxes"]]
    assert (layers.count(0), layers.count(1), layers.count(2)) == (1, 20, 1)
    assert sum(box["hiddenCount"] for box in graph["boxes"]) == 1000 - 19
    assert graph["height"] < 2000


NAMES = ask(
    "run/jobnames.js",
    "return [...it.buildShortNames(argument)];",
    [job("test", cell="3.11, linux, unit"), job("test", cell="3.12, linux, unit"), job("lint")],
)


def test_cells_are_told_apart_by_what_differs(answers: list[Any]) -> None:
    assert answers[NAMES] == [
        ["test (3.11, linux, unit)", "test (3.11)"],
        ["test (3.12, linux, unit)", "test (3.12)"],
        ["lint", "lint"],
    ]


CALLED = ask(
    "run/reusable.js",
    """
        const steps = new Map(argument[1]);
        const jobs = it.expandReusableWorkflows(argument[0], steps);
        return jobs.map(({ id, job, status, reason }) => [id, job, status, reason]);
    """,
    [
        [
            job("first"),
            job("call", "first", status="failure", reason="one failed"),
            job("lost", status="failure", reason="gone"),
        ],
        [
            ["first", []],
            ["call / a", [{"conclusion": "success"}, {"conclusion": "skipped"}]],
            ["call / b", [{"conclusion": "success"}, {"conclusion": "failure", "reason": "exit code 1"}]],
            ["lost / c", [{"conclusion": "success"}]],
        ],
    ],
)


def test_the_jobs_of_a_called_workflow_stand_for_the_one_that_called_it(answers: list[Any]) -> None:
    assert answers[CALLED] == [
        ["first", "first", "success", None],
        ["call / a", "call", "success", ""],
        ["call / b", "call", "failure", "exit code 1"],
        ["lost", "lost", "failure", "gone"],  # nothing below it says why
        ["lost / c", "lost", "success", ""],
    ]


def ran(name: str, began: str, ended: str, *needs: str) -> dict[str, object]:
    return job(name, *needs, started_at=f"2026-11-{began}Z", ended_at=f"2026-11-{ended}Z", kept_from=None)


CHART = """
    const chart = it.buildChart(argument, Date.parse(argument.ended_at));
    const placesOf = (row) => [row.job.id, row.isCritical, chart.scale(row.startedMs), chart.scale(row.endedMs)];
    const { rows, idle, ticks, omitted } = chart;
    return { places: rows.map(placesOf), idle: idle.length, ticks: ticks.length, omitted };
"""
TIMELINE = ask(
    "run/timescale.js",
    CHART,
    {
        "submitted_at": "2026-11-21T20:00:00Z",
        "ended_at": "2026-11-22T08:01:00Z",
        "jobs": [
            ran("build", "21T20:00:00", "21T20:01:00"),
            ran("lint", "21T20:00:00", "21T20:00:10"),
            ran("approved", "22T08:00:00", "22T08:01:00", "build", "lint"),
        ],
    },
)


def test_the_timeline_squeezes_the_night_and_marks_what_took_the_time(answers: list[Any]) -> None:
    chart = answers[TIMELINE]
    marked = [place[:2] for place in chart["places"]]
    assert (chart["idle"], marked) == (1, [["build", True], ["lint", False], ["approved", True]])
    build, _, approved = (place[2:] for place in chart["places"])
    assert build == [0, pytest.approx(0.475)]
    assert approved == [pytest.approx(0.525), 1]
    assert 2 <= chart["ticks"] <= 14


QUEUED = ask(
    "run/timescale.js",
    CHART,
    {
        "submitted_at": "2026-11-21T20:00:00Z",
        "ended_at": "2026-11-21T20:10:00Z",
        "jobs": [
            ran("build", "21T20:00:00", "21T20:00:05"),
            *(job("test", "build", cell=str(cell), status="queued", started_at=None) for cell in range(300)),
        ],
    },
)


def test_jobs_that_wait_for_a_machine_hide_none_that_ran(answers: list[Any]) -> None:
    chart = answers[QUEUED]
    assert (chart["places"][0][0], len(chart["places"]), chart["omitted"]) == ("build", 11, 290)


ESCAPE = "\x1b"
LINES: dict[str, list[list[str]]] = {
    f"{ESCAPE}[1;31mred{ESCAPE}[0m plain": [["red", "bold ink-red"], [" plain", ""]],
    f"{ESCAPE}[38;5;196mred{ESCAPE}[39m{ESCAPE}[38;2;0;200;0mgreen": [["red", "ink-red"], ["green", "ink-green"]],
    f"{ESCAPE}]0;a title\x07{ESCAPE}[2J{ESCAPE}[Hkept\x00\x08": [["kept", ""]],
    f"{ESCAPE}]8;;https://example.org{ESCAPE}\\link{ESCAPE}]8;;{ESCAPE}\\": [["link", ""]],
    "10%\r50%\r100%\r": [["100%", ""]],
    "\u202etxt.exe\u2066": [["txt.exe", ""]],
    "<b>&amp;</b>": [["<b>&amp;</b>", ""]],
}
READ = ask(
    "log/text.js",
    "return argument.map((line) => it.parseLine(line).parts.map(({ text, classes }) => [text, classes]));",
    [f"2026-11-21T14:31:00.123Z {line}" for line in LINES],
)


def test_a_line_keeps_its_colours_and_no_other_commands(answers: list[Any]) -> None:
    assert answers[READ] == list(LINES.values())


MARKED = ask(
    "log/text.js",
    """
        const line = it.parseLine(argument);
        return [line, it.highlight(line.parts, "try").filter((part) => part.isHighlighted).map((part) => part.text)];
    """,
    "2026-11-21T14:31:00.123Z ##[error]See https://example.org/a, and TRY again",
)


def test_markers_addresses_and_found_texts_are_told(answers: list[Any]) -> None:
    line, found = answers[MARKED]
    assert (line["time"], line["kind"], line["omittedChars"]) == ("14:31:00.123", "error", 0)
    assert [part["href"] for part in line["parts"]] == [None, "https://example.org/a", None]
    assert found == ["TRY"]


# Nested folds, some open, at the borders of pieces too: told line by line what has to be seen.
WRONG_PIECES = ask(
    "log/sections.js",
    """
        const folds = [[1, 4], [150, 420], [160, 200], [201, 203], [300, 301], [600, 850], [990, 1000]]
            .map(([from, to]) => ({ from, to }));
        const linesOf = ({ from, to }) => Array.from({ length: to - from + 1 }, (_, index) => from + index);
        const wrong = [];
        for (let choice = 0; choice < 2 ** folds.length; choice++) {
            const open = new Set(folds.filter((_, bit) => choice & (1 << bit)).map((fold) => fold.from));
            const seen = it.buildChunks([1, 1000], folds, open).flatMap((piece) => (piece.fold ? [] : linesOf(piece)));
            const isSeen = (line) => folds.every(({ from, to }) =>
                line < from || line > to || (line !== from && open.has(from)));
            if (seen.join() !== linesOf({ from: 1, to: 1000 }).filter(isSeen).join()) wrong.push(choice);
        }
        return wrong;
    """,
)


def test_every_line_of_a_log_is_in_one_piece_unless_a_closed_fold_has_it(answers: list[Any]) -> None:
    assert answers[WRONG_PIECES] == []


WINDOWS = ask(
    "log/sections.js",
    "return [1, 1_500_000, 3_000_000].map((centre) => it.getLineWindow({ from: 5, to: 3_000_000 }, centre));",
)


def test_of_a_section_of_millions_of_lines_a_window_is_drawn(answers: list[Any]) -> None:
    assert answers[WINDOWS] == [[5, 200_004], [1_400_000, 1_599_999], [2_800_001, 3_000_000]]
