"""The real broker, run inside an application's process for its tests. See docs/tasks/testing.md."""

from fastcore_services.tasks.testing.simulated import Broker, Clock

__all__ = ["Broker", "Clock"]
