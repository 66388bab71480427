"""Tests that layers are applied in order, and only inside the image's directory."""

import gzip
import tarfile
from pathlib import Path

import pytest

from coterie.actions.runner.job_images import store as store_module
from coterie.actions.runner.job_images.store import JobImageStore
from coterie.sandbox.image_programs import find_image_program
from coterie_protocols.errors import UserError
from support.job_images import build_layer, file, link


async def unpack(directory: Path, *layers: bytes) -> JobImageStore:
    files = [directory / f"layer-{number}" for number in range(len(layers))]
    for path, layer in zip(files, layers, strict=True):
        path.write_bytes(gzip.compress(layer, 1))
    await (store := JobImageStore(directory / "images")).unpack("it", "sha256:0", {}, files, ())
    return store


def list_files(root: Path) -> dict[str, str]:
    files = (path for path in root.rglob("*") if not path.is_symlink() and path.is_file())
    return {str(path.relative_to(root)): path.read_text() for path in files}


@pytest.mark.needs_sandbox
async def test_later_layers_replace_and_delete_files(tmp_path: Path) -> None:
    lower = build_layer(*(file(name, "1") for name in ("a", "gone/b", "opaque/old", "opaque/sub/old", "dir/c")))
    upper = build_layer(
        *(file("a", "2"), file(".wh.gone"), file("dir", "2"), link("hard", "a", tarfile.LNKTYPE)),
        *(file("opaque/sub/new", "2"), file("opaque/.wh..wh..opq"), file("usr/bin/x", "2", mode=0o755)),
        link("bin", "/usr/bin"),
    )
    await unpack(tmp_path, lower, upper)
    root = tmp_path / "images/it/root"
    assert list_files(root) == dict.fromkeys(("a", "dir", "hard", "opaque/sub/new", "usr/bin/x"), "2")
    assert [find_image_program(str(root), name, "/sbin:/bin") for name in ("x", "sh")] == ["/bin/x", None]


@pytest.mark.needs_sandbox
async def test_a_hostile_layer_writes_nothing_outside_its_directory(tmp_path: Path) -> None:
    (outside := tmp_path / "outside").mkdir()
    (outside / "kept").write_text("mine")
    layer = build_layer(
        *(file("../../../outside/dots", "x"), file(f"{outside}/absolute", "x")),
        *(link("out", str(outside)), file("out/kept", "x"), file("out/.wh.kept"), file("out/.wh..wh..opq")),
        *(link("up", "../../.."), file("up/outside/relative", "x"), file(".wh..."), file("up/.wh.outside")),
        file("device", type=tarfile.CHRTYPE, devmajor=1, devminor=3),
    )
    await unpack(tmp_path, layer)
    assert list_files(outside) == {"kept": "mine"}
    assert not (tmp_path / "images/it/root/device").exists()

    with pytest.raises(UserError, match=r"cannot unpack the image: .*No such file"):
        await unpack(tmp_path, build_layer(link("hard", str(outside / "kept"), tarfile.LNKTYPE)))
    assert (outside / "kept").stat().st_nlink == 1
    assert not (tmp_path / "images/it").exists()


async def test_an_image_cannot_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store_module, "FREE_SHARE", 0)
    with pytest.raises(UserError, match="disk space"):
        await unpack(tmp_path, build_layer(file("a", "1")))


@pytest.mark.needs_sandbox
async def test_an_image_is_removed_only_when_no_job_uses_it(tmp_path: Path) -> None:
    store = await unpack(tmp_path, build_layer(file("a", "1")))
    with store.use("it") as image:
        assert not store.remove_others(())
        assert list_files(Path(image.root)) == {"a": "1"}
    assert store.remove_others(["it"])
    assert store.measure() > 0
    assert store.remove_others(())
    with store.use("it") as image:
        assert (image, store.measure()) == (None, 0)
