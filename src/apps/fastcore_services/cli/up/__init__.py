"""The parts of `fastcore up`."""
