"""The programs in GitHub's Ubuntu image, which workflows use without installing them.

Source: github.com/actions/runner-images, images/ubuntu.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from coterie.system.packages import format_package_suggestion

PYTHON_SHIMS_DIR: Final = "pythons/shims"
"""The directory in the tool cache that setup-uv fills. It comes late in PATH, because uv uses the first Python."""
ON_DEMAND: Final = ("pipx", "yarn")
"""Programs that are downloaded when a step first runs them."""

_NAMED_AFTER_PACKAGE: Final = """
    ansible ant autoconf automake bison brotli buildah bzip2 cargo clang clang-format clang-tidy cmake composer curl
    fakeroot file flex g++ gcc gfortran gh git git-lfs gradle jq lz4 m4 make mediainfo nginx npm p7zip parallel patch
    patchelf perl php phpunit pigz pkg-config podman python3 rpm rsync ruby rustc shellcheck skopeo sqlite3 sshpass sudo
    swig time tree unzip wget yamllint yq zip zstd
"""
PACKAGES: Final[Mapping[str, str]] = {
    **{name: name for name in _NAMED_AFTER_PACKAGE.split()},
    **dict.fromkeys(("ar", "ld", "objdump", "strip"), "binutils"),
    **dict.fromkeys(("cc", "c++"), "build-essential"),
    **dict.fromkeys(("cpack", "ctest"), "cmake"),
    **dict.fromkeys(("dig", "nslookup"), "dnsutils"),
    **dict.fromkeys(("gem", "rake"), "ruby"),
    **dict.fromkeys(("go", "gofmt"), "golang-go"),
    **dict.fromkeys(("java", "javac"), "default-jdk"),
    **dict.fromkeys(("locale-gen", "update-locale"), "locales"),
    **dict.fromkeys(("pip", "pip3"), "python3-pip"),
    **dict.fromkeys(("psql", "pg_isready"), "postgresql-client"),
    **dict.fromkeys(("scp", "ssh", "ssh-keygen"), "openssh-client"),
    **dict.fromkeys(("Xvfb", "xvfb-run"), "xvfb"),
    "7z": "p7zip-full",
    "aclocal": "automake",
    "aria2c": "aria2",
    "autoreconf": "autoconf",
    "aws": "awscli",
    "clang++": "clang",
    "docker": "docker.io",
    "gpg": "gnupg",
    "hg": "mercurial",
    "ip": "iproute2",
    "libtoolize": "libtool",
    "lsb_release": "lsb-release",
    "makeinfo": "texinfo",
    "mvn": "maven",
    "mysql": "default-mysql-client",
    "nc": "netcat-openbsd",
    "netstat": "net-tools",
    "ninja": "ninja-build",
    "node": "nodejs",
    "npx": "npm",
    "ping": "iputils-ping",
    "python": "python-is-python3",
    "xz": "xz-utils",
}
"""The Debian or Ubuntu package of each program."""

DOWNLOAD_PAGES: Final[Mapping[str, str]] = {
    "az": "https://aka.ms/azure-cli",
    "bazel": "https://bazel.build/install",
    "cabal": "https://www.haskell.org/ghcup",
    "conda": "https://conda-forge.org/download",
    "dotnet": "https://dot.net",
    "gcloud": "https://cloud.google.com/sdk",
    "ghc": "https://www.haskell.org/ghcup",
    "google-chrome": "https://www.google.com/chrome",
    "helm": "https://helm.sh",
    "julia": "https://julialang.org",
    "kind": "https://kind.sigs.k8s.io",
    "kubectl": "https://kubernetes.io/docs/tasks/tools",
    "pwsh": "https://aka.ms/powershell",
    "rustup": "https://rustup.rs",
    "stack": "https://www.haskell.org/ghcup",
    "swift": "https://www.swift.org/install",
    "vcpkg": "https://vcpkg.io",
}
"""Where to get the programs that distributions do not reliably package."""

_NOT_FOUND: Final = re.compile(
    r":[: ]([\w.+-]{1,40}): (?:[Cc]ommand )?not found\b"
    r"|(?:make(?:\[\d+\])?|env): ['\u2018]?([\w.+-]{1,40})['\u2019]?: No such file"
    r"|Unable to locate executable file: ([\w+-]{1,40})\."
    r"|\bspawn(?:Sync)? ([\w.+-]{1,40}) ENOENT"
)
"""How shells, `make`, `env`, GitHub's toolkit and Node.js report a missing program."""
_UBUNTU_LABEL: Final = re.compile(r"ubuntu-[\w.-]{1,40}")
_NOT_FOUND_MARKERS: Final = ("not found", "No such file", "Unable to locate", "ENOENT")


def explain_missing_programs(output: str) -> Iterator[str]:
    """Yield installation instructions for each program of GitHub's image that `output` reports as missing."""
    if not any(marker in output for marker in _NOT_FOUND_MARKERS):
        return
    for name in map("".join, _NOT_FOUND.findall(output)):
        if name in PACKAGES:
            command = format_package_suggestion(PACKAGES[name], quote="`")
            yield f"GitHub's runners have {name} preinstalled; on this machine, run {command}."
        elif name in DOWNLOAD_PAGES:
            yield f"GitHub's runners have {name} preinstalled; to install it here, see {DOWNLOAD_PAGES[name]}."


def recommend_image(instructions: Collection[str], labels: Sequence[str], is_in_image: bool) -> list[str]:
    """Return the hints for a job with these labels, given the `instructions` for its missing programs."""
    if not instructions:
        return []
    if is_in_image:
        return ["The job's image lacks a program that GitHub's runners have: add it, or install it in a step."]
    label = next((label for label in labels if _UBUNTU_LABEL.fullmatch(label)), "LABEL SOURCE")
    return [*instructions, f"Or give this job the same tools on every machine: `coterie image set {label}`."]
