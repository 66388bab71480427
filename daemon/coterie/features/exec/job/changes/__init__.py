"""With `--apply` or `--branch`, gives each try a clean tree, and finds what the try has changed."""
