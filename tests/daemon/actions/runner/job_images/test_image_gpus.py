"""Runs jobs in an image on a machine with a fake NVIDIA card and driver, which exist only in a mount namespace."""

import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
import trio

import support
from support.image_harness import check, make_harness, pin
from support.job_images import build_layer, build_system, file
from support.runner_harness import make_single_job_workflow

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="it creates device nodes"),
    *map(pytest.mark.needs_tool, ("busybox", "cc")),
]

LIBRARY = 'const char *describe(void) { return "0, GPU-a, Fake, 1024"; }'
PROGRAM = """
#include <dlfcn.h>
#include <stdio.h>
int main(void) {
    void *library = dlopen(LIBRARY, RTLD_NOW);
    puts(library ? ((const char *(*)(void))dlsym(library, "describe"))() : dlerror());
    return !library;
}
"""
INSTALL = """
mkdir -p bin dev lib/nvidia
cc -shared -fPIC -o lib/libcuda.so.550.1 library.c && ln -s libcuda.so.550.1 lib/libcuda.so.1
# Debian's packages have absolute links to another directory.
cp lib/libcuda.so.550.1 lib/nvidia/libnvidia-ml.so.1 && ln -s "$LIBRARY_DIR/nvidia/libnvidia-ml.so.1" lib
cc -DLIBRARY='"libnvidia-ml.so.1"' -o bin/nvidia-smi program.c -ldl
cc -DLIBRARY='"libcuda.so.1"' -o cuda-program program.c -ldl
mount -t overlay -o "lowerdir=lib:$LIBRARY_DIR" overlay "$LIBRARY_DIR"
mount -t overlay -o lowerdir=bin:/usr/bin overlay /usr/bin
mount -t tmpfs tmpfs dev && cp -a /dev/null /dev/zero /dev/urandom /dev/fd dev && mkdir dev/shm
for name in nvidiactl nvidia0; do mknod -m 666 dev/$name c 1 3; done
mount --no-mtab --move dev /dev
exec "$@"
"""
WITH_GPU = """
- run: |
    set -x
    test -c /dev/nvidia0 -a "$CUDA_VISIBLE_DEVICES" = GPU-a
    test "$(cuda-program)" = "0, GPU-a, Fake, 1024"
    test "$(nvidia-smi)" = "0, GPU-a, Fake, 1024"
"""
WITHOUT_GPU = """
- run: |
    set -x
    test ! -e /dev/nvidia0 -a -z "$(command -v nvidia-smi)"
    cuda-program | grep 'libcuda.so.1: cannot open'
"""


def test_only_a_job_with_a_gpu_gets_the_driver(tmp_path: Path) -> None:
    (tmp_path / "library.c").write_text(LIBRARY)
    (tmp_path / "program.c").write_text(PROGRAM)
    library_dir = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}"
    env = {**os.environ, "LIBRARY_DIR": library_dir, "PYTHONPATH": str(Path(support.__path__[0]).parent)}
    command = ["unshare", "--mount", "sh", "-ec", INSTALL, "sh", sys.executable, __file__]
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


async def run_jobs(directory: Path) -> None:
    program = file("opt/tools/cuda-program", (directory / "cuda-program").read_bytes(), mode=0o755)
    harness = await make_harness(directory, [build_system(libraries_of=("cc",)), build_layer(program)])
    workflow = make_single_job_workflow(WITH_GPU).replace("runs-on: any", "runs-on: [any, gpu]")
    result = await harness.run(pin(harness, harness.make_task(workflow)), 180)
    assert result.status == "success", harness.log.text
    await check(harness, WITHOUT_GPU)


if __name__ == "__main__":
    trio.run(run_jobs, Path.cwd())
