"""Jobs in a directory of one broker: an ordered store on the disk, and where each waiting job is in memory."""

from fastcore_services.tasks.store.embedded.store import EmbeddedStore as EmbeddedStore
