"""Users with API keys, for tests of what the response cache shares between them."""

import hashlib
import json

_KEYS = json.dumps(
    [{"sha256": hashlib.sha256(f"key-of-{name}".encode()).hexdigest(), "subject": name} for name in ("ann", "bob")]
)

#: The provider `users` reads X-Key and sets X-User; `links` reads the query parameter `key`.
AUTH = f"""\
auth:
  providers:
    users: {{api_keys: {{header: X-Key, keys: {_KEYS}}}, headers: {{X-User: sub}}}}
    links: {{api_keys: {{query: key, keys: {_KEYS}}}}}
"""
ANN = "X-Key: key-of-ann"
BOB = "X-Key: key-of-bob"
