"""Renders a run's timeline as text or SVG, with a bar for each attempt and for the queue wait before it."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

from coterie.engine.pictures.labels import DOCUMENT_STYLE, cells, cut, duration, padded, printable, sign_of

COLUMNS: Final = 80
ROWS_MAX: Final = 200
"""Maximum number of steps in a timeline. The longest steps are shown, ordered by start time."""

BARS_SHOWN_MAX: Final = 50
"""Maximum number of attempts drawn per step. The latest attempts are shown."""


_ASCII: Final = str.maketrans("░█▒…–·�│", ".=x~-.?|")
TICKS_MAX: Final = 10
HOUR_MS: Final = 3_600_000
ROUND_MS: Final = (
    *(1, 2, 5, 10, 20, 50, 100, 200, 500),
    *(1000 * seconds for seconds in (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800)),
)
NAME_PX: Final = 190
CHART_PX: Final = 720
TIME_PX: Final = 150
ROW_PX: Final = 28
TOP_PX: Final = 84
SIGN_PX_MIN: Final = 16
"""Minimum width of a bar that can hold a state icon."""


@dataclass(frozen=True, slots=True)
class Bar:
    """One attempt of a step. Times are milliseconds on any clock, or None if the event has not happened yet.

    `state` is the attempt's current or final StepState, or the conclusion of a GitHub Actions job.
    """

    step: str
    attempt: int
    ready_ms: int | None
    started_ms: int | None
    ended_ms: int | None
    state: str


@dataclass(frozen=True, slots=True)
class Row:
    """A step and its attempts, in order. If the step is unfinished, `ended_ms` is the current time."""

    step: str
    bars: Sequence[Bar]
    began_ms: int
    ended_ms: int

    @property
    def state(self) -> str:
        """The state of the latest attempt."""
        return self.bars[-1].state

    @property
    def ran_ms(self) -> int:
        """The total running time of all attempts."""
        intervals = ((bar.started_ms, end_of(bar, self.ended_ms)) for bar in self.bars)
        return sum(max(0, ended - started) for started, ended in intervals if started is not None)

    @property
    def told(self) -> str:
        """The step's running time and number of attempts as text, or its state if it never started."""
        if all(bar.started_ms is None for bar in self.bars):
            return self.state
        attempts = self.bars[-1].attempt
        return f"{duration(self.ran_ms)}{f', {attempts} attempts' if attempts > 1 else ''}"


@dataclass(frozen=True, slots=True)
class Chart:
    """Rows on a shared time axis from `start_ms` to `end_ms`.

    `hidden_count` is the number of steps omitted for space; `pending_count` is the number that are not ready yet.
    """

    rows: Sequence[Row]
    start_ms: int
    end_ms: int
    left_out: int
    unseen: int

    @property
    def span_ms(self) -> int:
        """The time from the earliest start to the latest end."""
        return max(1, self.end_ms - self.start_ms)


def timeline_text(bars: Iterable[Bar], now_ms: int, columns: int = COLUMNS, ascii_only: bool = False) -> str:
    """Render one line per step: ░ queued, █ running, ▒ failed or cancelled. Unfinished bars end at `now_ms`.

    The output is at least 60 columns wide. The last lines report omitted steps.
    """
    chart = chart_of(bars, now_ms)
    names = [cut(printable(row.step), max(columns, 60) // 3) for row in chart.rows]
    name_width = max(map(cells, names), default=0)
    statuses = [f"{row.state} {row.told}" if row.told != row.state else row.state for row in chart.rows]
    bar_width = max(columns, 60) - name_width - max(map(len, statuses), default=0) - 6
    lines = [
        f"{padded(name, name_width)}  {_cells_of(row, chart, bar_width)}  {_sign(row.state, ascii_only)} {status}"
        for name, row, status in zip(names, chart.rows, statuses, strict=True)
    ]
    if chart.rows:
        end = duration(chart.span_ms)
        lines.append(f"{' ' * name_width}  0{end.rjust(max(bar_width - 1, len(end)))}")
        lines.append("░ queued  █ running  ▒ failed or cancelled")
    lines += left_out(chart) if chart.rows else [summary(chart), *left_out(chart)]
    output = "\n".join(line.rstrip() for line in lines) + "\n"
    return output.translate(_ASCII).encode("ascii", "replace").decode() if ascii_only else output


def chart_of(bars: Iterable[Bar], now_ms: int) -> Chart:
    """Build a chart of at most ROWS_MAX steps."""
    by_step: dict[str, list[Bar]] = {}
    for bar in bars:
        by_step.setdefault(bar.step, []).append(bar)
    rows = [row for step, step_bars in by_step.items() if (row := _row(step, step_bars, now_ms)) is not None]
    start = min((row.began_ms for row in rows), default=now_ms)
    end = max((row.ended_ms for row in rows), default=now_ms)
    longest = sorted(rows, key=lambda row: row.began_ms - row.ended_ms)[:ROWS_MAX]
    shown = sorted(longest, key=lambda row: row.began_ms)
    return Chart(shown, start, end, len(rows) - len(shown), len(by_step) - len(rows))


def _row(step: str, bars: list[Bar], now_ms: int) -> Row | None:
    ordered = sorted(bars, key=lambda bar: bar.attempt)[-BARS_SHOWN_MAX:]
    starts = [begin_of(bar) for bar in ordered]
    start_times = [start for start in starts if start is not None]
    if not start_times:
        return None
    ends = [end_of(bar, now_ms) for bar in ordered if begin_of(bar) is not None]
    return Row(step, ordered, min(start_times), max(*ends, *start_times))


def begin_of(bar: Bar) -> int | None:
    """Return the time at which the step became ready or, if that is unknown, started."""
    return bar.ready_ms if bar.ready_ms is not None else bar.started_ms


def _cells_of(row: Row, chart: Chart, width: int) -> str:
    chars = [" "] * width

    def fill(start_ms: int, end_ms: int, char: str) -> None:
        first = min(width - 1, (start_ms - chart.start_ms) * width // chart.span_ms)
        last = max(first + 1, round((end_ms - chart.start_ms) * width / chart.span_ms))
        chars[first:last] = char * (min(last, width) - first)

    for bar in row.bars:
        end, queued_ms = end_of(bar, row.ended_ms), begin_of(bar)
        wait_end_ms = end if bar.started_ms is None else bar.started_ms
        if queued_ms is not None and queued_ms < wait_end_ms:
            fill(queued_ms, wait_end_ms, "░")
        if bar.started_ms is not None:
            fill(bar.started_ms, max(end, bar.started_ms), "▒" if failed(bar) else "█")
    return "".join(chars)


def end_of(bar: Bar, now_ms: int) -> int:
    """Return the time at which the attempt finished, or `now_ms` if it is unfinished."""
    return now_ms if bar.ended_ms is None else bar.ended_ms


def failed(bar: Bar) -> bool:
    """Return whether the attempt failed or was cancelled."""
    return bar.state in ("failed", "failure", "cancelled")


def _sign(state: str, ascii_only: bool) -> str:
    return sign_of(state).ascii if ascii_only else sign_of(state).text


def summary(chart: Chart) -> str:
    """Return a one-line summary of the timeline."""
    return f"{len(chart.rows):,} steps in {duration(chart.span_ms)}" if chart.rows else "no steps have started"


def left_out(chart: Chart) -> list[str]:
    """Return lines that describe the steps missing from the chart."""
    lines: list[str] = []
    if chart.left_out:
        lines.append(f"… and {chart.left_out:,} shorter steps")
    if chart.unseen:
        lines.append(f"{chart.unseen:,} not ready yet")
    return lines


def timeline_svg(bars: Iterable[Bar], now_ms: int, title: str = "Timeline") -> str:
    """Render the timeline as SVG, with a bar for each attempt and a lighter one for its queue wait."""
    chart = chart_of(bars, now_ms)
    width, height = NAME_PX + CHART_PX + TIME_PX, TOP_PX + len(chart.rows) * ROW_PX + 24
    name, description = escape(printable(title)), escape("; ".join([summary(chart), *left_out(chart)]))
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}"'
        ' role="img" aria-labelledby="title desc">',
        f'<title id="title">{name}</title>',
        f'<desc id="desc">One row per step and one bar per attempt; lighter bars are queue time. {description}</desc>',
        f"<style>{DOCUMENT_STYLE}</style>",
        '<rect class="page" width="100%" height="100%"/>',
        f'<text class="heading" x="24" y="30">{name}<tspan class="quiet" dx="12">{description}</tspan></text>',
        *_ticks(chart, height),
        *(_svg_row(row, chart, TOP_PX + index * ROW_PX) for index, row in enumerate(chart.rows)),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"


def _ticks(chart: Chart, height: int) -> list[str]:
    if not chart.rows:
        return []
    interval_ms = _tick_ms(chart.span_ms)
    elements: list[str] = []
    for offset_ms in range(0, chart.span_ms + 1, interval_ms):
        x = NAME_PX + _px(offset_ms, chart)
        elements.append(f'<path class="grid" d="M{x:.1f} {TOP_PX - 14}V{height - 16}"/>')
        elements.append(
            f'<text class="quiet" x="{x:.1f}" y="{TOP_PX - 20}" text-anchor="middle">{duration(offset_ms)}</text>'
        )
    return elements


def _tick_ms(span_ms: int) -> int:
    """Return the smallest round interval that divides the span into at most TICKS_MAX ticks."""
    interval_ms = next((candidate for candidate in ROUND_MS if span_ms / candidate <= TICKS_MAX), None)
    return interval_ms or HOUR_MS * -(-span_ms // (HOUR_MS * TICKS_MAX))


def _svg_row(row: Row, chart: Chart, y: int) -> str:
    name, state = printable(row.step), printable(row.state)
    css_class = _kind(state)
    elements = [f'<g class="{css_class}"><title>{escape(name)}: {escape(state)}, {escape(row.told)}</title>']
    icon = sign_of(row.state)
    filled = " filled" if icon.filled else ""
    elements.append(f'<path class="sign{filled}" transform="translate(28 {y + 9})" d="{icon.path}"/>')
    elements.append(f'<text x="42" y="{y + 13}">{escape(cut(name, 18))}</text>')
    elements += [_svg_bar(bar, start_ms, row, chart, y) for bar in row.bars if (start_ms := begin_of(bar)) is not None]
    end_x = NAME_PX + _px(row.ended_ms - chart.start_ms, chart) + 8
    elements.append(f'<text class="quiet" x="{end_x:.1f}" y="{y + 13}">{escape(row.told)}</text></g>')
    return "".join(elements)


def _svg_bar(bar: Bar, start_ms: int, row: Row, chart: Chart, y: int) -> str:
    end = end_of(bar, row.ended_ms)
    tooltip = f"{printable(row.step)}, attempt {bar.attempt}: {printable(bar.state)}"
    markup = f'<g class="{_kind(bar.state)}"><title>{escape(tooltip)}</title>'
    markup += _rect("wait", start_ms, end if bar.started_ms is None else bar.started_ms, chart, y)
    if bar.started_ms is not None:
        markup += _rect("bar", bar.started_ms, end, chart, y)
        if failed(bar) and _px(end - bar.started_ms, chart) >= SIGN_PX_MIN:
            middle = NAME_PX + _px((bar.started_ms + end) / 2 - chart.start_ms, chart)
            markup += (
                f'<path class="on-bar" transform="translate({middle:.1f} {y + 9})" d="{sign_of(bar.state).path}"/>'
            )
    return markup + "</g>"


def _px(ms: float, chart: Chart) -> float:
    return ms * CHART_PX / chart.span_ms


def _kind(state: str) -> str:
    return f"state-{state}" if state.isascii() and state.isalpha() else "state-pending"


def _rect(kind: str, start_ms: int, end_ms: int, chart: Chart, y: int) -> str:
    if kind == "wait" and end_ms <= start_ms:
        return ""
    x = NAME_PX + _px(start_ms - chart.start_ms, chart)
    width = max(1.5, _px(end_ms - start_ms, chart) - (1 if kind == "bar" else 0))
    return f'<rect class="{kind}" x="{x:.1f}" y="{y}" width="{width:.1f}" height="18" rx="2"/>'
