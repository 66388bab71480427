"""Tests the limit on the runs that a repository's jobs dispatch."""

from unittest.mock import Mock

import pytest

from coterie.features.relay.grant import RelayError
from coterie.features.relay.records.dispatches import HOURLY_DISPATCHES_MAX, require_rate

NOW_MS = 10_000_000


def make_run(repository="app", age_s=600, subject="job/run/1", is_fetched=True):
    key = Mock(key=f"workflow_dispatch/{subject}")
    origin = Mock(repository_id=repository, submitted_ms=NOW_MS - 1000 * age_s, trigger_key=key)
    return Mock(origin=origin, is_fetched=is_fetched)


def make_node(*runs):
    node = Mock()
    node.now().wall_ms = NOW_MS
    node.runs.all = [make_run()] * (HOURLY_DISPATCHES_MAX - 1) + list(runs)
    node.coterie.repositories.is_fetched = lambda run: run.is_fetched
    return node


def test_only_the_last_hours_dispatches_of_the_repositorys_jobs_count() -> None:
    others = make_run("other"), make_run(age_s=3600), make_run(subject="1"), make_run(is_fetched=False)
    require_rate(make_node(*others), "app")
    with pytest.raises(RelayError, match="retry in 100 s"):
        require_rate(make_node(*others, make_run(age_s=3500)), "app")
