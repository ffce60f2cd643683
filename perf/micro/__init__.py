"""Microbenchmarks of the toolkit's modules against other libraries."""
