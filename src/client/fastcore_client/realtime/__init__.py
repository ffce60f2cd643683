"""The application's side of the real-time server."""
