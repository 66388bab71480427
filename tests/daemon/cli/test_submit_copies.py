"""Tests how long `submit` waits for another member to copy a run's files."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from coterie.cli.workflow import copies


@pytest.mark.parametrize(("sent_bytes", "gives_up"), [(0, True), (128 * 1024, False)])
def test_large_tree_may_pause_once_its_transfer_has_begun(
    sent_bytes: int, gives_up: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock = SimpleNamespace(now=0.0)

    def get(path: str) -> dict[str, object]:
        clock.now += 1.0
        is_needed = clock.now < 3 * copies.STALL_S_MAX
        return {"is_needed": is_needed, "online": 1, "size_bytes": 10**9, "sent_bytes": sent_bytes}

    monkeypatch.setattr(copies, "monotonic", lambda: clock.now)
    copies.wait_for_copy(cast(Any, SimpleNamespace(get=get)), "run")
    assert ("no other machine is fetching them" in capsys.readouterr().err) == gives_up
