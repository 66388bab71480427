"""Queries that compare the runs of one repository: flaky tests, deployments, and trends of queue and run times."""
