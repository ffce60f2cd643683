"""A list-based reference model of the write-ahead log.

After a crash, the log must contain all durable records, followed by any prefix of the remaining ones.
"""

from dataclasses import dataclass, field

from fastcore.wal import Record


@dataclass
class LogModel:
    records: list[Record] = field(default_factory=list)  # All appended records, oldest first.
    durable: int = 0  # Highest durable position.
    truncated: int = 0  # Records up to this position may have been removed.

    def appended(self, position: int, type: int, data: bytes) -> None:
        assert not self.records or position > self.records[-1].position
        self.records.append(Record(position, type, data))

    def check(self, found: list[Record], reopened: bool) -> None:
        """Assert that `found` is a valid log state. If `reopened`, drop the lost records from the model."""
        if found and self.records:
            first = next((i for i, record in enumerate(self.records) if record.position == found[0].position), None)
            assert first is not None, "a record that was never appended"
            assert first == 0 or self.records[first - 1].position <= self.truncated, (
                "records are missing at the beginning"
            )
            expected = self.records[first:]
        else:
            expected = [record for record in self.records if record.position > self.truncated]
        assert found == expected[: len(found)]
        missing = expected[len(found) :]
        assert all(record.position > self.durable for record in missing), "a durable record was lost"
        if reopened:
            self.records = self.records[: len(self.records) - len(missing)]
