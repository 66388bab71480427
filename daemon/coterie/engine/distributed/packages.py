"""Provides the virtual environment of a workflow's `requirements`.

As a program, it is two steps of a job, around the restoration of a cache.
"""

import json
import os
import sys
from collections.abc import Mapping
from pathlib import Path

import coterie
import coterie_protocols
from coterie.formats.generated_steps import PACKAGES_DIR
from coterie.generated.packages import compute_key, find_site_packages, install
from coterie_protocols.errors import UserError


def activate(env: Mapping[str, str]) -> tuple[Path, dict[str, str]]:
    """Return the environment's interpreter and variables. The daemon's packages follow its own on `sys.path`."""
    directory = Path(env["HOME"], PACKAGES_DIR)
    roots = [str(Path(package.__path__[0]).parent) for package in (coterie, coterie_protocols)]
    (find_site_packages(directory) / "coterie.pth").write_text("\n".join([*roots, *sys.path]))
    variables = {"PATH": f"{directory / 'bin'}:{env['PATH']}", "VIRTUAL_ENV": str(directory)}
    return directory / "bin" / "python", {**env, **variables}


def has_editable(home: Path) -> bool:
    """Return whether a package of the environment, if there is one, refers to the path of its sources. See PEP 610."""
    origins = find_site_packages(home / PACKAGES_DIR).glob("*.dist-info/direct_url.json")
    return any(json.loads(path.read_bytes()).get("dir_info", {}).get("editable") for path in origins)


def main() -> int:
    # `read_payload` would import the engine, which takes longer than the rest of this step.
    event = json.loads(Path(os.environ["GITHUB_EVENT_PATH"]).read_bytes())
    output = Path(os.environ["GITHUB_OUTPUT"])
    requirements = event["coterie"]["options"]["requirements"]
    os.environ.update((event["coterie"]["options"].get("queue") or {}).get("env", {}))
    try:
        if sys.argv[1] == "install":
            install(requirements, Path.home() / PACKAGES_DIR)
        else:
            output.write_text(f"key={compute_key(requirements)}\n")
    except UserError as error:
        problem = " ".join(error.describe().split())
        output.write_text(f"problem={problem}\n")
        sys.stdout.write(f"::error::{problem}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
