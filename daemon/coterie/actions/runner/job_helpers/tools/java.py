"""Java Development Kits. Downloads are Eclipse Temurin builds, from the Adoptium API or a mirror of it."""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.job_helpers.setup.downloads import download_archive, extract_archive, fetch_json
from coterie.actions.runner.job_helpers.setup.versions import Version, is_in_range
from coterie.actions.runner.job_helpers.tools.tool import Release, Tool
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError

_API_URL: Final = "https://api.adoptium.net"
_PAGE_SIZE: Final = 20
_PAGES_MAX: Final = 5
_VENDORS: Final = {
    **dict.fromkeys(("temurin", "adopt", "adopt-hotspot"), "adopt|temurin"),
    **dict.fromkeys(("semeru", "adopt-openj9"), "ibm|openj9"),
    "zulu": "azul",
    "corretto": "amazon",
    "liberica": "bellsoft",
    "sapmachine": "sap",
    "dragonwell": "alibaba",
    "kona": "tencent",
}
"""Patterns for the `release` file of each distribution whose vendor has a different name."""


class Java(Tool):
    """The options are `distribution`, `jdk-file` and `early-access`."""

    name = "Java"
    program = "javac"
    version_argument = "-version"
    version_pattern = r"javac (?:1\.(?=[678]\.))?(\d+(?:[._]\d+)*)"
    dir_globs = (
        "{cache}/Java_*/*/*/bin",
        "{home}/.sdkman/candidates/java/*/bin",
        "{home}/.asdf/installs/java/*/bin",
        "{home}/.local/share/mise/installs/java/*/bin",
        "/usr/lib/jvm/*/bin",
        "/usr/bin",
    )

    @property
    def _needs_graalvm(self) -> bool:
        """Whether the workflow needs GraalVM, for which no other JDK is a substitute."""
        return self.options.get("distribution", "").startswith("graalvm")

    def get_download_dir(self, version: Version) -> Path:
        return self.cache / "Java_Temurin-Hotspot_jdk" / str(version) / get_architecture()

    def query_version(self, program: str) -> Version | None:
        if self._needs_graalvm and "GRAALVM" not in _read_release_file(program):
            return None
        return super().query_version(program)

    def list_releases(self, request: str) -> Mapping[Version, Release]:
        if self._needs_graalvm:
            raise UserError("only Temurin builds can be downloaded, not GraalVM")
        base = (os.environ.get("ADOPTIUM_API_URL") or _API_URL).rstrip("/")
        if exact := re.fullmatch(r"(\d+)(?:\.[\dx*]+)*(?:\+.*)?", request):
            major = int(exact[1])
        else:
            majors = fetch_json(f"{base}/v3/info/available_releases")["available_releases"]
            range_ = self.get_offline_range(request) or request
            major = max((major for major in majors if is_in_range(Version((major, 99, 99)), range_)), default=0)
        releases: dict[Version, Release] = {}
        for page in range(_PAGES_MAX if major else 0):
            entries = self._fetch_page(base, major, page)
            for entry in entries:
                version = Version(tuple(int(entry["version_data"][key]) for key in ("major", "minor", "security")))
                for binary in entry["binaries"][:1]:
                    releases.setdefault(version, Release(binary["package"]["link"], binary["package"]["checksum"]))
            if len(entries) < _PAGE_SIZE or not exact or any(is_in_range(version, request) for version in releases):
                break
        return releases

    def _fetch_page(self, base: str, major: int, page: int) -> Any:
        kind, architecture = "ea" if self.options.get("early-access") else "ga", get_architecture()
        return fetch_json(
            f"{base}/v3/assets/feature_releases/{major}/{kind}?architecture={architecture.replace('arm64', 'aarch64')}"
            f"&os=linux&image_type=jdk&jvm_impl=hotspot&sort_order=DESC&page_size={_PAGE_SIZE}&page={page}"
        )

    def download(self, version: Version, release: Release, directory: Path) -> None:
        download_archive(release.location, release.sha256, directory)

    def find_installed(self) -> dict[Version, str]:
        archive = self.options.get("jdk-file")
        if not archive:
            return super().find_installed()
        directory = self.cache / "Java_jdkfile_jdk" / os.path.basename(archive) / get_architecture()
        directory.mkdir(parents=True, exist_ok=True)
        extract_archive(archive, directory)
        return self.query_versions([str(directory / "bin")])

    def prepare(self, version: Version, program: str) -> Path:
        distribution, release = self.options.get("distribution", ""), _read_release_file(program)
        vendor = re.search(r'^IMPLEMENTOR="(.*)"', release, re.MULTILINE)
        is_requested = re.search(_VENDORS.get(distribution, re.escape(distribution)), release, re.IGNORECASE)
        if not is_requested and not self._needs_graalvm and not self.options.get("jdk-file"):
            self.warnings.append(
                f"Using Java {version} from {vendor[1] if vendor else 'an unknown vendor'} instead of the "
                f"distribution '{distribution}'."
            )
        return super().prepare(version, program)


def _read_release_file(program: str) -> str:
    with suppress(OSError):
        return (Path(program).parent.parent / "release").read_text(errors="replace")
    return ""
