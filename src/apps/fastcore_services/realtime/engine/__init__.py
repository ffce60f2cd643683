"""Engines, which deliver publications and store history and presence: in shared memory, or in Redis."""
