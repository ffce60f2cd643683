-- The floors of lanes, from which scans start, so that they skip dead rows.

-- Return the first key of the advisory locks, which differs between schemas.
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

-- Return whether any job is parked. Checking this first spares a query the dead rows of jobs that were parked once.
CREATE OR REPLACE FUNCTION fastcore.any_parked() RETURNS boolean
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET enable_sort = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN (
        SELECT token FROM fastcore.jobs WHERE state = :PARKED AND token >= (SELECT parked FROM fastcore.token_floors)
        ORDER BY token LIMIT 1) IS NOT NULL;
END $$;

-- Return when the first job of each lane is due.
CREATE OR REPLACE FUNCTION fastcore.next_due_times(lanes integer[]) RETURNS TABLE (lane integer, run_at bigint)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN QUERY SELECT l.id, (
        SELECT w.run_at FROM fastcore.jobs w WHERE w.state = :WAITING AND w.lane = l.id AND w.run_at >= l.floor
        ORDER BY w.run_at LIMIT 1
    ) FROM (SELECT id, fastcore.floor_of(id) AS floor FROM unnest(lanes) AS a (id) OFFSET 0) l;
END $$;

-- Return what brokers cache about the queues, as the JSON of `QueueSettings` in lanes.py.
CREATE OR REPLACE FUNCTION fastcore.queue_settings() RETURNS json
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off
AS $$
BEGIN
    RETURN json_build_object(
        'lane_count', (SELECT count(*) FROM fastcore.lanes),
        'paused', ARRAY(SELECT name FROM fastcore.queues WHERE paused),
        'has_purges', EXISTS (SELECT FROM fastcore.purges),
        -- `substr` removes the prefix "queue:".
        'limits', (
            SELECT coalesce(json_object_agg(substr(name, 7), rule), '{}') FROM fastcore.limits
            WHERE name LIKE 'queue:%'));
END $$;

-- Advance the lanes' floors towards the last claimed job, but not past the first waiting job. Advance the floors
-- of the tokens too, unless a claim is in progress, whose tokens are not visible yet.
CREATE OR REPLACE FUNCTION fastcore.raise_floors(lanes integer[], taken bigint[]) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET lock_timeout = '100ms'
AS $$
DECLARE
    old bigint;
    lowest bigint;
BEGIN
    PERFORM pg_advisory_xact_lock(fastcore.lock_key(), :FLOORS_LOCK);
    FOR i IN 1 .. cardinality(lanes) LOOP
        old := fastcore.floor_of(lanes[i]);
        INSERT INTO fastcore.floors (lane, floor) VALUES (lanes[i], greatest(old, least(taken[i], (
            SELECT w.run_at FROM fastcore.jobs w WHERE w.state = :WAITING AND w.lane = lanes[i] AND w.run_at >= old
            ORDER BY w.run_at LIMIT 1
        )))) ON CONFLICT (lane) DO UPDATE SET floor = excluded.floor;
    END LOOP;
    IF pg_try_advisory_xact_lock(fastcore.lock_key(), :CLAIMS_LOCK) THEN
        SELECT coalesce((
            SELECT token FROM fastcore.jobs WHERE state IN :CLAIMED AND token >= f.leased ORDER BY token LIMIT 1
        ), (SELECT last_value FROM fastcore.tokens)) INTO lowest FROM fastcore.token_floors f;
        UPDATE fastcore.token_floors f SET leased = lowest, parked = least(lowest, (  -- A claimed job can be parked.
            SELECT token FROM fastcore.jobs WHERE state = :PARKED AND token >= f.parked ORDER BY token LIMIT 1));
    END IF;
EXCEPTION WHEN lock_not_available THEN
    NULL;  -- A slow change holds the lock. A later call raises the floors.
END $$;
