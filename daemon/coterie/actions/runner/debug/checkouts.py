"""Tracks where a job has checked out the run's source tree, and applies a user's changes there."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.built_in.helper_process import copy_to_job, generate_file_name, run_helper
from coterie.sandbox.isolation.job_processes import LimitExceeded
from coterie.source.manifest import DELETED, MANIFEST_BYTES_MAX, Manifest, decode_manifest_untrusted
from coterie_protocols.errors import BadMessage, UserError, format_truncated_list

_CONFLICTING: Final = "unknown"
"""The version of a file on which the checkouts disagree. It matches no real version, so the client sends the file."""


@dataclass(slots=True)
class _Checkout:
    call: ActionCall
    manifest: dict[str, str]


class Checkouts:
    """The checkouts of one job.

    A manifest describes the files as they were checked out or last updated. It does not follow the changes that steps
    make, so those are kept unless the user changes the same file.
    """

    def __init__(self) -> None:
        self._checkouts: dict[str, _Checkout] = {}

    async def record(self, call: ActionCall, directory: str) -> None:
        """Record a new checkout. A failure is only a warning, because the job may never pause."""
        name = generate_file_name("manifest")
        try:
            await run_helper(call, "git.source_changes.record", directory=directory, out=call.exchange.get_path(name))
            manifest = decode_manifest_untrusted(call.exchange.read(name, MANIFEST_BYTES_MAX))
        except (ActionFailed, BadMessage) as error:
            call.warn(f"A retry will not be able to copy changed files into this checkout: {error}")
        else:
            self._checkouts[directory] = _Checkout(call, manifest)
        finally:
            call.exchange.remove(name)

    def merge_manifests(self) -> Manifest:
        """Return the manifest against which the client finds its changes. It is empty if there is no checkout."""
        manifests = [checkout.manifest for checkout in self._checkouts.values()]
        merged = dict(manifests[0]) if manifests else {}
        for other in manifests[1:]:
            merged |= dict.fromkeys((name for name, _ in merged.items() ^ other.items()), _CONFLICTING)
        return merged

    async def apply(self, manifest_file: Path, archive: Path) -> list[str]:
        """Apply the changes to every checkout, and return notes for the user. Raise UserError or BadMessage."""
        if not self._checkouts:
            return ["No files were copied, because the job has not checked out the source tree."]
        changes = decode_manifest_untrusted(await trio.Path(manifest_file).read_bytes())
        if not changes:
            return ["No files have changed."]
        for directory, checkout in self._checkouts.items():
            await _apply_changes(checkout.call, directory, manifest_file, archive)
            updated = checkout.manifest | changes
            checkout.manifest = {name: version for name, version in updated.items() if version != DELETED}
        copied = [name for name, version in changes.items() if version != DELETED]
        deleted = [name for name, version in changes.items() if version == DELETED]
        actions = [name for name in copied if name.rpartition("/")[2] in ("action.yml", "action.yaml")]
        return [
            *_format_note("Copied {}.", copied),
            *_format_note("Deleted {}.", deleted),
            *_format_note("If the job has already started the action in {}, that change needs a new run.", actions),
        ]


async def _apply_changes(call: ActionCall, directory: str, manifest_file: Path, archive: Path) -> None:
    copies: list[str] = []
    try:
        for file in (manifest_file, archive):
            copies.append(await copy_to_job(call, file, "changes"))
        await run_helper(call, "git.source_changes.apply", directory=directory, manifest=copies[0], archive=copies[1])
    except (ActionFailed, LimitExceeded) as error:
        raise UserError(f"cannot copy the changes into the job: {error}", "fix that in the shell, and retry") from None
    finally:
        for copy in copies:
            call.exchange.remove(Path(copy).name)


def _format_note(template: str, names: list[str]) -> list[str]:
    return [template.format(format_truncated_list(names))] if names else []
