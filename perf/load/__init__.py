"""Load tests that compare running servers with their peers."""
