"""Implementation details of the task SDK. Not part of the public API."""
