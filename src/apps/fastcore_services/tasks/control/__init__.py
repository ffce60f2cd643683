"""The control plane of the task queue: an API over HTTP for operators, and for producers without another client, and
the pages that use it."""

from fastcore_services.tasks.control.app import create_app as create_app
