"""The paused jobs of debug runs: who may attach to them, and how a client on any member reaches them."""
