"""Tests the JavaScript modules behind the run page: graph layout, timeline and log rendering."""

from typing import Any

import pytest

from support.browser import get_browser
from support.dashboard_harness import serve_dashboard
from support.fake_daemon import FakeDaemon

pytestmark = pytest.mark.system

SCRIPTS: list[tuple[str, str, object]] = []
"""The scripts of all tests: a module, a function body in which `it` is that module, and an argument."""


def register_script(module: str, body: str, argument: object = None) -> int:
    """Register a script and return its index in `results`. All scripts run in a single browser visit."""
    SCRIPTS.append((module, body, argument))
    return len(SCRIPTS) - 1


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> list[Any]:
    chromium = get_browser()
    # The Content Security Policy forbids `eval`, so the bodies are inlined into the script.
    parts = [f"async (it, argument) => {{ {body} }}" for _, body, _ in SCRIPTS]
    script = """
        return page.evaluate(async (scripts) => {
            const { src } = document.querySelector("script[type=module]");
            const bodies = [BODIES];
            return Promise.all(scripts.map(async ([module, , argument], number) =>
                bodies[number](await import(new URL(module, src)), argument)));
        }, argument);
    """.replace("BODIES", ",\n".join(parts))
    with serve_dashboard(FakeDaemon(), tmp_path_factory.mktemp("page")) as address:
        values: list[Any] = chromium.visit(address(), script, SCRIPTS)
    return values


def make_job(name: str, *needs: str, cell: str = "", status: str = "success", **fields: object) -> dict[str, object]:
    return {"id": f"{name} ({cell})" if cell else name, "job": name, "needs": needs, "status": status, **fields}


GRAPH = """
    const graph = it.layoutGraph(argument[0], new Set(argument[1]));
    const boxes = graph.boxes.map((box) => {
        const { key, layer, y, height, rows, hiddenCount } = box;
        return { key, layer, y, height, rows: rows.map((row) => row.id), hiddenCount };
    });
    return { ...graph, boxes };
"""


FOUR_JOBS = register_script(
    "run/layout.js",
    GRAPH,
    [
        [
            make_job("publish", "lint", "test", "build"),
            make_job("test", "lint"),
            make_job("build", "lint"),
            make_job("lint"),
        ],
        [],
    ],
)


def test_jobs_are_layered_by_needs_without_redundant_edges(results: list[Any]) -> None:
    graph = results[FOUR_JOBS]
    assert {box["key"]: box["layer"] for box in graph["boxes"]} == {"lint": 0, "test": 1, "build": 1, "publish": 2}
    assert len(graph["lines"]) == 4, "publish already depends on lint through test and build"
    test, build = (next(box for box in graph["boxes"] if box["key"] == key) for key in ("test", "build"))
    assert test["y"] + test["height"] < build["y"] or build["y"] + build["height"] < test["y"]


MATRIX_JOBS = [
    make_job("test", cell=str(number), status="failure" if number == 77 else "queued") for number in range(900)
]
FOLDED = register_script("run/layout.js", GRAPH, [[*MATRIX_JOBS, make_job("after", "test")], []])
UNFOLDED = register_script("run/layout.js", GRAPH, [MATRIX_JOBS, ["test"]])


def test_large_matrix_is_collapsed_with_failures_first(results: list[Any]) -> None:
    folded, unfolded = results[FOLDED]["boxes"][0], results[UNFOLDED]["boxes"][0]
    assert (folded["rows"][0], len(folded["rows"]), folded["hiddenCount"]) == ("test (77)", 5, 895)
    assert (unfolded["rows"][0], len(unfolded["rows"]), unfolded["hiddenCount"]) == ("test (0)", 900, 0)


PARALLEL_JOBS = [make_job(f"job-{number}", "first") for number in range(1000)]
THOUSAND_JOBS = register_script(
    "run/layout.js", GRAPH, [[make_job("first"), *PARALLEL_JOBS, make_job("last", "job-7", "job-999")], []]
)


def test_most_of_a_thousand_parallel_jobs_share_one_box(results: list[Any]) -> None:
    graph = results[THOUSAND_JOBS]
    layers = [box["layer"] for box in graph["boxes"]]
    assert (layers.count(0), layers.count(1), layers.count(2)) == (1, 20, 1)
    assert sum(box["hiddenCount"] for box in graph["boxes"]) == 1000 - 19
    assert graph["height"] < 2000


DECISIONS = register_script(
    "run/waiting.js",
    """
        const { html, render } = await import(new URL("components.js", src));
        return [[], ["deploy"]].map((ids) => {
            const run = { run: "a", jobs: argument, reject_only: ids }, root = document.createElement("div");
            render(html`<${it.Waiting} run=${run} row=${{ inputs: {} }} jobs=${argument} localPeer="you" />`, root);
            const labels = [...root.querySelectorAll("button")].map((button) => button.textContent);
            return ["Approve", "Reject"].filter((label) => labels.includes(label));
        });
    """,
    [make_job("deploy", status="waiting", approvers=["you"], refused_by=[], environments=["production"])],
)


def test_a_person_who_started_a_deployment_can_only_reject_it(results: list[Any]) -> None:
    assert results[DECISIONS] == [["Approve", "Reject"], ["Reject"]]


NAMES = register_script(
    "run/jobnames.js",
    "return [...it.buildShortNames(argument)];",
    [make_job("test", cell="3.11, linux, unit"), make_job("test", cell="3.12, linux, unit"), make_job("lint")],
)


def test_matrix_job_names_show_only_the_values_that_differ(results: list[Any]) -> None:
    assert results[NAMES] == [
        ["test (3.11, linux, unit)", "test (3.11)"],
        ["test (3.12, linux, unit)", "test (3.12)"],
        ["lint", "lint"],
    ]


REUSABLE_JOBS = register_script(
    "run/reusable.js",
    """
        const steps = new Map(argument[1]);
        const jobs = it.expandReusableWorkflows(argument[0], steps);
        return jobs.map(({ id, job, status, reason }) => [id, job, status, reason]);
    """,
    [
        [
            make_job("first"),
            make_job("call", "first", status="failure", reason="one failed"),
            make_job("lost", status="failure", reason="gone"),
        ],
        [
            ["first", []],
            ["call / a", [{"conclusion": "success"}, {"conclusion": "skipped"}]],
            ["call / b", [{"conclusion": "success"}, {"conclusion": "failure", "reason": "exit code 1"}]],
            ["lost / c", [{"conclusion": "success"}]],
        ],
    ],
)


def test_reusable_workflow_jobs_replace_their_caller(results: list[Any]) -> None:
    assert results[REUSABLE_JOBS] == [
        ["first", "first", "success", None],
        ["call / a", "call", "success", ""],
        ["call / b", "call", "failure", "exit code 1"],
        ["lost", "lost", "failure", "gone"],  # retained because no called job explains the failure
        ["lost / c", "lost", "success", ""],
    ]


LISTED_CALLS = register_script(
    "run/reusable.js",
    """
        const jobs = it.expandReusableWorkflows(argument, new Map(argument.map(({ id }) => [id, []])));
        const { layoutGraph } = await import(new URL("run/layout.js", src));
        return layoutGraph(jobs).boxes.flatMap((box) => box.rows.map((row) => [row.id, box.layer]));
    """,
    [
        make_job("first"),
        make_job("call / a", "first"),
        make_job("call / inner / b", "first", "call / a", status="failure"),
        make_job("call / inner", "first", "call / a", "call / inner / b", status="failure"),
        make_job("call", "first", "call / a", "call / inner", status="failure"),
        make_job("last / c", "call"),
        make_job("last", "call", "last / c", status="failure", reason="an output is invalid"),
    ],
)


def test_called_jobs_appear_once_and_precede_the_dependents_of_their_caller(results: list[Any]) -> None:
    expected = [["first", 0], ["call / a", 1], ["call / inner / b", 2], ["last / c", 3], ["last", 4]]
    assert results[LISTED_CALLS] == expected


DISPLAY_NAMES = register_script(
    "run/jobnames.js",
    "return [...it.buildShortNames(argument).values()];",
    [
        *({**make_job("t", cell=f"{python}, linux"), "name": f"Test ({python}, linux)"} for python in ("3.11", "3.12")),
        {**make_job("u", cell="3.12"), "name": "Python 3.12"},
        {**make_job("d", cell="..."), "name": "Deploy"},
        make_job("e", cell="..."),
        make_job("call (x) / unit", cell="1"),
    ],
)


def test_jobs_are_shown_by_their_display_names(results: list[Any]) -> None:
    assert results[DISPLAY_NAMES] == ["Test (3.11)", "Test (3.12)", "Python 3.12", "Deploy", "e", "call (x) / unit (1)"]


GATE_LABELS = register_script(
    "run/jobnames.js",
    "return [it.getMatrixTitle(argument), ...it.buildMatrixLabels(argument).values()];",
    [
        {**make_job("d"), "id": "d (eu) (...)", "name": "d (eu) (approval gate)"},
        {**make_job("d"), "id": "d (us) (approval gate)", "name": "d (us)"},
        make_job("d", cell="asia"),
    ],
)


def test_the_gates_of_a_matrix_are_labelled_with_their_values(results: list[Any]) -> None:
    assert results[GATE_LABELS] == ["d", "eu", "us", "asia"]


def make_finished_job(name: str, started: str, ended: str, *needs: str) -> dict[str, object]:
    return make_job(name, *needs, started_at=f"2026-11-{started}Z", ended_at=f"2026-11-{ended}Z", kept_from=None)


CHART = """
    const chart = it.buildChart(argument, Date.parse(argument.ended_at));
    const placesOf = (row) => [row.job.id, row.isCritical, chart.scale(row.startedMs), chart.scale(row.endedMs)];
    const { rows, idle, ticks, omitted } = chart;
    return { places: rows.map(placesOf), idle: idle.length, ticks: ticks.length, omitted };
"""
TIMELINE = register_script(
    "run/timescale.js",
    CHART,
    {
        "submitted_at": "2026-11-21T20:00:00Z",
        "ended_at": "2026-11-22T08:01:00Z",
        "jobs": [
            make_finished_job("build", "21T20:00:00", "21T20:01:00"),
            make_finished_job("lint", "21T20:00:00", "21T20:00:10"),
            make_finished_job("approved", "22T08:00:00", "22T08:01:00", "build", "lint"),
        ],
    },
)


def test_timeline_compresses_idle_time_and_marks_the_critical_path(results: list[Any]) -> None:
    chart = results[TIMELINE]
    marked = [place[:2] for place in chart["places"]]
    assert (chart["idle"], marked) == (1, [["build", True], ["lint", False], ["approved", True]])
    build, _, approved = (place[2:] for place in chart["places"])
    assert build == [0, pytest.approx(0.475)]
    assert approved == [pytest.approx(0.525), 1]
    assert 2 <= chart["ticks"] <= 14


REUSED_RUN = {
    "run": "merge",
    "submitted_at": "2026-11-21T20:00:00Z",
    "ended_at": "2026-11-21T20:01:00Z",
    "jobs": [
        {**make_finished_job("test", "21T08:00:00", "21T08:01:00"), "reused_from": "original", "approvers": []},
        make_finished_job("deploy", "21T20:00:00", "21T20:01:00", "test"),
    ],
}
REUSED_TIMELINE = register_script("run/timescale.js", CHART, REUSED_RUN)
REUSED_LINKS = register_script(
    "run/job.js",
    """
    const listLinks = (node) => node?.type === "a" ? [node.props.href]
        : [node?.props?.children ?? []].flat(Infinity).flatMap(listLinks);
    return it.JobPage({ run: argument, job: argument.jobs[0], steps: new Map() }).flatMap(listLinks);
    """,
    REUSED_RUN,
)
REUSED_GRAPH = register_script(
    "run/graph.js",
    """
    const { html, render } = await import(new URL("components.js", src));
    const root = document.createElement("div");
    render(html`<${it.Graph} ...${argument} />`, root);
    return [...root.querySelectorAll(".duration")].map((node) => node.textContent);
    """,
    REUSED_RUN,
)


def test_the_graph_marks_a_reused_job(results: list[Any]) -> None:
    assert [text == "reused" for text in results[REUSED_GRAPH]] == [True, False]


def test_timeline_does_not_start_at_the_original_of_a_reused_job(results: list[Any]) -> None:
    assert sorted(results[REUSED_TIMELINE]["places"]) == [["deploy", True, 0, 1], ["test", True, 0, 0]]


def test_the_page_of_a_reused_job_links_to_the_original(results: list[Any]) -> None:
    assert any("/runs/original" in link for link in results[REUSED_LINKS])


QUEUED = register_script(
    "run/timescale.js",
    CHART,
    {
        "submitted_at": "2026-11-21T20:00:00Z",
        "ended_at": "2026-11-21T20:10:00Z",
        "jobs": [
            make_finished_job("build", "21T20:00:00", "21T20:00:05"),
            *(make_job("test", "build", cell=str(cell), status="queued", started_at=None) for cell in range(300)),
        ],
    },
)


def test_queued_jobs_do_not_hide_finished_jobs(results: list[Any]) -> None:
    chart = results[QUEUED]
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
PARSED_LINES = register_script(
    "log/text.js",
    "return argument.map((line) => it.parseLine(line).parts.map(({ text, classes }) => [text, classes]));",
    [f"2026-11-21T14:31:00.123Z {line}" for line in LINES],
)


def test_log_line_keeps_colors_and_drops_other_control_sequences(results: list[Any]) -> None:
    assert results[PARSED_LINES] == list(LINES.values())


HIGHLIGHTED = register_script(
    "log/text.js",
    """
        const line = it.parseLine(argument);
        return [line, it.highlight(line.parts, "try").filter((part) => part.isHighlighted).map((part) => part.text)];
    """,
    "2026-11-21T14:31:00.123Z ##[error]See https://example.org/a, and TRY again",
)


def test_parses_markers_links_and_search_matches(results: list[Any]) -> None:
    line, matches = results[HIGHLIGHTED]
    assert (line["time"], line["kind"], line["omittedChars"]) == ("14:31:00.123", "error", 0)
    assert [part["href"] for part in line["parts"]] == [None, "https://example.org/a", None]
    assert matches == ["TRY"]


# Compare the chunks with a line-by-line computation, for nested folds and for folds at chunk boundaries.
WRONG_CHUNKS = register_script(
    "log/sections.js",
    """
        const folds = [[1, 4], [150, 420], [160, 200], [201, 203], [300, 301], [600, 850], [990, 1000]]
            .map(([from, to]) => ({ from, to }));
        const linesOf = ({ from, to }) => Array.from({ length: to - from + 1 }, (_, index) => from + index);
        const wrong = [];
        for (let choice = 0; choice < 2 ** folds.length; choice++) {
            const open = new Set(folds.filter((_, bit) => choice & (1 << bit)).map((fold) => fold.from));
            const seen = it.buildChunks([1, 1000], folds, open).flatMap((chunk) => (chunk.fold ? [] : linesOf(chunk)));
            const isSeen = (line) => folds.every(({ from, to }) =>
                line < from || line > to || (line !== from && open.has(from)));
            if (seen.join() !== linesOf({ from: 1, to: 1000 }).filter(isSeen).join()) wrong.push(choice);
        }
        return wrong;
    """,
)


def test_each_visible_log_line_is_in_exactly_one_chunk(results: list[Any]) -> None:
    assert results[WRONG_CHUNKS] == []


WINDOWS = register_script(
    "log/sections.js",
    "return [1, 1_500_000, 3_000_000].map((centre) => it.getLineWindow({ from: 5, to: 3_000_000 }, centre));",
)


def test_huge_section_renders_only_a_window(results: list[Any]) -> None:
    assert results[WINDOWS] == [[5, 200_004], [1_400_000, 1_599_999], [2_800_001, 3_000_000]]


FOR_PEOPLE = register_script(
    "api.js",
    "return argument.map(([key, text]) => it.omitCommands(key, text));",
    [
        ("reason", "waiting for approval by desk or @ada for prod: coterie approve abc123"),
        ("why", "waiting for approval by desk for prod: coterie approve abc123"),
        ("title", "Document: coterie approve abc123"),
        ("hint", "see: coterie status abc123"),
        ("hint", "check `coterie peer list`"),
        ("hint", "ask another approver"),
    ],
)


def test_people_are_not_told_to_run_commands(results: list[Any]) -> None:
    assert results[FOR_PEOPLE] == [
        "waiting for approval by desk or @ada for prod",
        "waiting for approval by desk for prod",
        "Document: coterie approve abc123",
        "",
        "ask a teammate who has a machine: check `coterie peer list`",
        "ask another approver",
    ]


FOUND_JOBS = register_script(
    "run/jobnames.js",
    "return argument[1].map((id) => it.findJob(argument[0], id)?.id ?? null);",
    [
        [make_job("a", cell="..."), make_job("b", cell="approval gate"), make_job("c"), make_job("d", cell="1")],
        ["a", "b", "c (approval gate)", "d (...)", "e", None],
    ],
)


def test_the_page_of_a_job_follows_it_through_its_approval(results: list[Any]) -> None:
    assert results[FOUND_JOBS] == ["a (...)", "b (approval gate)", "c", "d (1)", None, None]


QUEUED_RUNS = register_script(
    "components.js",
    'return argument.map((jobs) => it.getRunStatus({ status: "queued", jobs }));',
    [{"waiting": 1}, {"waiting": 1, "queued": 1}],
)


def test_a_run_whose_first_job_needs_approval_is_waiting(results: list[Any]) -> None:
    assert results[QUEUED_RUNS] == ["waiting", "queued"]
