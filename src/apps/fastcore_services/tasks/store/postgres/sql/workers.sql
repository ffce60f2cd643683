-- The workers' sessions and leases.

-- Record heartbeats, and return each worker's state and cancelled jobs. The commit is asynchronous, because
-- `extend_sessions` makes up for heartbeats that a crash loses.
CREATE OR REPLACE FUNCTION fastcore.heartbeat(broker_id integer, beats json)
RETURNS TABLE (wid text, state text, cancelled text[])
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
DECLARE
    item record;
    is_cancelled "char" := :CANCELLED;  -- With a constant, the planner would use a partial index instead of the key.
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    FOR item IN SELECT * FROM json_to_recordset(beats)
        AS b (wid text, seen bigint, timeout bigint, expires bigint, process text, info text, greeted boolean)
        ORDER BY wid COLLATE "C"
    LOOP
        INSERT INTO fastcore.sessions (wid, broker, seen, timeout, expires, process, info)
        VALUES (item.wid, broker_id, item.seen, item.timeout, item.expires, item.process, item.info)
        ON CONFLICT (wid, broker) DO UPDATE
        SET seen = item.seen, timeout = item.timeout, expires = item.expires, process = item.process, info = item.info;
        IF item.greeted THEN
            DELETE FROM fastcore.workers w
            WHERE w.wid = item.wid AND (w.departed OR (w.state <> '' AND w.process IS DISTINCT FROM item.process));
        END IF;
    END LOOP;
    RETURN QUERY
    WITH holders AS MATERIALIZED (
        SELECT c.jid, (SELECT j.worker FROM fastcore.jobs j WHERE j.jid = c.jid AND j.state = is_cancelled) AS worker
        FROM fastcore.cancelled c
    ) SELECT b.wid, coalesce((SELECT w.state FROM fastcore.workers w WHERE w.wid = b.wid), ''),
        ARRAY(SELECT h.jid FROM holders h WHERE h.worker = b.wid)
    FROM json_to_recordset(beats) AS b (wid text);
END $$;

-- Give every worker its full timeout again, because heartbeats could not be recorded for a while.
CREATE OR REPLACE FUNCTION fastcore.extend_sessions(now bigint) RETURNS void LANGUAGE sql AS
    $$ UPDATE fastcore.sessions SET extended = now + timeout $$;

CREATE OR REPLACE VIEW fastcore.worker_expiries AS
    SELECT wid, max(greatest(expires, extended)) AS expires FROM fastcore.sessions GROUP BY wid;

-- Stop leasing jobs to a worker that departs, or to its connections with a lower epoch. Return the last token issued
-- before that, or NULL if `an_epoch` is itself outdated. An epoch of 0 means none.
CREATE OR REPLACE FUNCTION fastcore.fence(a_wid text, an_epoch bigint, departs boolean) RETURNS bigint
LANGUAGE plpgsql
AS $$
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    INSERT INTO fastcore.workers AS w (wid, epoch, departed) VALUES (a_wid, an_epoch, departs)
    ON CONFLICT (wid) DO UPDATE SET epoch = greatest(w.epoch, an_epoch), departed = w.departed OR departs
    WHERE an_epoch = 0 OR an_epoch >= w.epoch;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    -- Wait for the claims in progress: a broker that was just killed may have left one. New claims queue behind this
    -- lock, so a stalled claim must not block it for long. A worker's first connection has no predecessor.
    IF an_epoch <> 1 THEN
        BEGIN
            SET LOCAL lock_timeout = '500ms';
            PERFORM pg_advisory_xact_lock(fastcore.lock_key(), :CLAIMS_LOCK);
        EXCEPTION WHEN lock_not_available THEN
            NULL;
        END;
    END IF;
    RETURN (SELECT last_value FROM fastcore.tokens);
END $$;

-- Every lease. This reads all of them, so it is not for the hot path.
CREATE OR REPLACE FUNCTION fastcore.leases()
RETURNS TABLE (jid text, token bigint, worker text, claimed bigint, broker integer, claim_number bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT jid, token, worker, claimed, broker, claim_number FROM fastcore.jobs
    WHERE state IN :CLAIMED AND token >= (SELECT leased FROM fastcore.token_floors)
$$;

-- Delete the records of workers that have expired, the sessions of stopped brokers, and outdated timers.
CREATE OR REPLACE FUNCTION fastcore.prune_workers(now bigint) RETURNS void
LANGUAGE sql
SET jit = off
AS $$
    DELETE FROM fastcore.sessions s WHERE greatest(s.expires, s.extended) <= now AND (
        s.broker NOT IN (SELECT id FROM fastcore.brokers)
        OR s.wid IN (SELECT wid FROM fastcore.worker_expiries WHERE expires <= now));
    DELETE FROM fastcore.workers w WHERE NOT EXISTS (SELECT FROM fastcore.sessions s WHERE s.wid = w.wid);
    DELETE FROM fastcore.lease_timers t
    WHERE t.token IS DISTINCT FROM (SELECT j.token FROM fastcore.jobs j WHERE j.jid = t.jid);
$$;
