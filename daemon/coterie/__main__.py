"""Runs the `coterie` command as `python -m coterie`."""

from coterie.cli.main import main

if __name__ == "__main__":
    main()
