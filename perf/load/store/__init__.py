"""Long-running tests of the LSM store."""
