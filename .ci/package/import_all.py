"""Imports every Coterie module, so that a dependency missing from the package fails the build."""

import importlib
import pkgutil

import coterie
import coterie_protocols

for package in (coterie, coterie_protocols):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
