"""The data plane: the Faktory protocol server."""
