"""The built-in step types, one per module. `factory.py` loads each on first use. Scheduling happens elsewhere."""
