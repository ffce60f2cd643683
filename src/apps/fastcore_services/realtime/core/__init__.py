"""Protocol messages, token claims and permission rules. This package does no I/O."""
