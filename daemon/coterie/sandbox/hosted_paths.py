"""The paths of GitHub's hosted runners. Job helpers import this module, so it must stay quick to load."""

from typing import Final

HOSTED_HOME: Final = "/home/runner"
HOSTED_TOOL_CACHE: Final = "/opt/hostedtoolcache"
SHADOWED_TOOL_CACHE: Final = "/home/.hostedtoolcache"
"""Where a job with fixed paths sees the machine's own HOSTED_TOOL_CACHE, which the job's tool cache covers."""
