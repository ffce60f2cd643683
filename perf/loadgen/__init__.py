"""An HTTP load generator for the benchmarks and tests: `python -m perf.loadgen URL`. It is compiled on first use."""
