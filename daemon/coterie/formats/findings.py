"""Findings about many repositories, without repetition."""

import re
from collections.abc import Iterable

from coterie.formats.humanize import format_names


def group_findings(findings: Iterable[tuple[str, str]]) -> list[str]:
    """Format pairs of a repository's name and a text, with one line for all texts that differ only in that name."""
    groups: dict[str, dict[str, str]] = {}
    for name, text in findings:
        general = re.sub(rf"(?:https?://)?{re.escape(name)}(?![\w-]|\.\w)", "REPOSITORY", text)
        groups.setdefault(general, {})[name] = text
    return [
        f"{format_names(list(texts))}: {general if len(texts) > 1 else next(iter(texts.values()))}"
        for general, texts in groups.items()
    ]
