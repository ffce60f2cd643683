"""Imports the consumers, revocations and usage that version 0.1 has kept in files and in Redis. It only reads those.

When upgrades from 0.1 are no longer supported, delete this package, `cli/commands/gateway_import.py`, the call in
`fleet/member.py` and the table `gateway_imports`, which `store/backup.py` also copies. Nothing else knows the old
formats.
"""
