"""A package of the test project."""
