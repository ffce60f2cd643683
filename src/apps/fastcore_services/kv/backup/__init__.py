"""Backups of the key-value store, made and restored through its port for clients.

calling.py  nodes, by the slots they answer for; folder.py  what a backup is made of; making.py, restoring.py;
available.py  both for keys that have no leader
"""
