"""Replaces the py-libp2p modules that depend on packages for which installation requires a C compiler.

py-libp2p imports fastecdsa, coincurve and miniupnpc unconditionally. The replacements are used even where those
packages are installed, so that all installations run the same code.
"""

import os
import sys
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location

_REPLACEMENT_FILES = {
    "libp2p.crypto.secp256k1": "secp256k1.py",
    "libp2p.discovery.upnp.upnp": "disabled.py",
    "libp2p.security.secio.transport": "disabled.py",
}


class _ReplacementFinder:
    """An import hook that loads the files of this package under py-libp2p's module names."""

    @staticmethod
    def find_spec(name: str, _path: object, _target: object = None) -> ModuleSpec | None:
        file = _REPLACEMENT_FILES.get(name)
        return None if file is None else spec_from_file_location(name, os.path.join(os.path.dirname(__file__), file))


def install_replacements() -> None:
    """Install the import hook. It affects only modules that have not been imported yet."""
    sys.meta_path.insert(0, _ReplacementFinder)
