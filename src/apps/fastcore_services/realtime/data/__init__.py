"""The data plane: WebSocket upgrades, client sessions and command handlers."""
