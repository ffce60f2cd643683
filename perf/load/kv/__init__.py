"""Load tests of the key-value store."""
