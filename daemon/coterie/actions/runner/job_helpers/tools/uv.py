"""uv, from the Python package index."""

import re
from collections.abc import Mapping
from pathlib import Path
from platform import machine

from coterie.actions.runner.job_helpers.setup.programs import run_pip
from coterie.actions.runner.job_helpers.setup.versions import Version, parse_version
from coterie.actions.runner.job_helpers.tools.tool import Release, Tool


class Uv(Tool):
    """There are no options."""

    name = "uv"
    program = "uv"
    version_pattern = r"^uv (\d+\.\d+\.\d+)"
    dir_globs = (
        *("{cache}/uv/*/*", "{cache}/uv/*/*/bin"),
        *("{home}/.local/bin", "{home}/.cargo/bin", "/usr/local/bin", "/usr/bin"),
    )

    def list_releases(self, request: str) -> Mapping[Version, Release]:
        listing = run_pip("index", "versions", "uv").partition("Available versions:")[2].partition("\n")[0]
        return dict.fromkeys(filter(None, map(parse_version, re.split(r"[,\s]+", listing))), Release("uv"))

    def download(self, version: Version, release: Release, directory: Path) -> None:
        # pip selects builds for its own C library, which in a job container is not the image's.
        is_musl = any(Path("/lib").glob("ld-musl-*"))
        options = ("--no-deps", "--only-binary=:all:", *([f"--platform=musllinux_1_1_{machine()}"] if is_musl else []))
        run_pip("install", *options, "--target", str(directory), f"uv=={version}")

    def prepare(self, version: Version, program: str) -> Path:
        return self.link_programs(version, program, ("uv", "uvx"))
