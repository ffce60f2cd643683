"""A broker without listeners: `scheduler.py DSN LEASE_MS`. Prints "leads" each time it becomes the leader."""

import sys
import time

from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.postgres import PostgresStore

dsn, lease = sys.argv[1:]
store = PostgresStore(dsn, lease=int(lease))
leads = False
print("ready", flush=True)
while True:
    store.tick(now_ms())
    if store.health()["leads"] and not leads:
        print("leads", flush=True)
    leads = store.health()["leads"]
    time.sleep(max(0.0, min(0.02, (store.next_at() - now_ms()) / 1000)))
