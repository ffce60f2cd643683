-- The floors of lanes, from which claims start to scan.

-- Return the advisory lock key that enqueueing takes in shared mode and raising a floor takes in exclusive mode. The
-- lock prevents a job from being inserted below a floor that is raised concurrently.
CREATE OR REPLACE FUNCTION fastcore.lock_key() RETURNS integer LANGUAGE sql STABLE AS
    $$ SELECT 'fastcore.lanes'::regclass::oid::integer $$;

-- Return a lane's floor. PostgreSQL plans the query of an SQL function on every call, but caches the plans of PL/pgSQL.
CREATE OR REPLACE FUNCTION fastcore.floor_of(a_lane integer) RETURNS bigint
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN coalesce((SELECT floor FROM fastcore.floors WHERE lane = a_lane), 0);
END $$;

-- Return when the first job of each lane is due.
CREATE OR REPLACE FUNCTION fastcore.next_due_times(lanes integer[]) RETURNS TABLE (lane integer, run_at bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT l.id, (
        SELECT w.run_at FROM fastcore.jobs w WHERE w.state = 'w' AND w.lane = l.id AND w.run_at >= l.floor
        ORDER BY w.run_at LIMIT 1
    ) FROM (SELECT id, fastcore.floor_of(id) AS floor FROM unnest(lanes) AS a (id) OFFSET 0) l
$$;

-- Advance the lanes' floors towards the last claimed job, but not past the first waiting job.
CREATE OR REPLACE FUNCTION fastcore.raise_floors(lanes integer[], taken bigint[]) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET lock_timeout = '100ms'
AS $$
DECLARE
    old bigint;
BEGIN
    PERFORM pg_advisory_xact_lock(fastcore.lock_key(), 0);
    FOR i IN 1 .. cardinality(lanes) LOOP
        old := fastcore.floor_of(lanes[i]);
        INSERT INTO fastcore.floors (lane, floor) VALUES (lanes[i], greatest(old, least(taken[i], (
            SELECT w.run_at FROM fastcore.jobs w WHERE w.state = 'w' AND w.lane = lanes[i] AND w.run_at >= old
            ORDER BY w.run_at LIMIT 1
        )))) ON CONFLICT (lane) DO UPDATE SET floor = excluded.floor;
    END LOOP;
EXCEPTION WHEN lock_not_available THEN
    NULL;  -- A slow change holds the lock. A later call raises the floors.
END $$;
