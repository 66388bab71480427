"""Test parameters that only `make nightly` runs."""

from collections.abc import Iterable

import pytest


def mark_nightly(values: Iterable[object]):
    """Return the values as pytest parameters with the `nightly` marker."""
    return [pytest.param(value, marks=pytest.mark.nightly) for value in values]
