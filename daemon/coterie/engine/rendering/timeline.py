"""Renders a run's timeline as text or SVG, with a bar for each attempt and for the queue wait before it."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

from coterie.engine.rendering.labels import (
    DOCUMENT_STYLE,
    format_duration,
    get_state_icon,
    measure_width,
    pad_to_width,
    sanitize_label,
    truncate_to_width,
)

COLUMNS: Final = 80
ROWS_MAX: Final = 200
"""Maximum number of steps in a timeline. The longest steps are shown, ordered by start time."""

BARS_SHOWN_MAX: Final = 50
"""Maximum number of attempts drawn per step. The latest attempts are shown."""


_ASCII: Final = str.maketrans("░█▒…–·�│", ".=x~-.?|")
TICKS_MAX: Final = 10
HOUR_MS: Final = 3_600_000
TICK_INTERVALS_MS: Final = (
    *(1, 2, 5, 10, 20, 50, 100, 200, 500),
    *(1000 * seconds for seconds in (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800)),
)
NAME_PX: Final = 190
CHART_PX: Final = 720
TIME_PX: Final = 150
ROW_PX: Final = 28
TOP_PX: Final = 84
ICON_PX_MIN: Final = 16
"""Minimum width of a bar that can hold a state icon."""


@dataclass(frozen=True, slots=True)
class AttemptBar:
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
class TimelineRow:
    """A step and its attempts, in order. If the step is unfinished, `ended_ms` is the current time."""

    step: str
    bars: Sequence[AttemptBar]
    start_ms: int
    ended_ms: int

    @property
    def state(self) -> str:
        """The state of the latest attempt."""
        return self.bars[-1].state

    @property
    def duration_ms(self) -> int:
        """The total running time of all attempts."""
        intervals = ((bar.started_ms, get_end_ms(bar, self.ended_ms)) for bar in self.bars)
        return sum(max(0, ended - started) for started, ended in intervals if started is not None)

    @property
    def summary(self) -> str:
        """The step's running time and number of attempts as text, or its state if it never started."""
        if all(bar.started_ms is None for bar in self.bars):
            return self.state
        attempts = self.bars[-1].attempt
        return f"{format_duration(self.duration_ms)}{f', {attempts} attempts' if attempts > 1 else ''}"


@dataclass(frozen=True, slots=True)
class Chart:
    """Rows on a shared time axis from `start_ms` to `end_ms`.

    `hidden_count` is the number of steps omitted for space; `pending_count` is the number that are not ready yet.
    """

    rows: Sequence[TimelineRow]
    start_ms: int
    end_ms: int
    hidden_count: int
    pending_count: int

    @property
    def span_ms(self) -> int:
        """The time from the earliest start to the latest end."""
        return max(1, self.end_ms - self.start_ms)


def render_timeline_text(
    bars: Iterable[AttemptBar], now_ms: int, columns: int = COLUMNS, ascii_only: bool = False
) -> str:
    """Render one line per step: ░ queued, █ running, ▒ failed or cancelled. Unfinished bars end at `now_ms`.

    The output is at least 60 columns wide. The last lines report omitted steps.
    """
    chart = build_chart(bars, now_ms)
    names = [truncate_to_width(sanitize_label(row.step), max(columns, 60) // 3) for row in chart.rows]
    name_width = max(map(measure_width, names), default=0)
    statuses = [f"{row.state} {row.summary}" if row.summary != row.state else row.state for row in chart.rows]
    bar_width = max(columns, 60) - name_width - max(map(len, statuses), default=0) - 6
    lines = [
        (
            f"{pad_to_width(name, name_width)}  {_draw_bars(row, chart, bar_width)}  "
            f"{_get_icon_char(row.state, ascii_only)} {status}"
        )
        for name, row, status in zip(names, chart.rows, statuses, strict=True)
    ]
    if chart.rows:
        end = format_duration(chart.span_ms)
        lines.append(f"{' ' * name_width}  0{end.rjust(max(bar_width - 1, len(end)))}")
        lines.append("░ queued  █ running  ▒ failed or cancelled")
    lines += describe_omissions(chart) if chart.rows else [format_summary(chart), *describe_omissions(chart)]
    output = "\n".join(line.rstrip() for line in lines) + "\n"
    return output.translate(_ASCII).encode("ascii", "replace").decode() if ascii_only else output


def build_chart(bars: Iterable[AttemptBar], now_ms: int) -> Chart:
    """Build a chart of at most ROWS_MAX steps."""
    by_step: dict[str, list[AttemptBar]] = {}
    for bar in bars:
        by_step.setdefault(bar.step, []).append(bar)
    rows = [row for step, step_bars in by_step.items() if (row := _build_row(step, step_bars, now_ms)) is not None]
    start = min((row.start_ms for row in rows), default=now_ms)
    end = max((row.ended_ms for row in rows), default=now_ms)
    longest = sorted(rows, key=lambda row: row.start_ms - row.ended_ms)[:ROWS_MAX]
    shown = sorted(longest, key=lambda row: row.start_ms)
    return Chart(shown, start, end, len(rows) - len(shown), len(by_step) - len(rows))


def _build_row(step: str, bars: list[AttemptBar], now_ms: int) -> TimelineRow | None:
    ordered = sorted(bars, key=lambda bar: bar.attempt)[-BARS_SHOWN_MAX:]
    starts = [get_start_ms(bar) for bar in ordered]
    start_times = [start for start in starts if start is not None]
    if not start_times:
        return None
    ends = [get_end_ms(bar, now_ms) for bar in ordered if get_start_ms(bar) is not None]
    return TimelineRow(step, ordered, min(start_times), max(*ends, *start_times))


def get_start_ms(bar: AttemptBar) -> int | None:
    """Return the time at which the step became ready or, if that is unknown, started."""
    return bar.ready_ms if bar.ready_ms is not None else bar.started_ms


def _draw_bars(row: TimelineRow, chart: Chart, width: int) -> str:
    chars = [" "] * width

    def fill(start_ms: int, end_ms: int, char: str) -> None:
        first = min(width - 1, (start_ms - chart.start_ms) * width // chart.span_ms)
        last = max(first + 1, round((end_ms - chart.start_ms) * width / chart.span_ms))
        chars[first:last] = char * (min(last, width) - first)

    for bar in row.bars:
        end, queued_ms = get_end_ms(bar, row.ended_ms), get_start_ms(bar)
        wait_end_ms = end if bar.started_ms is None else bar.started_ms
        if queued_ms is not None and queued_ms < wait_end_ms:
            fill(queued_ms, wait_end_ms, "░")
        if bar.started_ms is not None:
            fill(bar.started_ms, max(end, bar.started_ms), "▒" if is_unsuccessful(bar) else "█")
    return "".join(chars)


def get_end_ms(bar: AttemptBar, now_ms: int) -> int:
    """Return the time at which the attempt finished, or `now_ms` if it is unfinished."""
    return now_ms if bar.ended_ms is None else bar.ended_ms


def is_unsuccessful(bar: AttemptBar) -> bool:
    """Return whether the attempt failed or was cancelled."""
    return bar.state in ("failed", "failure", "cancelled")


def _get_icon_char(state: str, ascii_only: bool) -> str:
    return get_state_icon(state).ascii if ascii_only else get_state_icon(state).text


def format_summary(chart: Chart) -> str:
    """Return a one-line summary of the timeline."""
    return f"{len(chart.rows):,} steps in {format_duration(chart.span_ms)}" if chart.rows else "no steps have started"


def describe_omissions(chart: Chart) -> list[str]:
    """Return lines that describe the steps missing from the chart."""
    lines: list[str] = []
    if chart.hidden_count:
        lines.append(f"… and {chart.hidden_count:,} shorter steps")
    if chart.pending_count:
        lines.append(f"{chart.pending_count:,} not ready yet")
    return lines


def render_timeline_svg(bars: Iterable[AttemptBar], now_ms: int, title: str = "Timeline") -> str:
    """Render the timeline as SVG, with a bar for each attempt and a lighter one for its queue wait."""
    chart = build_chart(bars, now_ms)
    width, height = NAME_PX + CHART_PX + TIME_PX, TOP_PX + len(chart.rows) * ROW_PX + 24
    name, description = (
        escape(sanitize_label(title)),
        escape("; ".join([format_summary(chart), *describe_omissions(chart)])),
    )
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}"'
        ' role="img" aria-labelledby="title desc">',
        f'<title id="title">{name}</title>',
        f'<desc id="desc">One row per step and one bar per attempt; lighter bars are queue time. {description}</desc>',
        f"<style>{DOCUMENT_STYLE}</style>",
        '<rect class="page" width="100%" height="100%"/>',
        f'<text class="heading" x="24" y="30">{name}<tspan class="quiet" dx="12">{description}</tspan></text>',
        *_render_ticks(chart, height),
        *(_render_row(row, chart, TOP_PX + index * ROW_PX) for index, row in enumerate(chart.rows)),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"


def _render_ticks(chart: Chart, height: int) -> list[str]:
    if not chart.rows:
        return []
    interval_ms = _choose_tick_interval_ms(chart.span_ms)
    elements: list[str] = []
    for offset_ms in range(0, chart.span_ms + 1, interval_ms):
        x = NAME_PX + _to_px(offset_ms, chart)
        elements.append(f'<path class="grid" d="M{x:.1f} {TOP_PX - 14}V{height - 16}"/>')
        elements.append(
            f'<text class="quiet" x="{x:.1f}" y="{TOP_PX - 20}" '
            f'text-anchor="middle">{format_duration(offset_ms)}</text>'
        )
    return elements


def _choose_tick_interval_ms(span_ms: int) -> int:
    """Return the smallest round interval that divides the span into at most TICKS_MAX ticks."""
    interval_ms = next((candidate for candidate in TICK_INTERVALS_MS if span_ms / candidate <= TICKS_MAX), None)
    return interval_ms or HOUR_MS * -(-span_ms // (HOUR_MS * TICKS_MAX))


def _render_row(row: TimelineRow, chart: Chart, y: int) -> str:
    name, state = sanitize_label(row.step), sanitize_label(row.state)
    css_class = _get_css_class(state)
    elements = [f'<g class="{css_class}"><title>{escape(name)}: {escape(state)}, {escape(row.summary)}</title>']
    icon = get_state_icon(row.state)
    filled = " filled" if icon.filled else ""
    elements.append(f'<path class="sign{filled}" transform="translate(28 {y + 9})" d="{icon.path}"/>')
    elements.append(f'<text x="42" y="{y + 13}">{escape(truncate_to_width(name, 18))}</text>')
    elements += [
        _render_bar(bar, start_ms, row, chart, y) for bar in row.bars if (start_ms := get_start_ms(bar)) is not None
    ]
    end_x = NAME_PX + _to_px(row.ended_ms - chart.start_ms, chart) + 8
    elements.append(f'<text class="quiet" x="{end_x:.1f}" y="{y + 13}">{escape(row.summary)}</text></g>')
    return "".join(elements)


def _render_bar(bar: AttemptBar, start_ms: int, row: TimelineRow, chart: Chart, y: int) -> str:
    end = get_end_ms(bar, row.ended_ms)
    tooltip = f"{sanitize_label(row.step)}, attempt {bar.attempt}: {sanitize_label(bar.state)}"
    markup = f'<g class="{_get_css_class(bar.state)}"><title>{escape(tooltip)}</title>'
    markup += _render_rect("wait", start_ms, end if bar.started_ms is None else bar.started_ms, chart, y)
    if bar.started_ms is not None:
        markup += _render_rect("bar", bar.started_ms, end, chart, y)
        if is_unsuccessful(bar) and _to_px(end - bar.started_ms, chart) >= ICON_PX_MIN:
            middle = NAME_PX + _to_px((bar.started_ms + end) / 2 - chart.start_ms, chart)
            markup += (
                f'<path class="on-bar" transform="translate({middle:.1f} {y + 9})" '
                f'd="{get_state_icon(bar.state).path}"/>'
            )
    return markup + "</g>"


def _to_px(ms: float, chart: Chart) -> float:
    return ms * CHART_PX / chart.span_ms


def _get_css_class(state: str) -> str:
    return f"state-{state}" if state.isascii() and state.isalpha() else "state-pending"


def _render_rect(kind: str, start_ms: int, end_ms: int, chart: Chart, y: int) -> str:
    if kind == "wait" and end_ms <= start_ms:
        return ""
    x = NAME_PX + _to_px(start_ms - chart.start_ms, chart)
    width = max(1.5, _to_px(end_ms - start_ms, chart) - (1 if kind == "bar" else 0))
    return f'<rect class="{kind}" x="{x:.1f}" y="{y}" width="{width:.1f}" height="18" rx="2"/>'
