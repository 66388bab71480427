"""`docker/setup-buildx-action` and `docker/setup-qemu-action`, which describe what the job's own engine can build.

Source: the action.yml of each.
"""

import json
import re
from typing import Final

from coterie.actions.runner.built_in.action import ActionCall, BuiltInAction, get_input
from coterie.actions.runner.containers.platforms import BUILDER_NAME, NATIVE_PLATFORM, list_platforms
from coterie.sandbox.hosted_paths import DOCKER_SOCKET

ONE_BUILDER: Final = "the job's engine has one builder, Podman's"
_NO_BUILDKIT: Final = "Podman's builder is used instead of BuildKit"
_FROM_MACHINE: Final = "emulators come from the machine, and a job cannot change them"


async def _set_up_buildx(call: ActionCall) -> None:
    name = get_input(call, "name", BUILDER_NAME)
    platforms = ",".join(_split(get_input(call, "platforms")) or list_platforms())
    node = {"name": name, "endpoint": f"unix://{DOCKER_SOCKET}", "status": "running", "platforms": platforms}
    call.outputs |= {**node, "driver": BUILDER_NAME, "flags": "", "nodes": json.dumps([node], indent=2)}
    call.write(f"Images are built with Podman in the job's own engine. Platforms: {platforms}")


async def _set_up_qemu(call: ActionCall) -> None:
    platforms = list_platforms()
    call.outputs["platforms"] = ",".join(platforms)
    call.write(f"This machine can run: {', '.join(platforms)}")
    requested = _split(get_input(call, "platforms", "all"))
    available = {platform.split("/")[1] for platform in platforms}
    missing = [name for name in requested if name.removeprefix("linux/").partition("/")[0] not in {*available, "all"}]
    if missing or ("all" in requested and platforms == [NATIVE_PLATFORM]):
        call.warn(
            f"This machine has no emulator for {', '.join(missing) or 'other platforms'}, and a job cannot install "
            "one. RUN instructions for those platforms fail until qemu-user-static is installed on the machine."
        )


def _split(text: str) -> list[str]:
    return re.findall(r"[^,\s]+", text)


SETUP_BUILDX: Final = BuiltInAction(
    main=_set_up_buildx,
    inputs=("name", "platforms"),
    unsupported=dict.fromkeys(("buildkitd-config", "buildkitd-config-inline", "endpoint", "append"), _NO_BUILDKIT),
    unneeded={
        **dict.fromkeys(("version", "driver", "driver-opts", "buildkitd-flags", "cache-binary"), _NO_BUILDKIT),
        **dict.fromkeys(("use", "install", "keep-state", "cleanup"), ONE_BUILDER),
    },
)
SETUP_QEMU: Final = BuiltInAction(
    main=_set_up_qemu, inputs=("platforms",), unneeded=dict.fromkeys(("image", "reset", "cache-image"), _FROM_MACHINE)
)
