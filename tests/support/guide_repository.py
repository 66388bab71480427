"""The starting point of guides that assume a running daemon and a clone of an added repository."""

from pathlib import Path

from support.manual import Reader


def start_in_added_clone(reader: Reader, name: str) -> Path:
    """Start the daemon of a machine, enter a clone of an added bare repository, and return the machine's home.

    The placeholder REPO stands for that repository.
    """
    reader.run(name, "coterie up -d")
    reader.run(name, "git init --quiet --bare --initial-branch=main shop.git && git clone --quiet shop.git shop")
    reader.run(name, "cd shop")
    reader.run(name, "coterie repository add")
    home = reader.get_machine(name).home
    reader.placeholders["REPO"] = str(home / "shop.git")
    return home
