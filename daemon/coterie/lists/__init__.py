"""What the submitters, the executors and the readers of a list share with the daemon. See SPEC.md section 7.14."""
