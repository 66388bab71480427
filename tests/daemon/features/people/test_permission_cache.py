"""A person's repositories while the forge is slow."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.features.people.web.viewers import LOOKUP_S_MAX, PERMISSION_S, RETRY_S, ROUND_S_MAX, PermissionCache
from coterie_protocols.clock.people import Person

WILL = Person("forge.test", "2", "will")


def build_cache(count: int, delay_s: float) -> PermissionCache:
    async def fetch_permission(*_: object) -> str:
        await trio.sleep(delay_s)
        return "write"

    repositories = [SimpleNamespace(id=str(number), name=f"forge.test/acme/{number}") for number in range(count)]
    replica = SimpleNamespace(coterie=SimpleNamespace(repositories=repositories))
    people = SimpleNamespace(fetch_permission=fetch_permission, estimate_permissions=AsyncMock(return_value={}))
    return PermissionCache(replica, people)


async def test_a_forge_that_keeps_answering_hides_no_repository_after_a_pause(autojump_clock) -> None:
    cache = build_cache(100, 0.3)
    for _ in range(2):
        viewer = await cache.fetch_viewer(WILL)
        assert (len(viewer.writable), viewer.is_incomplete) == (100, False)
        await trio.sleep(PERMISSION_S + 5)


@pytest.mark.parametrize(("delay_s", "wait_s"), [(3600, LOOKUP_S_MAX), (10, ROUND_S_MAX)])
async def test_the_wait_for_permissions_is_limited(delay_s: float, wait_s: float, autojump_clock) -> None:
    assert (await build_cache(100, delay_s).fetch_viewer(WILL)).is_incomplete
    assert trio.current_time() == wait_s
    assert PERMISSION_S + ROUND_S_MAX + RETRY_S <= 180
