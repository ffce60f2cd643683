// The connection to the real-time backend: where it is, and how it is.

const state = document.getElementById("state");

/** Of a WebSocket. The backend is at the address this page came from, unless the page says where. */
export function address(path) {
  const place = new URL(path, document.documentElement.dataset.connect || location.origin);
  place.protocol = place.protocol.replace("http", "ws");
  return place.href;
}

export function tell(isThere) {
  state.textContent = isThere ? "live" : "connecting …";
  state.className = isThere ? "good" : "warn";
}
