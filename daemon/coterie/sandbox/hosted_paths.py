"""The paths of GitHub's hosted runners. The fork server imports this module, so it imports not even `typing`."""

HOSTED_HOME = "/home/runner"
HOSTED_SUPPORT = f"{HOSTED_HOME}/work/_coterie"
HOSTED_TOOL_CACHE = "/opt/hostedtoolcache"
SHADOWED_TOOL_CACHE = "/home/.hostedtoolcache"
"""Where a job with fixed paths sees the machine's own HOSTED_TOOL_CACHE, which the job's tool cache covers."""
SYSTEM_TMP_NAME = "system-tmp"
"""The directory of a job that is mounted as its /tmp."""
DOCKER_SOCKET = "/run/docker.sock"
ENGINE_RUNTIME_DIR = "/run/user/65535/engine"
"""Where a job's own container engine keeps its sockets, locks and network namespaces.

The AppArmor profile of pasta lets it open namespaces only below /run/user/UID, with any UID. No user can have this one.
Podman's client would try to write to the directory of the job's own UID, which is read-only.
"""
