"""`docker buildx build` on Podman's builder, for steps and for the built-in docker/build-push-action."""

import sys
from typing import Final

BUILDX_COMMAND: Final = (sys.executable, "-I", "-m", __name__)
ERROR_PREFIX: Final = "ERROR: "
