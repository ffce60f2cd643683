"""Integrations, under the names that they have in Celery."""
