"""The limits of Podman that depend on its version. Job helpers import this module too.

Coterie neither corrects nor predicts these defects of Podman 4.3:
- `COPY --from` fails if its wildcards select no file, and a reused layer keeps the labels of the build that made it.
- `podman build` fails if a relative symlink leads out of its context.
- `docker inspect` has an empty `HostIp` for a port on all addresses. In a job container, so has `docker port`.
- `docker images NAME` also lists an image's other names, and `docker login` uses HTTP only for `localhost:PORT`.
"""

import re
from typing import Final, NamedTuple


def parse_podman_version(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)))


class Limit(NamedTuple):
    """A defect or missing feature of the versions before `fixed_in`. An empty version is unknown."""

    fixed_in: tuple[int, ...]

    def affects(self, version: tuple[int, ...]) -> bool:
        return () < version < self.fixed_in

    def may_affect(self, version: tuple[int, ...]) -> bool:
        return version < self.fixed_in

    @property
    def requirement(self) -> str:
        return f"Podman {'.'.join(map(str, self.fixed_in))} or later"


# Defects
UNMATCHED_FILTERS: Final = Limit((4, 4))  # some filters of `docker ps` match nothing
MISSING_REPO_DIGEST: Final = Limit((4, 4))  # RepoDigests lacks the registry's digest after a push
CONFIRMED_BUILD_LIMITS: Final = Limit((4, 4))  # those without a known fix, which are only possible in later versions
DELETED_MOUNT_TARGETS: Final = Limit((4, 6))  # `RUN --mount` deletes its target, even if the image had files there
REJECTED_HOST_GATEWAY: Final = Limit((5,))  # a build rejects `--add-host NAME:host-gateway`
# `RUN --mount` reaches any file of Podman's user: CVE-2024-1753, 2024-9675 and 2024-11218.
UNCONFINED_BUILDS: Final = Limit((5, 3, 2))
STALE_BIND_MOUNTS: Final = Limit((5, 8))  # the build cache is not known to compare the files of a bind mount
SPLIT_HEALTH_CHECKS: Final = Limit((5, 8))  # their words are joined, and split at spaces unless the result is JSON

# Missing syntax in Dockerfiles. Source: Buildah's CHANGELOG.md.
NO_RUN_NETWORK: Final = Limit((4, 5))
NO_HEREDOCS: Final = Limit((4, 8))
NO_CHECKSUM: Final = Limit((4, 8))
NO_START_INTERVAL: Final = Limit((5, 2))
NO_EXCLUDE: Final = Limit((5, 3))
NO_PARENTS: Final = Limit((5, 5))
NO_SECRET_ENV: Final = Limit((6, 0))
