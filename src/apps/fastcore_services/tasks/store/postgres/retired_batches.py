"""Completes the migration that removes batches. SQL cannot do this part, because the records are in MessagePack."""

from fastcore_services.tasks.core.retired_batches import decode_batch, pending_callbacks
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.pool import ConnectionPool

CHUNK_SIZE = 20  # It is small, because a callback can be a megabyte.


def retire_batches(db: ConnectionPool, committer: Committer, now: int) -> None:
    """Dead-letter the pending callbacks of the batches that release 0.1.0 has left.

    Several brokers may do this at once, or repeat it after a crash, because a job whose id is in use is skipped.
    """
    query = "SELECT bid, record, complete_state, success_state FROM fastcore.retired_batches LIMIT %s"
    while rows := db.run(query, (CHUNK_SIZE,)):
        txn = committer.begin(now)
        for _, record, complete_state, success_state in rows:
            batch = decode_batch(record)  # The record is as it was created, and the columns have the current states.
            batch.complete_state = complete_state
            batch.success_state = success_state
            for job in pending_callbacks(batch, now):
                txn.admit(job)
        if committer.try_commit(txn):
            db.run("DELETE FROM fastcore.retired_batches WHERE bid = ANY (%s)", ([bid for bid, *_ in rows],))
