"""The cluster metadata that Raft group 0 stores, and the commands that change it."""
