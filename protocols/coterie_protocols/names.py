"""Identifiers, statuses and limits shared by events, workflows and runs.

They are defined separately so that code such as `coterie workflow run` can use them without importing the clock.
"""

import hashlib
from typing import Final, Literal, NewType

Cid = NewType("Cid", str)
"""A CIDv1 in base32: `bafyrei…` for events, and `bafkrei…` or `bafybei…` for blobs."""
PeerId = NewType("PeerId", str)
"""A libp2p peer id (`12D3KooW…`), which contains the peer's Ed25519 public key."""
RunId = NewType("RunId", str)

Status = Literal["success", "failure", "cancelled", "skipped"]
STATUSES: Final[frozenset[str]] = frozenset({"success", "failure", "cancelled", "skipped"})
Placement = Literal["job", "run"]
PLACEMENTS: Final[frozenset[str]] = frozenset({"job", "run"})
UntrustedOrigin = Literal["", "fork", "dependabot"]
"""Where a run's untrusted code comes from (see `scheduling.trust`). It is empty if the code is trusted."""

TASKS_MAX: Final = 1_024
LABELS_MAX: Final = 32
OUTPUTS_MAX: Final = 256
OUTPUT_CHARS_MAX: Final = 16_384
INLINE_OUTPUTS_BYTES_MAX: Final = 40 * 1024
"""The maximum total size of the outputs in a `done`. The whole op is limited to 48 KiB."""
GROUP_CHARS_MAX: Final = 400
PENDING_MAX: Final = 100
MS_MAX: Final = 2**53
PAUSE_S_MAX: Final = 6 * 3600
"""The longest that a failed job of a debug run may stay paused."""

OFFLINE_LABEL: Final = "offline"
"""A job with this label in `runs-on` has no network access. Only peers that can block the network offer the label."""
INTERNET_ONLY_LABEL: Final = "internet-only"
"""A job with this label has the network rules of the strict sandbox. Only peers that can enforce them offer it."""
VOLUME_LABEL_PREFIX: Final = "volume-"
IMAGE_PREFIX: Final = "docker://"
"""Marks a container image where an action could be named."""
CONTAINERS_LABEL: Final = "containers"
"""The label added to jobs that have a container, services or `docker://` steps.

Peers with a container engine offer it.
"""
RELEASE_LABEL: Final = "coterie-0.3"
"""The label of tasks that older releases would execute incorrectly. Every newer member offers it implicitly."""
EXPANSION_LABEL: Final = "coterie-0.4"
"""The label of placeholders whose replacements release 0.3.0 would write without RELEASE_LABEL. It is implicit too."""
IMAGE_PLANNING_LABEL: Final = "coterie-0.5"
"""The label of tasks that release 0.4.0 would expand without images, or run without a secret. It is implicit too."""
STATE_LABEL: Final = "coterie-0.6"
"""The label of tasks that use STATE_ACTION, or that could expand to such tasks. It is implicit too."""
COMMAND_LABEL: Final = "coterie-0.7"
"""The label of tasks whose command or inputs release 0.6.0 would reject or ignore. It is implicit too."""
FORMATS_LABEL: Final = "coterie-0.8"
"""The label of commands, lists and maps, whose formats release 0.7.0 cannot read. It is implicit too."""
DISPATCHER_LABEL: Final = "coterie-dispatcher"
"""The label of the job that hands out the items of a list. Members offer it implicitly with COMMAND_LABEL."""
PILOT_LABEL: Final = "coterie-pilot"
"""The label of the jobs that run the items of a list. Members offer it implicitly with COMMAND_LABEL."""
KEEP_LABEL: Final = "coterie-keep"
"""The label of a dispatcher whose results are kept until they are delivered. It is implicit with FORMATS_LABEL."""
GIT_LABEL: Final = "coterie-git"
"""Offered by members that have Git, from release 0.7.0 on."""
COMMAND_LABELS: Final = frozenset({COMMAND_LABEL, DISPATCHER_LABEL, PILOT_LABEL})
"""The implicit labels that members offer from release 0.7.0 on."""
STATE_ACTION: Final = "coterie/state"
SAVE_AFTER_STOP: Final = "save-after-stop"
"""An input of STATE_ACTION."""
STATE_NAME_PATTERN: Final = r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}"
STATE_NAME_RULE: Final = "use up to 100 letters, digits, `.`, `_` and `-`, and begin with a letter or a digit"
ENGINE_ACTION: Final = "coterie/engine"
PILOT_ACTION: Final = "coterie/pilot"
ITEMS_SUFFIX: Final = "--items"
"""Follows the ID of a distributed map in the key of the job that lists and divides its items."""
BATCH_SUFFIX: Final = "--batch"
"""Follows the ID of a distributed map in the key of its batches or its pilots."""
DISPATCH_SUFFIX: Final = "--dispatch"
"""Follows the ID of a map in the key of its dispatcher, if another job gathers its results."""
IMPLICIT_LABELS: Final = COMMAND_LABELS | {
    RELEASE_LABEL,
    EXPANSION_LABEL,
    IMAGE_PLANNING_LABEL,
    STATE_LABEL,
    FORMATS_LABEL,
    KEEP_LABEL,
}
IMAGE_LABEL_PREFIX: Final = "coterie-image-"
"""With an image's ID, the label of the tasks that run in that image. Machines offer it once they have the image."""
CALL_SEPARATOR: Final = " / "
"""Joins the ID of a calling job to the IDs and keys of the jobs that it calls."""
RUN_CHARS_SHOWN: Final = 12
"""The length of the run ID prefix in suggested commands, which is enough to identify a run."""
_CALLED_NAME_CHARS_MAX: Final = 256
_HASH_CHARS: Final = 12


def name_pilots(dispatcher: str) -> str:
    """Return the job key of a dispatcher's pilots."""
    return dispatcher.removesuffix(DISPATCH_SUFFIX) + BATCH_SUFFIX


def name_python_label(major: int, minor: int) -> str:
    """Return the label that members offer for their daemon's Python, from release 0.7.0 on."""
    return f"coterie-python-{major}.{minor}"


def qualify_name(prefix: str, name: str) -> str:
    """Return the ID or key of a called job within its run. `prefix` is the caller's ID and CALL_SEPARATOR."""
    full_name = prefix + name
    if len(full_name) <= _CALLED_NAME_CHARS_MAX:
        return full_name
    suffix = f"{CALL_SEPARATOR}{hashlib.sha256(full_name.encode()).hexdigest()[:_HASH_CHARS]}"
    return full_name[: _CALLED_NAME_CHARS_MAX - len(suffix)] + suffix
