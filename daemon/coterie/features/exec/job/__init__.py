"""The program that the jobs of `coterie exec` run inside their sandboxes."""
