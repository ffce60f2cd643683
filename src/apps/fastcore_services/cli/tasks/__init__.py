"""The subcommands of `fastcore tasks`."""
