"""Go, from go.dev or a mirror."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.setup.downloads import download_archive, fetch_json
from coterie.actions.runner.job_helpers.setup.versions import Version, parse_version
from coterie.actions.runner.job_helpers.tools.tool import Release, Tool
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError

_DOWNLOAD_URL: Final = "https://go.dev/dl"


class Go(Tool):
    """The option is `go-download-base-url`."""

    name = "Go"
    program = "go"
    version_argument = "version"
    version_pattern = r"go version go(\d+(?:\.\d+)+(?:(?:beta|rc)\d+)?)"
    dir_globs = (
        "{cache}/go/*/*/bin",
        "{home}/sdk/go*/bin",
        "{home}/.asdf/installs/golang/*/go/bin",
        "{home}/.local/share/mise/installs/go/*/bin",
        "/usr/local/go/bin",
        "/usr/lib/go-*/bin",
        "/usr/bin",
    )

    def query_version(self, program: str) -> Version | None:
        os.environ["GOTOOLCHAIN"] = "local"  # otherwise Go reports the version that go.mod makes it switch to
        return super().query_version(program)

    def get_offline_range(self, request: str) -> str | None:
        return "x" if request in ("stable", "oldstable") else None

    def resolve_alias(self, alias: str, releases: Mapping[Version, Release]) -> str:
        newest_by_minor = {version.numbers[:2]: version for version in sorted(releases) if version.is_final}
        candidates = list(newest_by_minor.values())[: -1 if alias == "oldstable" else None]
        if not candidates:
            raise UserError(f"no release is {alias}")
        return str(candidates[-1])

    def list_releases(self, request: str) -> Mapping[Version, Release]:
        mirror = self.options.get("go-download-base-url") or os.environ.get("GO_DOWNLOAD_BASE_URL")
        base = (mirror or _DOWNLOAD_URL).rstrip("/")
        suffix = f".linux-{get_architecture().replace('x64', 'amd64')}.tar.gz"
        try:
            index = fetch_json(f"{base}/?mode=json&include=all")
        except UserError:
            if not mirror or request.count(".") != 2 or (exact := parse_version(request)) is None or "x" in request:
                raise
            return {exact: Release(f"{base}/go{exact}{suffix}")}  # a mirror need not have an index
        return {
            version: Release(f"{base}/{file['filename']}", file["sha256"])
            for entry in index
            for file in entry["files"]
            if file["filename"].endswith(suffix) and (version := parse_version(entry["version"].removeprefix("go")))
        }

    def download(self, version: Version, release: Release, directory: Path) -> None:
        download_archive(release.location, release.sha256, directory)

    def prepare(self, version: Version, program: str) -> Path:
        return self.link_programs(version, program, ("go", "gofmt"))
