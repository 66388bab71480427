"""Detects growth in a series of measurements."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import sqrt
from statistics import mean
from typing import Final

BLOCKS: Final = 10
T_MAX: Final = 6.1
"""The threshold for Student's t with `BLOCKS` - 2 degrees of freedom.

Noise exceeds it once in 7,000 trials, and a single step never does.
"""


@dataclass(frozen=True, slots=True)
class Trend:
    """The mean, growth and noise bound of the second half of a series."""

    mean: float
    growth: float
    noise: float

    def grows(self, by_design: float = 0.0) -> bool:
        """Return whether the growth exceeds the noise bound plus `by_design`."""
        return self.growth - by_design > self.noise


def fit_trend(values: Sequence[float]) -> Trend:
    """Fit a trend to evenly spaced measurements, ignoring the first half as warm-up."""
    half = values[len(values) // 2 :]
    if len(half) < BLOCKS:
        raise ValueError(f"{len(values)} measurements are too few: need at least {2 * BLOCKS}")
    ends = [len(half) * number // BLOCKS for number in range(BLOCKS + 1)]
    means = [mean(half[start:end]) for start, end in pairwise(ends)]
    offsets = [number - (BLOCKS - 1) / 2 for number in range(BLOCKS)]
    sum_of_squares = sum(offset**2 for offset in offsets)
    slope = sum(offset * value for offset, value in zip(offsets, means, strict=True)) / sum_of_squares
    residuals = [value - mean(means) - slope * offset for offset, value in zip(offsets, means, strict=True)]
    error = sqrt(sum(residual**2 for residual in residuals) / (BLOCKS - 2) / sum_of_squares)
    return Trend(mean(half), slope * BLOCKS, T_MAX * error * BLOCKS)
