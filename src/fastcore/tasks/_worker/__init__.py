"""`fastcore worker`: runs the jobs of an App. docs/tasks/worker.md says how its processes work together."""
