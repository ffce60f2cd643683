"""The benchmark of streams from jobs to browsers. `benchmark` is its program."""
