"""The modules that the task worker and fastcore's servers have in common."""
