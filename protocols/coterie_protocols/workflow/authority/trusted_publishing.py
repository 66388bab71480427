"""Recognizes the steps that need the forge's OpenID Connect token, because their service accepts no other issuer."""

import re
from collections.abc import Iterable
from typing import Final

from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.syntax.action_reference import iter_action_names

_ACTIONS: Final = (
    *("pypa/gh-action-pypi-publish", "js-devtools/npm-publish", "changesets/action", "rubygems/", "nuget/login"),
    *(
        "rust-lang/crates-io-auth-action",
        "actions/attest",
        "actions/deploy-pages",
        "sigstore/",
        "ossf/scorecard-action",
    ),
)
_COMMAND: Final = re.compile(
    r"\b(?:npm|pnpm|yarn|uv|pdm|poetry|hatch|jsr|deno|pub|lerna|changeset)\b[^\n;&|]{0,80} publish\b"
    r"|\btwine upload\b|\bgem push\b|\bsemantic-release\b"
)


def needs_forge_identity(steps: Iterable[Step]) -> bool:
    """Return whether a job that requests a token uses it to publish a package or an attestation."""
    return any(
        _COMMAND.search(step.run or "")
        or any(name.lower().startswith(_ACTIONS) for name in iter_action_names(step.uses))
        for step in steps
    )
