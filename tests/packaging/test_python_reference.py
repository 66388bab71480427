"""Tests that the Python API reference matches the docstrings."""

from support.generate_reference import TARGET, generate


def test_reference_is_current() -> None:
    assert TARGET.read_text() == generate(), "run: make generate"
