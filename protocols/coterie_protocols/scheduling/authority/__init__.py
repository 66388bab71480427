"""Who started a run, and who may approve or cancel it."""
