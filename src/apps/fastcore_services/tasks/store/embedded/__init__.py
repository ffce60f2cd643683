"""The single-broker job store: an LSM tree on disk and an in-memory index of waiting jobs."""

from fastcore_services.tasks.store.embedded.store import EmbeddedStore as EmbeddedStore
