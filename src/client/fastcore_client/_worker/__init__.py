"""Implementation of `fastcore worker`: a supervisor and child processes that run jobs. See docs/tasks/worker.md."""
