"""Locates the conformance data. It is third-party data, so it is stored outside the checkout.

CONFORMANCE_DIR needs these files, which come from MIT-licensed projects on GitHub:

- expressions/*.json and reader/*.yml: copies of expressions/testdata and workflow-parser/testdata/reader in
  actions/languageservices.
- cron_cases.json: the tests of actions/languageservices.
- act_exprparser.json, act_workflowpattern.json and act_expected.json: pkg/exprparser, pkg/workflowpattern and
  pkg/runner/testdata of nektos/act. Also set ACT_CHECKOUT to a checkout.
- runner_commands.json and runner_file_commands.json: the tests of actions/runner.

The top-level JSON files were extracted from test code, and no script rebuilds them. One more test needs the absolute
path of a checkout of actions/github-script at `v8` in SCRIPT_ACTION_CHECKOUT.
"""

import json
import os
from pathlib import Path

import pytest

from coterie_protocols.workflow.model import Json

CHECKOUT = Path(__file__).resolve().parents[2]


def find_data() -> Path:
    """Return the directory that CONFORMANCE_DIR names, or else the nearest `shared/conformance` above the checkout."""
    if configured := os.environ.get("CONFORMANCE_DIR"):
        if not Path(configured, "expressions").is_dir():
            raise FileNotFoundError(
                f"CONFORMANCE_DIR={configured} has no conformance data; see tests/conformance/shared_data.py"
            )
        return Path(configured).resolve()
    candidates = [parent / "shared" / "conformance" for parent in CHECKOUT.parents]
    return next(filter(Path.is_dir, candidates), candidates[0])


CONFORMANCE_DIR = find_data()

needs_shared_data = pytest.mark.skipif(
    not CONFORMANCE_DIR.is_dir(),
    reason="the conformance data was not found: set CONFORMANCE_DIR (see tests/conformance/shared_data.py)",
)


def load_json(name: str) -> Json:
    """Load a JSON file from the conformance directory."""
    content: Json = json.loads((CONFORMANCE_DIR / name).read_text(encoding="utf-8"))
    return content


def list_data_files(pattern: str) -> list[str]:
    """Return the relative paths of the matching data files, or an empty list if the directory is missing."""
    return sorted(str(path.relative_to(CONFORMANCE_DIR)) for path in CONFORMANCE_DIR.glob(pattern))
