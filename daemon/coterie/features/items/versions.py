"""Tells which formats a list uses, to those who have not read its plan."""

from coterie.lists.plan import VERSION
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.scheduling.runs.run import Run


def get_list_version(run: Run, dispatcher: str) -> int:
    return VERSION if FORMATS_LABEL in run.specs[dispatcher].labels else 1
