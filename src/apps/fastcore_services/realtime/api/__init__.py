"""The HTTP server API, with which an application backend publishes and manages clients. Compatible with `cent`."""

from fastcore_services.realtime.api.app import ServerApi as ServerApi
