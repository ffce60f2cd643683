-- Applying a `Change` (see changes.py) in one transaction.

-- Fail the transaction, because the preconditions with these names no longer hold.
CREATE OR REPLACE FUNCTION fastcore.raise_conflict(names text[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
    RAISE EXCEPTION 'a precondition no longer holds' USING ERRCODE = :CONFLICT, DETAIL = array_to_json(names);
END $$;

-- Apply a change. `sections` has an array for each section that is not empty, and the function that receives a section
-- documents its fields. The results are those of `push_jobs`, and the names of the limits whose rules have changed.
--
-- The order of the calls is the lock order; see the package's docstring. The functions inherit the settings of this
-- one. Those that return a value are STRICT, so they are skipped if their section is missing.
CREATE OR REPLACE FUNCTION fastcore.change(
    sections jsonb, OUT taken text[], OUT not_unique text[], OUT key_holders text[], OUT changed_limits text[]
)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    conflicts text[];
BEGIN
    IF sections ? 'moves' OR sections ? 'pushes' THEN
        PERFORM pg_advisory_xact_lock_shared(fastcore.lock_key(), :FLOORS_LOCK);
    END IF;

    -- These conflicts are collected, so that one attempt names all of the merged changes that must fail.
    conflicts := fastcore.check_terms(sections -> 'terms');
    conflicts := conflicts || fastcore.advance_schedules(sections -> 'ticks');
    conflicts := conflicts || fastcore.record_starts(sections -> 'starts');
    changed_limits := fastcore.define_limits(sections -> 'rules');
    conflicts := conflicts || fastcore.delete_imported(sections -> 'imported');
    IF sections ? 'inbox_snapshot' THEN
        PERFORM fastcore.record_inbox_snapshot((sections -> 'inbox_snapshot' ->> 0)::pg_snapshot);
    END IF;
    conflicts := conflicts || fastcore.end_jobs(sections -> 'ends');
    conflicts := conflicts || fastcore.move_jobs(sections -> 'moves');
    IF cardinality(conflicts) > 0 THEN
        PERFORM fastcore.raise_conflict(conflicts);
    END IF;

    IF sections ? 'released_keys' THEN
        PERFORM fastcore.release_unique_keys(sections -> 'released_keys');
    END IF;
    IF sections ? 'pushes' THEN
        SELECT * INTO taken, not_unique, key_holders FROM fastcore.push_jobs(
            sections -> 'pushes', sections -> 'guards', sections -> 'uniques', sections -> 'required');
    END IF;
    IF sections ? 'receipts' THEN
        PERFORM fastcore.store_receipts(sections -> 'receipts');
    END IF;
    IF sections ? 'tracks' THEN
        PERFORM fastcore.store_tracks(sections -> 'tracks');
    END IF;
    IF sections ? 'workflows' THEN
        PERFORM fastcore.store_workflows(sections -> 'workflows');
        PERFORM fastcore.store_steps(sections -> 'step_records');
    END IF;
    IF sections ? 'unguarded' THEN
        PERFORM fastcore.check_unguarded(sections -> 'unguarded');
    END IF;
    IF sections ? 'reserved_ids' THEN
        PERFORM fastcore.reserve_ids(sections -> 'reserved_ids');
    END IF;
    IF sections ? 'fairness_keys' THEN
        PERFORM fastcore.index_shares(sections -> 'fairness_keys', taken || not_unique);
    END IF;
END $$;
