"""Tests how the source of an image is recognized and read."""

import gzip
import json
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from coterie.features.images import command, sources
from coterie.features.images.archives import open_archive
from coterie.features.images.sources import add_base_argument, find_default_recipe, obtain_archive
from coterie_protocols.errors import UserError
from support.job_images import ENV, build_config, build_layer, file, write_docker_archive, write_oci_archive

LAYER = build_layer(file("a", "1"))


def read(path: Path, architecture: str | None = None) -> tuple[str, str, bytes]:
    with open_archive(path) as archive:
        image = archive.select(architecture, "x64")
        archive.copy_layer(*image.layers[0], copy := path.with_suffix(".gz"))
    assert image.env == ENV
    return image.architecture, image.digest, copy.read_bytes()


def test_both_formats_give_the_same_digest_and_blob(tmp_path: Path) -> None:
    digest = write_docker_archive(tmp_path / "docker.tar", [LAYER])
    architecture, *_ = expected = read(tmp_path / "docker.tar")
    write_oci_archive(tmp_path / "oci.tar", {architecture: [LAYER], "x86": [b""]})
    assert read(tmp_path / "oci.tar", architecture) == expected
    assert (expected[1], gzip.decompress(expected[2])) == (digest, LAYER)
    with pytest.raises(UserError, match="expected one Linux image for arm, but the source has: "):
        read(tmp_path / "oci.tar", "arm")


def build_archive(layer: bytes) -> bytes:
    manifest = json.dumps([{"Config": "config", "Layers": ["layer"]}])
    return build_layer(file("manifest.json", manifest), file("config", build_config([LAYER])), file("layer", layer))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"text", "^bad.tar is empty, truncated or not a tar archive\nsave"),
        (b"", "^bad.tar is empty, truncated or not a tar archive\nsave"),
        (build_archive(LAYER)[:4000], "^bad.tar is empty, truncated or not a tar archive\nsave"),
        (LAYER, "it has no file index.json"),
        (build_layer(file("manifest.json", "[1]")), "not an OCI or Docker archive"),
        (build_archive(b"other"), "does not match its digest"),
        (build_archive(gzip.compress(LAYER)[:-20]), "truncated"),
    ],
    ids=range(7),
)
def test_a_bad_archive_is_rejected(content: bytes, message: str, tmp_path: Path) -> None:
    (tmp_path / "bad.tar").write_bytes(content)
    with pytest.raises(UserError, match=message):
        read(tmp_path / "bad.tar")


@pytest.mark.needs_tool("zstd")
def test_zstd_layers_are_converted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    compressed = subprocess.check_output(["zstd"], input=LAYER)
    (good := tmp_path / "good.tar").write_bytes(build_archive(compressed))
    assert gzip.decompress(read(good)[2]) == LAYER
    (bad := tmp_path / "bad.tar").write_bytes(build_archive(compressed[:-20]))
    with pytest.raises(UserError, match="does not match its digest"):
        read(bad)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert gzip.decompress(read(good)[2]) == LAYER


def test_only_references_and_dockerfiles_need_an_engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sources, "_ENGINES", ())
    write_docker_archive(archive := tmp_path / "saved", [LAYER])
    assert obtain_archive(str(archive), None, (), tmp_path) == archive
    for source, message in {
        "registry.invalid/image:1": "needs Podman or Docker",
        str(find_default_recipe()): "needs Podman or Docker",
        "missing.tar": "missing.tar does not exist",
        str(tmp_path): "Dockerfile does not exist",
    }.items():
        with pytest.raises(UserError, match=message):
            obtain_archive(source, None, (), tmp_path)
    with pytest.raises(UserError, match="only to a Dockerfile"):
        obtain_archive(str(archive), None, ["A=1"], tmp_path)


@pytest.mark.parametrize("is_installed", [False, True])
def test_without_a_source_the_command_builds_the_recipe(tmp_path: Path, monkeypatch, is_installed: bool) -> None:
    recipe = Path(__file__).resolve().parents[4] / "config/image/Dockerfile"
    if is_installed:
        (recipe := tmp_path / "share/coterie/image/Dockerfile").parent.mkdir(parents=True)
        recipe.touch()
        monkeypatch.setattr(sources, "coterie", Mock(__path__=[tmp_path / "lib/python3/site-packages/coterie"]))
        monkeypatch.setattr(sources, "sys", Mock(prefix=tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(command, "get_client", Mock())
    monkeypatch.setattr(sources, "_run_engine", engine := Mock(side_effect=UserError("the build failed")))
    result = CliRunner().invoke(command.set_image, ["ubuntu-latest", "--build-arg", "BASE=debian"])
    assert result.exception is engine.side_effect
    assert {"build", "--build-arg=BASE=debian", f"--file={recipe}"} <= set(engine.call_args.args)


def test_the_recipe_builds_the_release_of_the_label() -> None:
    assert add_base_argument("Ubuntu-22.04-arm", []) == ["BASE=docker.io/library/ubuntu:22.04"]
    assert add_base_argument("ubuntu-22.04", ["BASE=debian"]) == ["BASE=debian"]
    assert add_base_argument("ubuntu-latest", []) == []
