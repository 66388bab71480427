"""Tests that growth is distinguished from noise, a single step, and expected growth."""

from random import Random

import pytest

from soak.levels import fit_trend


def make_noisy_samples(growth: float, seed: int, count: int = 200) -> list[float]:
    """Return samples around 100 that increase by `growth` in total."""
    rng = Random(seed)
    return [100 + growth * number / count + rng.gauss(0, 1) for number in range(count)]


def test_noise_is_not_growth() -> None:
    assert not any(fit_trend(make_noisy_samples(0, seed)).grows() for seed in range(200))


def test_detects_a_slow_leak_despite_noise() -> None:
    result = fit_trend(make_noisy_samples(4, seed=1))
    assert result.grows()
    assert result.growth == pytest.approx(2, abs=result.noise)  # only the second half is analyzed
    assert not result.grows(by_design=2)


def test_single_step_is_not_growth() -> None:
    assert not any(fit_trend([0.0] * step + [1.0] * (100 - step)).grows() for step in range(101))


def test_warm_up_is_ignored() -> None:
    assert not fit_trend([float(min(number, 50)) for number in range(100)]).grows()


def test_too_few_samples_raise_an_error() -> None:
    with pytest.raises(ValueError, match="too few"):
        fit_trend([1.0] * 18)
