"""File handling for jobs: the exchange directory, glob patterns and `hashFiles`."""
