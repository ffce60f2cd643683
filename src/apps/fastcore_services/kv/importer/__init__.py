"""`fastcore kv import`: copies the data of an RDB file or a running Redis into a running store."""
