"""Tests the daemon's artifact store for one attempt."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from contracts.artifact_store_contract import MISSING_CID, ArtifactStoreContract, OpenArtifactStore
from coterie.node.peer.artifact_store import CHANGES_PER_MINUTE_MAX, UNDELAYED_CHANGES_MAX, BlobArtifactStore
from coterie.node.store.blobs import FileBlobs
from coterie_protocols.clock.ops import ARTIFACTS_MAX, CACHES_MAX, Artifact, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError


class TestBlobArtifactStore(ArtifactStoreContract):
    @pytest.fixture
    def open_store(self, tmp_path: Path) -> OpenArtifactStore:
        """Each store sees the artifacts and caches of earlier attempts, as it would through the clock."""
        blobs = FileBlobs(tmp_path / "blobs", 10**6)
        opened: list[BlobArtifactStore] = []

        def open_store() -> BlobArtifactStore:
            artifacts = [artifact for store in opened for artifact in store.added_artifacts]
            caches = [cache for store in reversed(opened) for cache in reversed(store.added_caches)]
            opened.append(BlobArtifactStore(blobs, "1", lambda run: artifacts if run == "1" else (), lambda: caches))
            return opened[-1]

        return open_store


async def test_a_blob_of_another_peer_is_fetched_once(tmp_path: Path) -> None:
    blobs, fetched = FileBlobs(tmp_path / "blobs", 10**6), list[Cid]()

    async def fetch(cid: Cid, size_bytes: int, depends: bool) -> None:
        assert depends
        fetched.append(cid)
        assert blobs.put(b"far away") == cid

    remote_cid = FileBlobs(tmp_path / "other", 10**6).put(b"far away")
    store = BlobArtifactStore(blobs, "1", fetch=fetch)
    for _ in range(2):
        assert (await store.fetch(remote_cid)).read_bytes() == b"far away"
    assert fetched == [remote_cid]


def test_artifacts_and_caches_are_limited_to_what_an_event_can_hold(tmp_path: Path) -> None:
    store = BlobArtifactStore(FileBlobs(tmp_path / "blobs", 10**6), "1")
    for number in range(ARTIFACTS_MAX):
        store.add_artifact(Artifact(f"a{number}", MISSING_CID, 1))
    store.add_artifact(Artifact("a0", MISSING_CID, 2))
    with pytest.raises(UserError, match=f"at most {ARTIFACTS_MAX} artifacts"):
        store.add_artifact(Artifact("one more", MISSING_CID, 1))
    for number in range(CACHES_MAX):
        store.add_cache(Cache(str(number), "v", "", MISSING_CID, 1))
    with pytest.raises(UserError, match=f"at most {CACHES_MAX} caches"):
        store.add_cache(Cache("one more", "v", "", MISSING_CID, 1))


async def test_every_overwrite_is_published_at_a_limited_rate(autojump_clock: MockClock, tmp_path: Path) -> None:
    announce = AsyncMock()
    store = BlobArtifactStore(FileBlobs(tmp_path / "blobs", 10**6), "1", announce_artifact=announce)
    for number in range(UNDELAYED_CHANGES_MAX + CHANGES_PER_MINUTE_MAX):
        artifact = Artifact("tally", MISSING_CID, number + 1)
        store.add_artifact(artifact)
        await store.publish_artifact(artifact)
        announce.assert_awaited_with(artifact)
    assert trio.current_time() == pytest.approx(60)
