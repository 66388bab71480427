"""The artifact store of an attempt below the daemon."""

from pathlib import Path

import pytest

from contracts.artifact_store_contract import MISSING_CID, ArtifactStoreContract, OpenArtifactStore
from coterie.peer.artifact_store import BlobArtifactStore
from coterie.store.blobs import FileBlobs
from coterie_protocols.clock.ops import ARTIFACTS_MAX, CACHES_MAX, Artifact, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError


class TestBlobArtifactStore(ArtifactStoreContract):
    @pytest.fixture
    def open_store(self, tmp_path: Path) -> OpenArtifactStore:
        """Each attempt knows what those before it have left, as the clock would tell."""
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

    async def fetch(cid: Cid, depends: bool) -> None:
        assert depends
        fetched.append(cid)
        assert blobs.put(b"far away") == cid

    wanted = FileBlobs(tmp_path / "other", 10**6).put(b"far away")
    store = BlobArtifactStore(blobs, "1", fetch=fetch)
    for _ in range(2):
        assert (await store.fetch(wanted)).read_bytes() == b"far away"
    assert fetched == [wanted]


def test_an_attempt_keeps_no_more_than_an_event_can_carry(tmp_path: Path) -> None:
    store = BlobArtifactStore(FileBlobs(tmp_path / "blobs", 10**6), "1")
    for number in range(ARTIFACTS_MAX):
        store.add_artifact(Artifact(f"a{number}", MISSING_CID, 1))
    store.add_artifact(Artifact("a0", MISSING_CID, 2))
    with pytest.raises(UserError, match="artifacts at most"):
        store.add_artifact(Artifact("one more", MISSING_CID, 1))
    for number in range(CACHES_MAX):
        store.add_cache(Cache(str(number), "v", "", MISSING_CID, 1))
    with pytest.raises(UserError, match="caches at most"):
        store.add_cache(Cache("one more", "v", "", MISSING_CID, 1))
