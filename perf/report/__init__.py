"""Turns saved benchmark results into an HTML page and Markdown tables."""
