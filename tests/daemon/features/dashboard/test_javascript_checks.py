"""Lints and type-checks the dashboard's modules. A new module is checked by default."""

import shutil
import subprocess
from pathlib import Path

import pytest

from coterie.features.dashboard.files import STATIC_DIR
from support.node_packages import install_node_packages

pytestmark = pytest.mark.needs_tool("node")

PACKAGES = ("oxlint@1.100.0", "typescript@7.1.2", "preact@10.27.2")
EXEMPT = """
    account.js actions.js api.js app.js clipboard.js components.js context.js deployments.js execution.js
    executions.js forms.js health.js log/autoscroll.js log/expansion.js log/line.js log/log.js log/search.js
    log/sections.js log/source.js log/step.js log/text.js machines.js now.js router.js run.js run/annotations.js
    run/failures.js run/graph.js run/job.js run/jobnames.js run/jobtable.js run/layout.js run/markdown.js
    run/maps.js
    run/reusable.js run/steps.js run/summaries.js run/tests.js run/timeline.js run/timescale.js run/waiting.js
    runs.js schedules.js timings.js
"""
"""The modules that are older than these checks. Do not add to them."""
COMMANDS = {
    "oxlint": "--deny correctness --deny eqeqeq --deny no-var --deny prefer-const --format unix",
    "tsc": "--checkJs --noEmit --strict false --skipLibCheck --target es2024 --module preserve --pretty false",
}
PREACT_TYPES = """
export * from "preact";
export * from "preact/hooks";
export function html(strings: TemplateStringsArray, ...values: unknown[]): import("preact").VNode;
"""


def check(tool: str, directory: Path, added: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Check a copy of the modules, in which Preact has its types and the exempt modules report no errors."""
    packages, checked = install_node_packages(*PACKAGES) / "node_modules", list(added)
    shutil.copytree(STATIC_DIR, directory, dirs_exist_ok=True)
    for path in list(directory.rglob("*.js")):
        name = path.relative_to(directory).as_posix()
        if name in EXEMPT.split() or name.startswith("vendor/"):
            path.write_text(f"// @ts-nocheck\n{path.read_text()}")
        else:
            checked.append(name)
    for name, text in {**added, "vendor/preact.d.ts": PREACT_TYPES}.items():
        (directory / name).write_text(text)
    (directory / "node_modules").symlink_to(packages)
    command = [packages / ".bin" / tool, *COMMANDS[tool].split(), *checked]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("tool", COMMANDS)
def test_modules_pass(tool: str, tmp_path: Path) -> None:
    result = check(tool, tmp_path, {})
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize(
    ("tool", "text"), [("oxlint", "const unused = 1;"), ("tsc", 'import { unused } from "./components.js";')]
)
def test_a_faulty_new_module_fails(tool: str, text: str, tmp_path: Path) -> None:
    result = check(tool, tmp_path, {"added.js": text})
    assert (result.returncode != 0, "added.js" in result.stdout, "unused" in result.stdout) == (True, True, True)


def test_exempt_modules_exist() -> None:
    assert [name for name in EXEMPT.split() if not (STATIC_DIR / name).exists()] == []
