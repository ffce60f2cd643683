"""Live collaboration: what editors that speak Yjs (`y-websocket`) connect to at `/collab/ROOM`."""
