-- Brokers buffer their job history, so FLUSH cannot delete all of it. It records a bound instead, and brokers skip the
-- jobs below it when they write their buffers. Unlike finish times, row ids do not depend on the brokers' clocks.
CREATE TABLE fastcore.last_flush (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    job_id bigint NOT NULL DEFAULT -1  -- Jobs whose `id` is at most this were enqueued before the last FLUSH.
);
INSERT INTO fastcore.last_flush DEFAULT VALUES;
