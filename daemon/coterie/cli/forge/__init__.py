"""Commands for repositories: `coterie github` and `coterie repository`."""
