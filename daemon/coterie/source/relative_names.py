"""Makes many paths relative to one directory. `os.path.relpath` takes longer for a path than reading a small file."""

import os


class RelativeNames:
    """Relative paths, including `start`, are below the current directory, which must not change."""

    def __init__(self, start: str | os.PathLike[str]) -> None:
        self._start = os.path.abspath(start)
        self._special_parts = {"", ".", "..", *self._start.split("/")}
        """A path that ends in one of these can be shorter than its directory's, as the parents of `start` are."""
        self._prefixes: dict[str, str] = {}

    def relate(self, path: str) -> str:
        """Return what `os.path.relpath` does."""
        directory, slash, last_part = path.rpartition("/")
        if last_part in self._special_parts:
            return os.path.relpath(path, self._start)
        directory += slash
        if directory not in self._prefixes:
            self._prefixes[directory] = f"{os.path.relpath(directory or '.', self._start)}/".removeprefix("./")
        return self._prefixes[directory] + last_part
