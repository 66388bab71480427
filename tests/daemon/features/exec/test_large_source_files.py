"""The large files of a command's source tree travel as blobs."""

import os
import tarfile
from pathlib import Path
from random import Random

import pytest

from coterie.features.exec.send.single_submission import SingleSubmission
from coterie.source.large_files import read_large_files
from coterie_protocols.errors import UserError
from support.exec_submission import BLOB_BYTES_MAX, FakeClient, Submitted, parse_options

SOURCE = Path("../source.tar")


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def write_model(size: int) -> bytes:
    Path("model").write_bytes(Random(1).randbytes(size))
    os.utime("model", (1, 1))
    return Path("model").read_bytes()


def test_an_edit_of_another_file_does_not_send_a_large_one_again() -> None:
    client = FakeClient()
    model = write_model(BLOB_BYTES_MAX * 2 // 3)
    for text in ("first", "second"):
        Path("script").write_text(text)
        Submitted(["true"], client=client)
        assert SOURCE.stat().st_size < len(model) / 2
    assert client.uploaded.count(model) == 1


def test_only_included_large_files_are_exempt_from_the_limit() -> None:
    model = write_model(3 * BLOB_BYTES_MAX)
    with pytest.raises(UserError, match="the source tree exceeds"):
        Submitted(["true"])
    submitted = Submitted(["--include", "model", "true"])
    [file] = read_large_files(SOURCE)
    assert file.name == "model"
    assert b"".join(submitted.blobs[part.blob] for part in file.parts) == model
    assert submitted.index.source == [part.blob for part in file.parts]


def test_a_schedule_has_its_large_files_in_its_tar_file() -> None:
    write_model(BLOB_BYTES_MAX * 2 // 3)
    submission = SingleSubmission(
        FakeClient(), parse_options(["--cron", "0 3 * * *", "--name", "a", "true"]), Path("..")
    )
    submission.measure()
    with tarfile.open(SOURCE) as tar:
        assert "model" in tar.getnames()


def test_a_dry_run_counts_large_files_and_sends_nothing() -> None:
    client = FakeClient()
    model = write_model(3 * BLOB_BYTES_MAX)
    submission = SingleSubmission(client, parse_options(["--dry-run", "--include", "model", "true"]), Path(".."))
    assert len(model) < submission.measure() < len(model) + BLOB_BYTES_MAX
    assert not client.uploaded
