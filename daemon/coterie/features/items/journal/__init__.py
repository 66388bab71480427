"""The committed results of a list, in the order of their commits.

The newest records are the *tail*, which is saved like a job's state. The `journal` seals older ones into `segments`,
which are blobs. The `manifest` names all blobs. `stored` finds the journal of a run that has no live dispatcher.
"""
