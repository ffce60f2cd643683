"""Moves the data of a running store through its RESP port: backup, restore, and import from another server."""
