"""One use of `coterie exec` or `coterie output`. Its functions return the exit code, and raise UserError or OSError."""
