"""Live configuration reload, version history and rollback."""
