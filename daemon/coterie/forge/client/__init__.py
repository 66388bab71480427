"""The HTTP client for a forge's API, with its cache and rate limits."""
