"""Node.js, from nodejs.org or a mirror, or else from the npm registry."""

import json
import os
import re
import shutil
import tempfile
from collections.abc import Mapping
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.setup.programs import query_program, run_npm
from coterie.actions.runner.job_helpers.setup.versions import Version, parse_version
from coterie.actions.runner.job_helpers.tools.tool import Release, Tool, create_installation_dir
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError

_DIST_URL: Final = "https://nodejs.org/dist"
_NEWEST_ALIASES: Final = ("latest", "current", "node")
_BUNDLED_PACKAGES: Final = (
    ((24, 0), ("npm@11", "corepack@0.34")),
    ((20, 10), ("npm@10", "corepack@0.34")),
    ((20, 5), ("npm@10", "corepack@0.24")),
    ((18, 0), ("npm@9", "corepack@0.18")),
    ((16, 0), ("npm@8", "corepack@0.17")),
    ((0, 0), ("npm@6",)),
)
"""The packages to add to a build from the npm registry, which has none, by the minimum version of Node.js."""
_LINKED_PROGRAMS: Final = ("npm", "npx", "corepack", "yarn", "yarnpkg", "pnpm", "pnpx")


class Node(Tool):
    """The options are `mirror` and `mirror-token`."""

    name = "Node.js"
    program = "node"
    version_pattern = r"^v(\d+\.\d+\.\d+(?:-rc\.\d+)?)\s"
    dir_globs = (
        "{cache}/node/*/*/bin",
        "{home}/.nvm/versions/node/*/bin",
        "{home}/.volta/tools/image/node/*/bin",
        "{home}/.local/share/fnm/node-versions/*/installation/bin",
        "{home}/.asdf/installs/nodejs/*/bin",
        "{home}/.local/share/mise/installs/node/*/bin",
        "/usr/local/bin",
        "/usr/bin",
    )

    def get_offline_range(self, request: str) -> str | None:
        if request in ("lts/*", "lts"):
            return " || ".join((*map(str, range(4, 27, 2)), ">=27"))
        return "x" if request in _NEWEST_ALIASES or request.startswith("lts/") else None

    def resolve_alias(self, alias: str, releases: Mapping[Version, Release]) -> str:
        if alias in _NEWEST_ALIASES:
            return super().resolve_alias(alias, releases)
        lines = {release.lts: version.numbers[0] for version, release in releases.items() if release.lts}
        majors, name = sorted(lines.values(), reverse=True), alias.removeprefix("lts/")
        lines |= {f"-{index}": major for index, major in enumerate(majors)}
        major = lines.get("-0" if name in ("*", "lts") else name)
        if major is None:
            raise LookupError(f"Unable to find LTS release '{name}' for Node version '{alias}'.")
        return str(major)

    def list_releases(self, request: str) -> Mapping[Version, Release]:
        try:
            return self._list_dist_releases(request)
        except UserError as error:
            if self.options.get("mirror"):
                raise
            log_line(f"Trying the npm registry, because the list of releases is unavailable: {error.message}")
            try:
                return _list_registry_releases()
            except UserError as second:
                raise UserError(f"{error.message}; {second.message}") from None

    def _list_dist_releases(self, request: str) -> dict[Version, Release]:
        # lazy: the daemon imports this module
        from coterie.actions.runner.job_helpers.setup.downloads import fetch_json

        mirrors = (self.options.get("mirror"), *map(os.environ.get, ("NODEJS_ORG_MIRROR", "NVM_NODEJS_ORG_MIRROR")))
        default = "https://nodejs.org/download/rc" if "-rc" in request else _DIST_URL
        base, platform = next(filter(None, mirrors), default).rstrip("/"), f"linux-{get_architecture()}"
        return {
            version: Release(f"{base}/v{version}/node-v{version}-{platform}.tar.gz", lts=(entry["lts"] or "").lower())
            for entry in fetch_json(f"{base}/index.json", self._get_authorization())
            if platform in entry["files"] and (version := parse_version(entry["version"]))
        }

    def _get_authorization(self) -> str:
        return self.options.get("mirror-token", "") if self.options.get("mirror") else ""

    def download(self, version: Version, release: Release, directory: Path) -> None:
        from coterie.actions.runner.job_helpers.setup.downloads import download_archive, fetch_text

        if "://" not in release.location:
            _install_from_registry(version, release.location, directory)
            return
        base, _, file = release.location.rpartition("/")
        checksums = fetch_text(f"{base}/SHASUMS256.txt", self._get_authorization())
        match = re.search(rf"^(\w+)\s+{re.escape(file)}\s*$", checksums, re.MULTILINE)
        if match is None:
            raise UserError(f"SHASUMS256.txt does not list {file}")
        download_archive(release.location, match[1], directory, self._get_authorization())

    def prepare(self, version: Version, program: str) -> Path:
        """Create a global prefix for npm, which replaces only the links that lead into its `lib/node_modules`."""
        directory = self.get_download_dir(version)
        if create_installation_dir(directory):
            (directory / "bin" / "node").symlink_to(program)
            (directory / "lib" / "node_modules").mkdir(parents=True)
            for name in _LINKED_PROGRAMS:
                _link_package_program(Path(program).with_name(name), directory)
        return directory


def _link_package_program(program: Path, prefix: Path) -> None:
    if not program.exists():
        return
    script, link = program.resolve(), prefix / "bin" / program.name
    package = next((parent for parent in script.parents[:3] if (parent / "package.json").is_file()), None)
    if package is None:
        link.symlink_to(script)
    elif package.name != "corepack" or program.name == "corepack":  # `corepack enable` is up to the workflow
        if not (package_link := prefix / "lib" / "node_modules" / package.name).is_symlink():
            package_link.symlink_to(package)
        link.symlink_to(Path("../lib/node_modules", package.name, script.relative_to(package)))


def _list_registry_releases() -> dict[Version, Release]:
    from coterie.actions.runner.job_helpers.setup.npm_registry import list_package_versions

    package, today = f"node-linux-{get_architecture()}", datetime.now(UTC).date()
    has_npm = shutil.which("npm")  # it knows all of its settings, such as certificates and proxies
    names = json.loads(run_npm("view", package, "versions", "--json")) if has_npm else list_package_versions(package)
    versions = filter(None, map(parse_version, names))
    return {
        version: Release(package, lts=str(version.numbers[0]) if has_entered_lts(version.numbers[0], today) else "")
        for version in versions
    }


def has_entered_lts(major: int, today: date) -> bool:
    """Apply the release schedule, because the npm registry does not mark LTS releases.

    Up to 26, even versions enter LTS at the end of October. Later, there is one version a year, and each enters LTS.
    """
    if major < 4 or (major < 27 and major % 2):
        return False
    return (today.year, today.month) > (2013 + major // 2 if major < 27 else 2000 + major, 10)


def _install_from_registry(version: Version, package: str, directory: Path) -> None:
    from coterie.actions.runner.job_helpers.setup.npm_registry import download_package

    packages = next(packages for minimum, packages in _BUNDLED_PACKAGES if version.numbers >= minimum)
    with tempfile.TemporaryDirectory(dir=directory.parent) as staging_dir:
        if shutil.which("npm"):
            run_npm("install", "--prefix", staging_dir, f"{package}@{version}")
            Path(staging_dir, "node_modules", package).rename(directory)
            npm = ["npm"]
        else:
            download_package(package, str(version), directory)
            npm = [f"{directory}/bin/node", f"{staging_dir}/bin/npm-cli.js"]
            if not query_program(npm[0], "--version"):
                return  # the caller reports a build that does not run
            download_package("npm", packages[0].partition("@")[2], Path(staging_dir))
        run_npm("install", "--global", "--prefix", str(directory), *packages, npm=npm)
    for name in ("yarn", "yarnpkg", "pnpm", "pnpx"):  # as in a release, `corepack enable` is up to the workflow
        (directory / "bin" / name).unlink(missing_ok=True)
