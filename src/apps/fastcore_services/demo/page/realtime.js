// The URL of the real-time backend, and the connection status indicator.

const state = document.getElementById("state");

/** Returns the WebSocket URL for `path`. The backend is at the page's origin unless `data-connect` is set. */
export function address(path) {
  const url = new URL(path, document.documentElement.dataset.connect || location.origin);
  url.protocol = url.protocol.replace("http", "ws");
  return url.href;
}

export function showConnectionState(isConnected) {
  state.textContent = isConnected ? "live" : "connecting …";
  state.className = isConnected ? "good" : "warn";
}
