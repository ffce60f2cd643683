-- Deleting the waiting jobs of queues. See purges.py.

-- Mark all waiting jobs of the queues as purged. The lock waits for the transactions that are adding jobs.
CREATE OR REPLACE FUNCTION fastcore.start_purge(queues text[], now bigint) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(fastcore.lock_key(), :FLOORS_LOCK);
    INSERT INTO fastcore.purges SELECT DISTINCT unnest(queues), (SELECT nextval('fastcore.arrivals'))
    ON CONFLICT (queue) DO UPDATE SET last_id = excluded.last_id;
    -- Claims then need not scan the purged jobs that were due.
    INSERT INTO fastcore.floors AS f SELECT id, now FROM fastcore.lanes WHERE queue = ANY (queues)
    ON CONFLICT (lane) DO UPDATE SET floor = greatest(f.floor, now);
END $$;

-- Return waiting jobs of the queues whose id is at most `last_id`, unless that is NULL.
CREATE OR REPLACE FUNCTION fastcore.waiting_jobs(queues text[], last_id bigint, max_rows integer)
RETURNS SETOF fastcore.jobs
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off
AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT id FROM fastcore.lanes WHERE queue = ANY (queues));
BEGIN
    last_id := coalesce(last_id, :UNBOUNDED);
    RETURN QUERY SELECT * FROM fastcore.jobs WHERE state = :WAITING AND lane = ANY (lanes) AND id <= last_id
    UNION ALL SELECT * FROM fastcore.jobs WHERE state = :PARKED AND lane = ANY (lanes) AND id <= last_id
    LIMIT max_rows;
END $$;

-- Return the purged jobs that have one of the ids, or hold one of the uniqueness keys.
CREATE OR REPLACE FUNCTION fastcore.purged_jobs(jids text[], keys bytea[]) RETURNS SETOF fastcore.jobs
LANGUAGE plpgsql STABLE
SET jit = off
AS $$
BEGIN
    IF EXISTS (SELECT FROM fastcore.purges) THEN
        jids := jids || ARRAY(SELECT jid FROM fastcore.unique_keys WHERE key = ANY (keys));
        RETURN QUERY SELECT * FROM fastcore.jobs j WHERE jid = ANY (jids) AND state IN :QUEUED
            AND id <= (SELECT last_id FROM fastcore.purged_lanes p WHERE p.lane = j.lane);
    END IF;
END $$;
