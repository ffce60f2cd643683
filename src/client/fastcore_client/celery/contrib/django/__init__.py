"""The integration with Django."""
