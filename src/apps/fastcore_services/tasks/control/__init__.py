"""The task queue's control plane: an HTTP API for operators and producers, and the web console."""

from fastcore_services.tasks.control.app import create_app as create_app
