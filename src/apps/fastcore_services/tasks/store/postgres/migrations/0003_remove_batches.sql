-- Removes Faktory's batches. retired_batches.py dead-letters the callbacks that have not been enqueued.
--
-- Brokers of 0.1.0 keep running during a rolling upgrade. The three tables therefore stay, empty, and so do the
-- functions that only those brokers call. A migration of the next release must drop them, and `retired_batches` too.

LOCK TABLE fastcore.groups, fastcore.results, fastcore.callbacks;

CREATE TABLE fastcore.retired_batches AS
    SELECT bid, record, complete_state, success_state FROM fastcore.groups
    WHERE complete_state = '' OR success_state = '';
ALTER TABLE fastcore.retired_batches ADD PRIMARY KEY (bid);

TRUNCATE fastcore.groups, fastcore.results, fastcore.callbacks;

-- An older broker must not create a batch, because the newer ones would not count its members.
CREATE FUNCTION fastcore.refuse_batch() RETURNS trigger
LANGUAGE plpgsql
AS $$
BEGIN
    RAISE EXCEPTION 'batches are no longer supported; use a workflow' USING ERRCODE = 'invalid_parameter_value';
END $$;

CREATE TRIGGER refuse_batch BEFORE INSERT ON fastcore.groups EXECUTE FUNCTION fastcore.refuse_batch();
