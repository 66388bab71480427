"""The client before a run: checks a command, packs its files, and builds the request that submits it."""
