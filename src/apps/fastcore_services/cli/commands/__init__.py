"""The subcommands of `fastcore`. In each module, `add` registers the command and `run` executes it."""
