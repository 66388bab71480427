"""Usage: python -m MODULE NAME [OPTION...]

Stands in for the `zstd` programs as a filter, which is how tar uses them for caches.
"""

import shutil
import signal
import sys
from typing import Final

MODULE: Final = "coterie.actions.runner.job_helpers.files.zstd"
NAMES: Final = ("zstd", "zstdmt", "unzstd")
_IGNORED_OPTIONS: Final = frozenset({"-T0", "-c", "-q", "--quiet", "--long=30"})
_WINDOW_BYTES_MAX: Final = 2**30


def find_zstd() -> tuple[str, ...]:
    return ("zstd",) if shutil.which("zstd") else (sys.executable, "-I", "-m", MODULE, "zstd")


def main() -> None:
    import zstandard  # lazy: most importers have the program

    name, *arguments = sys.argv[1:]
    options = set(arguments) - _IGNORED_OPTIONS
    if options == {"--version"}:
        sys.stdout.write(".".join(map(str, zstandard.ZSTD_VERSION)) + "\n")
        return
    if options - {"-d"}:
        sys.exit(f"{name}: command not found; Coterie replaces it only for caches, so install zstd on this machine")
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    try:
        if options or name == "unzstd":
            decompressor = zstandard.ZstdDecompressor(max_window_size=_WINDOW_BYTES_MAX)
            decompressor.copy_stream(sys.stdin.buffer, sys.stdout.buffer)
        else:
            zstandard.ZstdCompressor(threads=-1, write_checksum=True).copy_stream(sys.stdin.buffer, sys.stdout.buffer)
    except zstandard.ZstdError as error:
        sys.exit(f"{name}: {error}")


if __name__ == "__main__":
    main()
