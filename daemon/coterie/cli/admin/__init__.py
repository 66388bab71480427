"""Commands that administer this machine."""
