"""Offline repair of a node's data directory; see docs/kv/repair.md.

directory    identifies and locks the directory, and replaces its files in a way that survives interruption
replay       applies log entries in a child process, to find those that crash or hang
diagnosis    finds what cannot be read or applied
leaderless   merges and repairs the stores of leaderless keys
procedures   chooses and performs a repair
conversion   rebuilds a standalone node's directory as that of the first node of a cluster
"""
