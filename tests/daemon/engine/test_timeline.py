"""Tests for rendering execution timelines as text and SVG."""

from functools import partial
from xml.etree import ElementTree

import pytest

from coterie.engine.rendering.labels import measure_width
from coterie.engine.rendering.timeline import (
    BARS_SHOWN_MAX,
    CHART_PX,
    NAME_PX,
    ROWS_MAX,
    AttemptBar,
    render_timeline_svg,
    render_timeline_text,
)
from support.growth import has_linear_line_count

SVG = "{http://www.w3.org/2000/svg}"
RETRIED = [
    AttemptBar("fetch", 2, 4000, 5000, 10_000, "completed"),
    AttemptBar("fetch", 1, 0, 0, 2000, "failed"),
    AttemptBar("later", 1, 10_000, 10_000, None, "running"),
    AttemptBar("queued", 1, 10_000, None, None, "ready"),
    AttemptBar("never", 1, None, None, None, "pending"),
    AttemptBar("off", 1, 5000, None, 5000, "skipped"),
]


def lines(bars: list[AttemptBar], now_ms: int, columns: int = 80) -> dict[str, str]:
    """Return the rendered line of each step, by step name."""
    actual: dict[str, str] = {}
    for line in render_timeline_text(bars, now_ms, columns).splitlines():
        name, _, rest = line.partition(" ")
        actual[name] = rest
    return actual


def test_bars_match_attempt_times() -> None:
    bars = [AttemptBar("a", 1, 0, 0, 500, "completed"), AttemptBar("b", 1, 500, 750, 1000, "completed")]
    actual = lines(bars, now_ms=1000)
    first, second = (actual[name].index("█") for name in "ab")
    width = actual["a"].count("█") * 2
    assert actual["a"][:first].isspace()
    assert abs(second - first - width * 0.75) <= 1
    assert abs(actual["b"].count("░") - width / 4) <= 1
    assert actual["a"].endswith("✓ completed 500 ms")


def test_retries_failures_and_waits_are_visible() -> None:
    actual = lines(RETRIED, now_ms=20_000)
    assert "▒" in actual["fetch"]
    assert actual["fetch"].index("▒") < actual["fetch"].index("░") < actual["fetch"].index("█")
    assert actual["fetch"].endswith("✓ completed 7.0 s, 2 attempts")
    assert actual["later"].endswith("● running 10.0 s")
    assert "█" not in actual["queued"]
    assert actual["queued"].endswith("○ ready")
    assert actual["off"].endswith("– skipped")
    assert "never" not in actual
    assert render_timeline_text(RETRIED, 20_000).splitlines()[-1] == "1 not ready yet"


def test_steps_are_ordered_by_start_time() -> None:
    rendered = render_timeline_text(
        [AttemptBar("b", 1, 5, 5, 6, "completed"), AttemptBar("a", 1, 1, 2, 3, "completed")], 10
    )
    assert [line.split()[0] for line in rendered.splitlines()[:2]] == ["a", "b"]


@pytest.mark.parametrize("columns", [20, 60, 80, 200])
@pytest.mark.parametrize("ascii_only", [False, True])
def test_text_fits_the_column_limit(columns: int, ascii_only: bool) -> None:
    bars = [AttemptBar("名前" * 50, 1, 0, 3, 90_000_000, "completed"), AttemptBar("x\x1b[31m", 7, 1, 1, 1, "odd state")]
    rendered = render_timeline_text(bars, 100_000_000, columns, ascii_only)
    assert all(measure_width(line) <= max(columns, 60) for line in rendered.splitlines())
    assert "\x1b" not in rendered
    assert not ascii_only or rendered.isascii()


def test_empty_timeline() -> None:
    assert render_timeline_text([], 0) == "no steps have started\n"
    assert (
        render_timeline_text([AttemptBar("a", 1, None, None, None, "pending")], 0)
        == "no steps have started\n1 not ready yet\n"
    )
    assert "no steps have started" in render_timeline_svg([], 0)


def test_a_run_of_no_length_is_drawn() -> None:
    assert "█" in render_timeline_text([AttemptBar("a", 1, 5, 5, 5, "completed")], 5)
    ElementTree.fromstring(render_timeline_svg([AttemptBar("a", 1, 5, 5, 5, "completed")], 5))


def rects(root: ElementTree.Element, kind: str) -> list[tuple[float, float]]:
    actual = [element for element in root.iter(f"{SVG}rect") if element.get("class") == kind]
    return [(float(element.get("x", "")), float(element.get("width", ""))) for element in actual]


def test_svg_has_a_bar_for_each_attempt_and_a_lighter_one_for_each_wait() -> None:
    root = ElementTree.fromstring(render_timeline_svg(RETRIED, 20_000, "A & B"))
    assert root.findtext(f"{SVG}title") == "A & B"
    bars, waits = rects(root, "bar"), rects(root, "wait")
    assert [x for x, _ in bars] == [NAME_PX, NAME_PX + CHART_PX / 4, NAME_PX + CHART_PX / 2]
    assert [x for x, _ in waits] == [NAME_PX + CHART_PX / 5, NAME_PX + CHART_PX / 2]
    states = [element.get("class") for element in root.iter(f"{SVG}g")]
    assert states.count("state-failed") == 1
    titles = [element.text for element in root.iter(f"{SVG}title")]
    assert "fetch, attempt 1: failed" in titles
    assert any(element.get("class") == "on-bar" for element in root.iter(f"{SVG}path"))


def test_svg_ticks_are_round_and_few() -> None:
    for span in (7, 950, 61_000, 3_600_000, 400_000_000):
        root = ElementTree.fromstring(render_timeline_svg([AttemptBar("a", 1, 0, 0, span, "completed")], span))
        ticks = [element for element in root.iter(f"{SVG}path") if element.get("class") == "grid"]
        assert 2 <= len(ticks) <= 11


def test_names_are_escaped() -> None:
    hostile = "</text><script>alert(1)</script>\x00"
    root = ElementTree.fromstring(render_timeline_svg([AttemptBar(hostile, 1, 0, 1, 2, hostile)], 3, hostile))
    assert not list(root.iter(f"{SVG}script"))


@pytest.mark.slow
def test_shows_only_the_longest_steps_and_latest_attempts() -> None:
    many = [AttemptBar(f"s{n}", 1, n, n, n + n, "completed") for n in range(10_000)]
    rendered, picture = render_timeline_text(many, 20_000), render_timeline_svg(many, 20_000)
    for render in (render_timeline_text, render_timeline_svg):
        assert has_linear_line_count(lambda count, render=render: partial(render, many[:count], 20_000), 1_000)
    assert rendered.splitlines()[-1] == f"… and {10_000 - ROWS_MAX:,} shorter steps"
    assert rendered.startswith("s9800 ")
    assert "9,800 shorter steps" in picture
    attempts = [AttemptBar("a", n, n * 10, n * 10, n * 10 + 5, "failed") for n in range(1, 1001)]
    assert len(rects(ElementTree.fromstring(render_timeline_svg(attempts, 20_000)), "bar")) == BARS_SHOWN_MAX
    assert "1000 attempts" in render_timeline_text(attempts, 20_000)
