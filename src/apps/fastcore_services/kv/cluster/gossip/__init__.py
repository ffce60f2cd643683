"""Failure detection and node discovery with the SWIM gossip protocol."""
