"""Downloads packages from the machine's npm registry, for a job that has no npm.

Sources: npm/registry, docs/responses/package-metadata.md; npm's "npmrc".
"""

import base64
import os
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.job_helpers.setup.downloads import download_archive, fetch_json
from coterie.actions.runner.job_helpers.setup.versions import filter_versions, parse_version
from coterie_protocols.errors import UserError

_DEFAULT_REGISTRY: Final = "https://registry.npmjs.org"
_ABBREVIATED: Final = "application/vnd.npm.install-v1+json, */*;q=0.5"


def list_package_versions(name: str) -> dict[str, Any]:
    """Return the metadata of a package by version. Raise UserError on failure."""
    registry, authorization = find_registry()
    return dict(fetch_json(f"{registry}/{name}", authorization, _ABBREVIATED)["versions"])


def download_package(name: str, range_: str, directory: Path) -> None:
    """Extract the newest version in a range, without its dependencies. Raise UserError on failure."""
    (registry, authorization), versions = find_registry(), list_package_versions(name)
    if not (matches := filter_versions(filter(None, map(parse_version, versions)), range_, False)):
        raise UserError(f"the npm registry has no {name}@{range_}")
    dist = versions[str(matches[-1])]["dist"]
    algorithm, _, encoded = dist.get("integrity", "sha1").partition("-")
    checksum = base64.b64decode(encoded).hex() or dist["shasum"]
    # The URL in the metadata may name another host, which must not get the login.
    download_archive(f"{registry}/{name}/-/{name}-{matches[-1]}.tgz", checksum, directory, authorization, algorithm)


def find_registry() -> tuple[str, str]:
    """Return the registry's URL and the Authorization header, from the settings that the runner gives to npm."""
    file = Path(os.environ.get("NPM_CONFIG_GLOBALCONFIG", ""))
    lines = (line.partition("=") for line in (file.read_text("utf-8") if file.is_file() else "").splitlines())
    settings = {key.strip(): value.strip(" \"'") for key, _, value in lines}
    variables = (value for name, value in os.environ.items() if name.lower() == "npm_config_registry")
    registry = (next(variables, "") or settings.get("registry") or _DEFAULT_REGISTRY).rstrip("/")
    keys = ((*key.rpartition(":")[::2], value) for key, value in sorted(settings.items()))
    login = {name: value for scope, name, value in keys if scope.startswith("//") and f":{scope}" in f"{registry}/"}
    if "_authToken" in login:
        return registry, f"Bearer {login['_authToken']}"
    if "username" in login and "_password" in login:
        pair = login["username"].encode() + b":" + base64.b64decode(login["_password"])
        return registry, f"Basic {base64.b64encode(pair).decode()}"
    return registry, f"Basic {login['_auth']}" if "_auth" in login else ""
