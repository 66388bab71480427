"""Tests GPU detection and assignment, with stand-in device nodes and a fake nvidia-smi."""

from pathlib import Path

import pytest
import trio
import trio.testing

from coterie.actions.runner.containers.gpu_options import build_gpu_options
from coterie.sandbox.gpu_pool import NO_GPU_ACCESS, GpuAccess, GpuPool
from coterie.system.gpus import detect_gpus
from coterie_protocols.resources import GIB, Gpu


def write_files(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine with two NVIDIA cards, whose device numbers are the reverse of their indexes."""
    write_files(
        tmp_path,
        {
            **dict.fromkeys(("dev/nvidia0", "dev/nvidia1", "dev/nvidia-uvm-tools"), ""),
            "bin/nvidia-smi": "#!/bin/sh\necho '0, GPU-a, RTX 4090, 24576'\necho '1, GPU-b, GB10, [N/A]'\n",
            "proc/driver/nvidia/gpus/a/information": "GPU UUID: \t GPU-a\nDevice Minor: \t 1\n",
            "proc/driver/nvidia/gpus/b/information": "GPU UUID: \t GPU-b\nDevice Minor: \t 0\n",
        },
    )
    (tmp_path / "bin/nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    return tmp_path


def test_nvidia_cards_are_matched_to_their_nodes(root: Path) -> None:
    assert [(gpu.id, gpu.description, Path(*gpu.nodes).name) for gpu in detect_gpus(root)] == [
        ("GPU-b", Gpu("GB10"), "nvidia0"),
        ("GPU-a", Gpu("RTX 4090", 24 * GIB), "nvidia1"),
    ]


async def test_amd_job_gets_only_the_render_node_of_its_card(tmp_path: Path) -> None:
    files = dict.fromkeys(("dev/kfd", "dev/dri/renderD128", "dev/dri/renderD129"), "")
    for number, (simd_count, minor) in enumerate([(0, 0), (192, 129), (192, 128), (192, 130)]):
        node = f"sys/class/kfd/kfd/topology/nodes/{number}"
        files |= {f"{node}/properties": f"simd_count {simd_count}\ndrm_render_minor {minor}\n", f"{node}/name": "gfx11"}
    write_files(tmp_path, files)
    assert [(gpu.id, gpu.description.model) for gpu in detect_gpus(tmp_path)] == [(id_, "AMD gfx11") for id_ in "01"]
    pool = GpuPool(tmp_path)
    async with pool.acquire(1, shared=False), pool.acquire(1, shared=False) as second:
        assert [Path(node).name for node in second.list_sandbox_nodes(shares_graphics=True)] == ["renderD128", "kfd"]
        assert second.build_environment(hides_other_nodes=True) == {"ROCR_VISIBLE_DEVICES": "0"}
        assert second.build_environment(hides_other_nodes=False) == {"ROCR_VISIBLE_DEVICES": "1"}


def test_two_jobs_get_one_gpu_each_and_a_third_waits(root: Path) -> None:
    pool, third = GpuPool(root), list[GpuAccess]()

    async def run_third_job() -> None:
        async with pool.acquire(1, shared=False) as access:
            third.append(access)

    async def run_jobs() -> None:
        async with pool.acquire(1, shared=False) as first, trio.open_nursery() as nursery:
            async with pool.acquire(1, shared=False) as second:
                nursery.start_soon(run_third_job)
                await trio.testing.wait_all_tasks_blocked()
                assert not third
        assert [Path(node).name for node in first.nodes] == ["nvidia0", "nvidia-uvm-tools"]
        assert second.build_environment(hides_other_nodes=True) == {"CUDA_VISIBLE_DEVICES": "GPU-a"}
        assert third == [second]
        async with pool.acquire(0, shared=False) as none, pool.acquire(0, shared=True) as everything:
            assert (none, len(everything.nodes)) == (NO_GPU_ACCESS, 3)

    trio.run(run_jobs)


def test_container_options_depend_on_the_engine(root: Path) -> None:
    gpu, cdi = detect_gpus(root)[1], [root / "cdi"]
    access = GpuAccess(gpu.nodes, (gpu,))
    assert build_gpu_options(access, is_podman=False) == ["--gpus", '"device=GPU-a"']
    assert build_gpu_options(access, is_podman=True, cdi_directories=cdi)[0] == f"--device={root}/dev/nvidia1"
    write_files(root, {"cdi/nvidia.yaml": ""})
    assert build_gpu_options(access, is_podman=True, cdi_directories=cdi) == ["--device=nvidia.com/gpu=GPU-a"]
