"""Timing, process control and reporting for the benchmarks."""
