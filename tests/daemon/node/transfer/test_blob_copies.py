"""Tests that an automatic run is recorded only after a second member has its blobs."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from math import inf
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, memory_stream_pair

from coterie.node.ports.network import Unreachable
from coterie.node.transfer.blob_copies import COPY_S_MAX, BlobCopier
from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import PeerId
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

BLOBS = [blob_cid_from_digest(bytes([number]) * 32) for number in (1, 2)]
ME = PeerId("me")


@dataclass
class Member:
    """A member whose transfer takes `transfer_s`. It is its own blob fetcher."""

    transfer_s: float = 0.0
    behavior: str = "copies"
    stored: list[Cid] = field(default_factory=list)

    async def require(self, blobs: Sequence[Cid], sources: Sequence[PeerId], member: PeerId) -> None:
        assert (sources, member) == ((ME,), ME)
        await trio.sleep(self.transfer_s)
        if self.behavior == "fails":
            raise TryLater("the disk is full")
        self.stored += blobs


@dataclass
class Streams:
    members: dict[str, Member]

    @asynccontextmanager
    async def connect(self, peer: PeerId, _service: str) -> AsyncGenerator[trio.abc.Stream]:
        member, (client, server) = self.members[peer], memory_stream_pair()
        if member.behavior == "unreachable":
            raise Unreachable("not connected")

        async def serve() -> None:
            async with server:
                await BlobCopier(self, member, list, lambda _: member.behavior != "refuses").handle_stream(ME, server)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            try:
                yield client
            except trio.BrokenResourceError:
                assert member.behavior == "refuses"


@pytest.mark.parametrize(
    ("members", "wait_s", "copies"),
    [
        ([], 0, 0),
        ([Member(inf), Member(2), Member(1, "fails")], 2, 1),
        ([Member(behavior="unreachable"), Member(behavior="refuses")], 0, 0),
        ([Member(inf)], COPY_S_MAX, 0),
    ],
)
async def test_the_first_copy_ends_the_wait(
    autojump_clock: MockClock, members: list[Member], wait_s: float, copies: int
) -> None:
    by_name = {str(index): member for index, member in enumerate(members)}
    await BlobCopier(Streams(by_name), Member(), lambda: list(by_name), bool).copy(BLOBS)
    assert (trio.current_time(), sum(member.stored == BLOBS for member in members)) == (wait_s, copies)


async def test_a_poller_copies_the_plan_and_the_source_before_it_records_a_run(tmp_path: Path) -> None:
    copied = []

    async def copy(blobs: Sequence[Cid]) -> None:
        copied.append((blobs, harness.list_submits()))

    harness = RepositoryHarness(tmp_path, copy_blobs=copy)
    async with harness.start():
        work = WorkTree.create(tmp_path / "app")
        await harness.service.add(str(work.directory), "", "", None)
        work.commit({f"{WORKFLOWS_DIR}/ci.yml": f"on: push\n{JOBS}"})
        await harness.poll()
        (submit,) = harness.list_submits()
    assert copied == [((submit.plan, submit.source), [])]
