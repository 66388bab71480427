"""Benchmark results: figures, each with a goal and a floor measured in the same run.

A floor is the baseline cost on this machine at that moment, such as a bare fsync or an empty interpreter. On a slow or
busy machine the floor rises with the figure, so their ratio stays comparable. A goal that is a multiple of the floor
(`TIMES_FLOOR_MAX`) is a regression check: it allows about one and a half times the usual ratio.
"""

import argparse
import json
import math
import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from enum import Enum
from types import FrameType
from typing import Literal

Verdict = Literal["pass", "MISS", ""]


class Effort(Enum):
    """The benchmark length: a quick check, the figures for the README, or a long run on an idle machine."""

    QUICK = "quick"
    NORMAL = "normal"
    LONG = "long"


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One measurement. `goal` is a lower bound on `value` if `better` is "more", otherwise an upper bound."""

    what: str
    value: float
    unit: str
    better: Literal["more", "less"] = "less"
    goal: float | None = None
    floor: float | None = None
    floor_is: str = ""
    note: str = ""

    @property
    def verdict(self) -> Verdict:
        """Whether the goal was met, or an empty string if there is no goal."""
        if self.goal is None:
            return ""
        met = self.value >= self.goal if self.better == "more" else self.value <= self.goal
        return "pass" if met else "MISS"

    @property
    def times_floor(self) -> float | None:
        """The cost as a multiple of the floor, whether higher or lower values are better."""
        if not self.floor or not self.value:
            return None
        return self.floor / self.value if self.better == "more" else self.value / self.floor


Measure = Callable[[Effort], Iterable[Figure]]


def format_figures(figures: Iterable[Figure]) -> Iterator[str]:
    """Format the figures, one per line."""
    for figure in figures:
        goal = (
            "" if figure.goal is None else f"{'>=' if figure.better == 'more' else '<='} {_format_number(figure.goal)}"
        )
        line = f"{figure.what:<46} {_format_number(figure.value):>9} {figure.unit:<9} {goal:<10} {figure.verdict:<5}"
        if figure.floor is not None:
            ratio = f", {figure.times_floor:.1f}x" if figure.times_floor is not None else ""
            line += f" floor {_format_number(figure.floor)}{ratio} ({figure.floor_is})"
        yield line.rstrip() + (f"  {figure.note}" if figure.note else "")


def _format_number(value: float) -> str:
    if abs(value) >= 1000:
        return f"{value:,.0f}"
    return f"{value:.3g}" if abs(value) < 1 else f"{value:.1f}"


def encode_figure(figure: Figure) -> dict[str, object]:
    """Convert a figure to a JSON object."""
    return {**asdict(figure), "verdict": figure.verdict, "times_floor": figure.times_floor}


def decode_figure(document: dict[str, object]) -> Figure:
    """Parse the output of `encode_figure`."""
    fields = {name: value for name, value in document.items() if name in Figure.__dataclass_fields__}
    return Figure(**fields)


def main(measure: Measure, arguments: Sequence[str] | None = None) -> None:
    """Run one benchmark and print each figure when it is ready. With --json, print one JSON object per line."""
    options = parse(argparse.ArgumentParser(), arguments)
    signal.signal(signal.SIGTERM, exit_on_signal)  # so that the benchmark's subprocesses are stopped
    for figure in measure(get_effort(options)):
        text = [json.dumps(encode_figure(figure))] if options.json else format_figures([figure])
        print(*text, sep="\n", flush=True)


def parse(parser: argparse.ArgumentParser, arguments: Sequence[str] | None) -> argparse.Namespace:
    """Add the common benchmark options to `parser` and parse the arguments."""
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    effort = parser.add_mutually_exclusive_group()
    effort.add_argument("--quick", action="store_true", help="fewer rounds, for a quick check")
    effort.add_argument("--long", action="store_true", help="more rounds, for a quiet machine")
    return parser.parse_args(arguments)


def get_effort(options: argparse.Namespace) -> Effort:
    """Return the effort selected by --quick or --long."""
    return Effort.QUICK if options.quick else Effort.LONG if options.long else Effort.NORMAL


def percentile(values: Sequence[float], percent: float) -> float:
    """The value that `percent` of the values do not exceed (nearest rank)."""
    ranked = sorted(values)
    return ranked[max(1, math.ceil(len(ranked) * percent / 100)) - 1]


def exit_on_signal(_: int, __: FrameType | None) -> None:
    """Handle SIGTERM by raising SystemExit, so that `finally` blocks run."""
    sys.exit(143)
