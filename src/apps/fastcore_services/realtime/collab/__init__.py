"""Collaborative editing for Yjs clients (`y-websocket`), served at `/collab/ROOM`."""
