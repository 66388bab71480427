"""Contract tests for `ArtifactStore`. Each call of `open_store` opens the store for a new attempt of the same run."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.ports.tasks import ArtifactStore
from coterie_protocols.clock.ops import Artifact, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

OpenArtifactStore = Callable[[], ArtifactStore]
NOWHERE = Cid("bafkrei" + 52 * "a")


def _cache(store: ArtifactStore, directory: Path, key: str) -> Cache:
    file = directory / key
    file.write_text(f"content of {key}")
    return Cache(key, "v", "refs/heads/main", store.put_file(file), file.stat().st_size)


class ArtifactStoreContract:
    """Base class for the tests of an artifact store. Subclasses provide the `open_store` fixture."""

    def test_is_initially_empty(self, open_store: OpenArtifactStore) -> None:
        store = open_store()
        assert (list(store.artifacts()), list(store.caches())) == ([], [])

    async def test_returns_stored_file(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        store = open_store()
        (tmp_path / "file").write_bytes(b"bytes")
        assert (await store.bring(store.put_file(tmp_path / "file"))).read_bytes() == b"bytes"

    async def test_missing_blob_raises_user_error(self, open_store: OpenArtifactStore) -> None:
        with pytest.raises(UserError):
            await open_store().bring(NOWHERE)

    def test_artifact_replaces_one_with_the_same_name(self, open_store: OpenArtifactStore) -> None:
        store = open_store()
        for name, size in (("a", 1), ("b", 2), ("a", 3)):
            store.keep_artifact(Artifact(name, NOWHERE, size))
        assert {artifact.name: artifact.size_bytes for artifact in store.artifacts()} == {"a": 3, "b": 2}

    def test_deleted_artifact_stays_deleted_in_next_attempt(self, open_store: OpenArtifactStore) -> None:
        first = open_store()
        for name in "ab":
            first.keep_artifact(Artifact(name, NOWHERE, 1))
        second = open_store()
        second.drop_artifact("a")
        second.drop_artifact("never there")
        assert [artifact.name for artifact in second.artifacts()] == ["b"]
        assert [artifact.name for artifact in open_store().artifacts()] == ["b"]

    def test_unknown_run_has_no_artifacts(self, open_store: OpenArtifactStore) -> None:
        open_store().keep_artifact(Artifact("a", NOWHERE, 1))
        assert open_store().artifacts_of("never") == ()

    def test_first_cache_entry_for_a_key_wins(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        first = open_store()
        original, duplicate = _cache(first, tmp_path, "one"), _cache(first, tmp_path, "other")
        for version in ("v1", "v2", "v1"):
            first.keep_cache(replace(original, version=version))
        first.keep_cache(replace(duplicate, key="one", version="v1"))
        assert [(cache.version, cache.blob) for cache in first.caches()] == [
            ("v2", original.blob),
            ("v1", original.blob),
        ]

    def test_caches_are_listed_newest_first(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        store = open_store()
        for key in ("one", "two", "three"):
            store.keep_cache(_cache(store, tmp_path, key))
        assert [cache.key for cache in store.caches()] == ["three", "two", "one"]

    def test_next_attempt_sees_artifacts_and_caches(self, open_store: OpenArtifactStore, tmp_path: Path) -> None:
        first = open_store()
        first.keep_artifact(Artifact("a", NOWHERE, 1))
        first.keep_cache(_cache(first, tmp_path, "key"))
        second = open_store()
        assert [artifact.name for artifact in second.artifacts()] == ["a"]
        assert [cache.key for cache in second.caches()] == ["key"]
