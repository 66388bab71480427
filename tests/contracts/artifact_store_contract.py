"""Contract tests for `ArtifactStore`. Each call of `open_store` opens the store for a new attempt of the same run."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.node.ports.tasks import ArtifactStore
from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

OpenArtifactStore = Callable[[], ArtifactStore]
MISSING_CID = Cid("bafkrei" + 52 * "a")


def _make_cache(store: ArtifactStore, directory: Path, key: str) -> Cache:
    file = directory / key
    file.write_text(f"content of {key}")
    return Cache(key, "v", "refs/heads/main", store.put_file(file), file.stat().st_size)


class ArtifactStoreContract:
    """Base class for the tests of an artifact store. Subclasses provide the `open_store` fixture."""

    def test_is_initially_empty(self, open_store: OpenArtifactStore) -> None:
        store = open_store()
        assert (list(store.list_artifacts()), list(store.list_caches())) == ([], [])

    async def test_returns_stored_file(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        store = open_store()
        (tmp_path / "file").write_bytes(b"bytes")
        assert (await store.fetch(store.put_file(tmp_path / "file"))).read_bytes() == b"bytes"

    async def test_missing_blob_raises_user_error(self, open_store: OpenArtifactStore) -> None:
        with pytest.raises(UserError):
            await open_store().fetch(MISSING_CID)

    def test_artifact_replaces_one_with_the_same_name(self, open_store: OpenArtifactStore) -> None:
        store = open_store()
        for name, size in (("a", 1), ("b", 2), ("a", 3)):
            store.add_artifact(Artifact(name, MISSING_CID, size))
        assert {artifact.name: artifact.size_bytes for artifact in store.list_artifacts()} == {"a": 3, "b": 2}

    def test_deleted_artifact_stays_deleted_in_next_attempt(self, open_store: OpenArtifactStore) -> None:
        first = open_store()
        for name in "ab":
            first.add_artifact(Artifact(name, MISSING_CID, 1))
        second = open_store()
        second.delete_artifact("a")
        second.delete_artifact("never there")
        assert [artifact.name for artifact in second.list_artifacts()] == ["b"]
        assert [artifact.name for artifact in open_store().list_artifacts()] == ["b"]

    def test_unknown_run_has_no_artifacts(self, open_store: OpenArtifactStore) -> None:
        open_store().add_artifact(Artifact("a", MISSING_CID, 1))
        assert open_store().list_run_artifacts("never") == ()

    def test_first_cache_entry_for_a_key_wins(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        first = open_store()
        original, duplicate = _make_cache(first, tmp_path, "one"), _make_cache(first, tmp_path, "other")
        for version in ("v1", "v2", "v1"):
            first.add_cache(replace(original, version=version))
        first.add_cache(replace(duplicate, key="one", version="v1"))
        assert [(cache.version, cache.blob) for cache in first.list_caches()] == [
            ("v2", original.blob),
            ("v1", original.blob),
        ]

    def test_caches_are_listed_newest_first(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        store = open_store()
        for key in ("one", "two", "three"):
            store.add_cache(_make_cache(store, tmp_path, key))
        assert [cache.key for cache in store.list_caches()] == ["three", "two", "one"]

    def test_next_attempt_sees_artifacts_and_caches(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        first = open_store()
        first.add_artifact(Artifact("a", MISSING_CID, 1))
        first.add_cache(_make_cache(first, tmp_path, "key"))
        second = open_store()
        assert [artifact.name for artifact in second.list_artifacts()] == ["a"]
        assert [cache.key for cache in second.list_caches()] == ["key"]
