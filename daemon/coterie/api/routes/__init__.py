"""The API routes, with one module per feature."""
