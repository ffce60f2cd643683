"""The statistics that the console shows. They cover all workers, and every worker returns the same numbers."""
