"""The subcommands of `fastcore kv`."""
