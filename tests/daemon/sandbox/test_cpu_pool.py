"""Tests which CPUs the jobs with a CPU limit get."""

import pytest

from coterie.sandbox.isolation.cpu_pool import CpuPool


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> CpuPool:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {2, 3, 6, 7})
    return CpuPool()


def test_short_jobs_avoid_the_cpus_of_a_long_one(pool: CpuPool) -> None:
    with pool.reserve(2) as taken:
        for limit in (1, 0, 2, 0.5, 2, 2, 1):
            with pool.reserve(limit) as cpus:
                assert set(cpus).isdisjoint(taken)


@pytest.mark.parametrize(("limit", "count"), [(0, 0), (0.1, 1), (1.5, 2), (9, 4)])
def test_the_limit_is_rounded_up_to_whole_cpus(pool: CpuPool, limit: float, count: int) -> None:
    with pool.reserve(4), pool.reserve(limit) as cpus:
        assert len(set(cpus)) == count
