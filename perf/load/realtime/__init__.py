"""Load tests of the real-time server."""
