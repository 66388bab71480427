"""Tests that the generated pages in docs/reference/ match the source."""

from importlib import import_module

import pytest

from support.generate_limits import format_value
from support.generate_security_tests import list_tests


@pytest.mark.slow
@pytest.mark.parametrize("name", ["commands", "limits", "reference", "routes", "security_tests", "settings"])
def test_page_is_current(name: str) -> None:
    generator = import_module(f"support.generate_{name}")
    is_current = generator.TARGET.read_text() == generator.generate()
    assert is_current, f"{generator.TARGET.name} is outdated; run: make generate"


def test_a_promise_cannot_name_a_missing_test() -> None:
    with pytest.raises(LookupError, match="test_deleted"):
        list(list_tests(["test_kept", "test_deleted"], {"test_kept": ["tests/test_a.py"]}))


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("FILE_BYTES_MAX", 48 * 1024, "48 KiB"),
        ("AGE_MS_MAX", 86_400_000, "1 day"),
        ("DELAYS_S", (0.5, 75.0, 300.0), "0.5 seconds, 75 seconds, 5 minutes"),
        ("ACTIONS_PER_S", 0.05, "3 per minute"),
        ("DISK_SHARE_MAX", 0.1, "10%"),
        ("STEPS_MAX", 10_000, "10,000"),
    ],
)
def test_the_name_of_a_limit_gives_its_unit(name: str, value: float, text: str) -> None:
    assert format_value(name, value) == text
