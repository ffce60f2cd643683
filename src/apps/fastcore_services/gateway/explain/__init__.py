"""`fastcore gateway explain` and POST /explain: show how the gateway would handle a request."""
