"""Load tests of the API gateway."""
