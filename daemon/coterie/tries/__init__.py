"""The files and processes of a try, inside the sandbox of a command or a map.

A try sees the source tree and the files of the `set_up` as real files, at the path where the set-up ran, and none of
another try's changes. `trees` chooses how: an `overlay_tree` where mounts work, and otherwise a `clean_tree`. After the
try, its `processes` are killed, and `left_files` finds what it has written that would otherwise be lost.
For `--done`, an `open_watch` reports which files of the source tree it has opened, and an `input_watch` which inputs
of other items.
"""
