"""The client's side of a list that runs from a queue. `coterie.features.items` has the jobs.

The `submission` uploads the items and their `inputs`. `following` reads the results while the run goes on, puts them in
`order`, and passes them to the `writer`. The `report` then says what has failed.
"""
