"""Replica placement and rebalancing. These modules perform no I/O."""
