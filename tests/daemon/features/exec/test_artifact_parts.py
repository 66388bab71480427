"""A zip file that exceeds a blob is stored in several artifacts."""

import json
import os
from pathlib import Path
from zipfile import ZipFile

import pytest

from coterie.features.exec.artifact_parts import PARTS_MAX, create_in_parts, fetch_whole
from coterie.features.exec.invocation import STDOUT_MEMBER
from coterie_protocols.clock.ops import ARTIFACTS_MAX
from coterie_protocols.errors import UserError

PART_BYTES = 1000


def store(directory: Path, data: bytes, artifacts: dict[str, Path]) -> None:
    with create_in_parts(
        "a", "it", PART_BYTES, lambda: directory / str(len(artifacts)), artifacts.__setitem__
    ) as archive:
        archive.writestr(STDOUT_MEMBER, data)


@pytest.mark.parametrize(("size", "names"), [(10, ["a"]), (1500, ["a.part-1", "a.part-2", "a"])])
def test_the_parts_give_the_whole(tmp_path, size: int, names: list[str]) -> None:
    data = os.urandom(size)
    artifacts: dict[str, Path] = {}
    store(tmp_path, data, artifacts)
    assert list(artifacts) == names
    with ZipFile(fetch_whole("a", artifacts.__getitem__)) as archive:
        assert archive.read(STDOUT_MEMBER) == data


def test_a_client_of_0_6_finds_no_standard_output_in_the_index(tmp_path) -> None:
    artifacts: dict[str, Path] = {}
    store(tmp_path, bytes(2 * PART_BYTES), artifacts)
    with ZipFile(artifacts["a"]) as archive, pytest.raises(KeyError):
        archive.open(STDOUT_MEMBER)


def test_the_largest_file_fits_in_the_artifacts_of_a_job(tmp_path) -> None:
    artifacts: dict[str, Path] = {}
    store(tmp_path, bytes(PARTS_MAX * PART_BYTES - 500), artifacts)
    assert len(artifacts) == ARTIFACTS_MAX


def test_a_larger_file_is_refused_and_has_no_index(tmp_path) -> None:
    artifacts: dict[str, Path] = {}
    with pytest.raises(UserError, match="99 times blob_bytes_max"):
        store(tmp_path, bytes(PARTS_MAX * PART_BYTES), artifacts)
    assert "a" not in artifacts


def test_a_newer_index_is_refused(tmp_path) -> None:
    with ZipFile(tmp_path / "a", "w") as archive:
        archive.writestr("parts.json", json.dumps({"version": 2}))
    with pytest.raises(UserError, match="newer release"):
        fetch_whole("a", tmp_path.joinpath)
