"""Says why a list has failed. That reason is also the text of its notification."""

from coterie.features.items.journal.manifest import Manifest
from coterie.formats.humanize import format_count
from coterie.formats.lists.plan import Plan


def explain_failure(plan: Plan, manifest: Manifest) -> str:
    """Return an empty string if the list has succeeded."""
    unfinished = manifest.total - manifest.done - manifest.failed
    if not unfinished and manifest.failed <= (plan.count_allowed_failures(manifest.total) or 0):
        return ""
    parts = [f"of {format_count(manifest.total, 'item')}, {manifest.failed} failed and {unfinished} did not finish"]
    if manifest.failed_on:
        machine, count = max(manifest.failed_on.items(), key=lambda entry: entry[1])
        if count > max(1, manifest.failed / 2):
            parts.append(f"{count} of the failures were on {machine}")
    if manifest.errors:
        error, count = max(manifest.errors.items(), key=lambda entry: entry[1])
        parts.append(f"the commonest error ({count} of them): {error}")
    return "; ".join(parts)
