"""Tests the reuse of the layers that steps pull and build."""

import json
import os
import re
from base64 import b64encode
from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.actions.runner.images import layer_extraction, saved_layers
from coterie.actions.runner.images.layer_extraction import JobStorage, list_provided
from coterie.actions.runner.images.saved_layers import AGE_MS_MAX, SavedLayers
from coterie.system.wall_clock import unix_ms
from support.image_registry import serve_registry
from support.job_engine import NEEDS_JOB_ENGINE, make_harness, run, set_git_metadata

pytestmark = NEEDS_JOB_ENGINE

BUILD = """
- run: |
    test -z "$(docker images --quiet app)$(docker ps --all --quiet)"
    docker build --quiet --tag app .
    echo "built $(docker run app cat /id /copy | xargs)"
"""


def make_files(base: str, version: str) -> dict[str, str]:
    steps = "ENV A=b\nRUN cat /proc/sys/kernel/random/uuid >/id\nRUN --mount=source=version,target=/v cp /v /copy"
    return {"Dockerfile": f"FROM {base}\n{steps}", "version": version}


async def test_a_later_job_reuses_what_steps_have_pulled_and_built(tmp_path: Path) -> None:
    harness = make_harness(tmp_path / "runner")
    (abandoned := tmp_path / "images/removed-by-a-crashed-run").mkdir(parents=True)
    with serve_registry(tmp_path / "registry") as registry:
        base, downloads = registry.push("base"), []
        for version in "12":
            assert (await run(harness, BUILD, files=make_files(base, version))).status == "success", harness.log.text
            downloads.append(registry.count_downloads())
    first, second = re.findall(r"(?m)^built (\S+) (\d)$", harness.log.text)
    assert second == (first[0], "2")
    assert downloads[1] - downloads[0] < downloads[0], "only the image's configuration is downloaded again"
    assert not abandoned.exists(), "without a daemon, nothing else cleans up"


@pytest.mark.nightly
async def test_layers_follow_the_scopes_of_the_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = make_harness(tmp_path / "runner")
    branch = {"ref": "refs/heads/topic", "default_branch": "main"}
    jobs = [(branch, ""), ({}, "environment: live"), ({}, ""), ({"repository": "me/other"}, "")]
    jobs.append(({**branch, "ref": "refs/heads/new"}, ""))
    with serve_registry(tmp_path / "registry") as registry:
        files = make_files(registry.push("base"), "1")
        for git, job in jobs:
            set_git_metadata(monkeypatch, **git)
            assert (await run(harness, BUILD, job, files)).status == "success", harness.log.text
    topic, deployment, main, other, new = re.findall(r"(?m)^built (\S+) 1$", harness.log.text)
    assert len({topic, deployment, main, other}) == 4
    assert new == main


def make_storage(job_dir: Path, layer: str, parent: str = "", config: str = "{}") -> JobStorage:
    """Return a storage with one image, whose own layer is `layer`, and with a container."""
    image = f"image{layer}"
    layers = [{"id": layer, **({"parent": parent} if parent else {})}, {"id": "container", "parent": layer}]
    files = {
        "overlay-layers/layers.json": json.dumps(layers),
        "overlay-images/images.json": json.dumps([{"id": image, "layer": layer, "names": ["app"], "Names": ["app"]}]),
        f"overlay-images/{image}/={b64encode(f'sha256:{image}'.encode()).decode()}": config,
        f"overlay/{layer}/link": layer.upper(),
        f"overlay/{layer}/lower": parent and f"l/{parent.upper()}",
        "overlay/container/diff/secret": "",
    }
    for name, text in files.items():
        (file := job_dir / "storage" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return JobStorage(job_dir, job_dir / "storage")


async def save(tmp_path: Path, layer: str, parent: str = "", config: str = "{}") -> None:
    with ExitStack() as stack:
        opened = (layers := SavedLayers(tmp_path)).open(stack, ["main"], [])
        storage = make_storage(tmp_path / f"job-{layer}", layer, parent, config)
        await layers.save(storage, "main", opened, lambda text: "hunter2" in text)


def list_usable(tmp_path: Path, scope: str = "main") -> set[str]:
    with ExitStack() as stack:
        sets = SavedLayers(tmp_path).open(stack, [scope], [])
    return {name for item in sets for name in list_provided(item.storage) if name.islower()} - {"l"}


async def test_limits_remove_the_least_recently_used_sets_that_no_job_has_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layers = SavedLayers(tmp_path)
    for layer, parent in (("base", ""), ("old", "base"), ("new", "base"), ("orphan", "missing")):
        await save(tmp_path, layer, parent)
    assert (list_usable(tmp_path), list_usable(tmp_path, "other")) == ({"base", "old", "new"}, set())
    monkeypatch.setattr(saved_layers, "SETS_PER_SCOPE_MAX", 3)
    await layers.evict(unix_ms())
    assert (list_usable(tmp_path), len(os.listdir(tmp_path / "layers"))) == ({"base", "new"}, 3)
    with ExitStack() as stack, monkeypatch.context() as patch:
        layers.open(stack, ["main"], [])
        patch.setattr(saved_layers, "BYTES_MAX", 0)
        await layers.evict(unix_ms())
        assert len(os.listdir(tmp_path / "layers")) == 2
    await layers.evict(unix_ms() + AGE_MS_MAX)
    assert not os.listdir(tmp_path / "layers")


async def test_an_image_whose_instructions_have_a_secret_is_not_saved(tmp_path: Path) -> None:
    await save(tmp_path, "a", config='{"history": [{"created_by": "|1 TOKEN=hunter2 /bin/sh -c true"}]}')
    assert not list_usable(tmp_path)


@pytest.mark.parametrize(
    ("instruction", "is_saved"),
    [('ENV A="${V}"', False), ("USER $V", False), ("ENV A=$PATH", True), ("CMD $V", True), ("USER $V${_key_1}", True)],
)
async def test_an_image_that_any_value_of_an_argument_would_match_is_not_saved(
    tmp_path: Path, instruction: str, is_saved: bool
) -> None:
    history = [{"created_by": f"/bin/sh -c #(nop) {text}"} for text in ("ARG U V", instruction)]
    await save(tmp_path, "a", config=json.dumps({"history": history}))
    assert bool(list_usable(tmp_path)) == is_saved


@pytest.mark.parametrize(
    "text", ["{", "7", "[7]", '[{"id": "../../x"}]', '[{"id": "imagea", "layer": [1]}]', "[" * 9999]
)
def test_damaged_records_are_refused(tmp_path: Path, text: str) -> None:
    storage = make_storage(tmp_path, "a")
    (storage.path / "overlay-images/images.json").write_text(text)
    with pytest.raises(ValueError, match=r"record|Expecting"):
        storage.find_reusable(lambda _: False)


async def test_no_spelling_of_a_name_is_saved(tmp_path: Path) -> None:
    await save(tmp_path, "a")
    with ExitStack() as stack:
        [saved] = SavedLayers(tmp_path).open(stack, ["main"], [])
    assert json.loads((saved.storage / "overlay-images/images.json").read_bytes()) == [{"id": "imagea", "layer": "a"}]


def test_a_job_cannot_keep_the_daemon_busy_with_its_records(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = json.dumps("--mount=" * 200_000 + "type=cache")
    storage = make_storage(tmp_path, "a", config=config)
    assert storage.find_reusable(lambda _: False).layers
    monkeypatch.setattr(layer_extraction, "RECORDS_BYTES_MAX", 2 * len(config))
    (storage.path / "overlay-images/images.json").write_text(json.dumps([{"id": "imagea"}] * 3))
    with pytest.raises(ValueError, match="too large"):
        JobStorage(storage.job_dir, storage.path).find_reusable(lambda _: False)


def test_nothing_is_moved_through_a_link(tmp_path: Path) -> None:
    storage, outside = make_storage(tmp_path / "job", "a"), tmp_path / "outside"
    reusable = storage.find_reusable(lambda _: False)
    (storage.path / "overlay").rename(outside)
    (storage.path / "overlay").symlink_to(outside)
    with pytest.raises(NotADirectoryError):
        storage.move(reusable, tmp_path / "dest")
    assert (outside / "a").exists()
