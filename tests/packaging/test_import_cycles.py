"""No module imports itself through other modules, even inside a function or under TYPE_CHECKING.

import-linter's `acyclic_siblings` contract cannot check this: it compares packages instead of modules, and our
configuration makes it ignore type-only imports.
"""

from graphlib import CycleError, TopologicalSorter

import grimp
import pytest


@pytest.mark.slow
def test_modules_have_no_import_cycles() -> None:
    graph = grimp.build_graph("coterie", "coterie_protocols", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    imports["coterie"] = set()  # it only re-exports the public names, each loaded on first use
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        pytest.fail(f"import cycle: {' -> '.join(reversed(error.args[1]))}")
