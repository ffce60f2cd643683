"""The data plane: proxy engine setup, routing, response caching, hooks and JSON transforms."""
