"""The `fastcore` command."""
