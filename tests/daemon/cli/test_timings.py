"""Tests for `coterie list --timings`."""

from unittest.mock import AsyncMock

import pytest

from coterie.cluster.overview.insights.views import SampleView, TimingsView, TrendView, WorkflowTimingsView
from coterie.cluster.overview.views import RunRowsView
from support.cli_runner import Cli
from support.fake_daemon import RUN
from support.fake_overview import FakeOverview

REPOSITORY = "github.com/acme/shop"


def test_json_has_the_trends_and_their_samples(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    total, job = (TrendView(name, 3, 8, None, None, (SampleView(RUN, 3, 8),)) for name in ("CI", "test"))
    measure = AsyncMock(return_value=TimingsView(REPOSITORY, (WorkflowTimingsView(total, (job,)),)))
    monkeypatch.setattr(FakeOverview, "measure_timings", measure)
    rows = RunRowsView((), None, (), (), (), repositories=(REPOSITORY,))
    monkeypatch.setattr(FakeOverview, "list_rows", AsyncMock(return_value=rows))
    samples = [{"run": RUN, "queue_s": 3, "run_s": 8}]
    trend = {"queue_s": 3, "run_s": 8, "earlier_queue_s": None, "earlier_run_s": None, "samples": samples}
    assert cli("list", "--timings", "--json").json() == {
        "schema": "coterie.timings/1",
        "repository": REPOSITORY,
        "workflows": [{"total": {"name": "CI", **trend}, "jobs": [{"name": "test", **trend}]}],
    }
    measure.assert_awaited_once_with(REPOSITORY)
