"""Reads the `name` of a workflow, even of one that is invalid otherwise."""

from coterie_protocols.workflow.syntax.node_values import get_fields
from coterie_protocols.workflow.syntax.yaml_nodes import Scalar
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted


def read_top_level_name(text: str) -> str:
    name = get_fields(read_yaml_untrusted(text)[0]).get("name")
    return name.text if isinstance(name, Scalar) else ""
