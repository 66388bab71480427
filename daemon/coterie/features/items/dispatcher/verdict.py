"""Says why a list has failed. That reason is also the text of its notification."""

from coterie.features.items.journal.manifest import Manifest
from coterie.formats.humanize import format_count
from coterie.lists.plan import Plan


def explain_failure(plan: Plan, manifest: Manifest) -> str:
    """Return an empty string if the list has succeeded."""
    unfinished = manifest.total - manifest.done - manifest.failed
    is_tolerated = manifest.failed <= (plan.count_allowed_failures(manifest.total) or 0) and not manifest.has_left_files
    if not unfinished and is_tolerated:
        return ""
    parts = [f"of {format_count(manifest.total, 'item')}, {manifest.failed} failed and {unfinished} did not finish"]
    for share in manifest.machines.values():
        if share.failed > max(1, manifest.failed / 2):
            parts.append(f"{share.failed} of the failures were on {share.name}")
    if manifest.errors:
        error, group = max(manifest.errors.items(), key=lambda entry: entry[1].count)
        parts.append(f"the commonest error ({group.count} of them): {error}")
    return "; ".join(parts)
