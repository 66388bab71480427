"""Python functions as steps: lookup, argument binding and worker processes."""
