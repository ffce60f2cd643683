"""`fastcore gateway explain`: shows how the gateway would handle a request."""
