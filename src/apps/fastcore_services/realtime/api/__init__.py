"""The API for your backend: publish, ask, and decide about clients. PyPI `cent` speaks it."""

from fastcore_services.realtime.api.app import create_app as create_app
