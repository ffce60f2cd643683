"""Finds out whether a cancellation took effect although the database's result was lost.

A cancelled job is deleted, so a second attempt cannot tell it from one that has finished. The transaction that deletes
it therefore also inserts a receipt under a random id, which proves that the transaction has committed.
"""

from collections import OrderedDict
from collections.abc import Iterable

from fastcore_client.job import new_jid
from fastcore_services.tasks.store.postgres.ids import CANCEL_RECEIPT_PREFIX
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.transaction import Transaction

RECEIPT_MS = 60_000
"""Milliseconds for which a receipt is kept. The SDK repeats a request for 10 seconds by default."""
JOBS_MAX = 10_000
"""The number of earlier attempts that are remembered. The oldest are forgotten first."""


class Cancellations:
    """The cancellations that this broker has attempted, but has not reported to a client yet."""

    def __init__(self, db: ConnectionPool):
        self._db = db
        self._receipts: OrderedDict[str, str] = OrderedDict()
        """The id of the receipt of the latest attempt, by job id."""

    def record(self, txn: Transaction) -> None:
        """Add a receipt to `txn` if it deletes jobs. If the commit's result is lost, the receipt proves it."""
        if not txn.change.ends:
            return
        receipt = CANCEL_RECEIPT_PREFIX + new_jid()
        txn.change.receipts.append({"jid": receipt, "token": "", "blocks_until": 0, "until": txn.now + RECEIPT_MS})
        while len(self._receipts) > JOBS_MAX:
            self._receipts.popitem(last=False)  # Forget the oldest.
        self._receipts.update((end.jid, receipt) for end in txn.change.ends)

    def committed(self, jids: Iterable[str], now: int) -> list[str]:
        """Return those of `jids` whose recorded attempt has committed."""
        receipts = {jid: self._receipts[jid] for jid in jids if jid in self._receipts}
        if not receipts:
            return []
        query = "SELECT jid FROM fastcore.receipts WHERE jid = ANY (%s) AND until > %s"
        found = {receipt for (receipt,) in self._db.run(query, (list(set(receipts.values())), now))}
        return [jid for jid, receipt in receipts.items() if receipt in found]

    def forget(self, jids: Iterable[str]) -> None:
        """Discard the attempts to cancel `jids`, once their outcomes are known."""
        for jid in jids:
            self._receipts.pop(jid, None)
