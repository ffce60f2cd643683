"""The whole system under an application, beside the servers that it replaces."""
