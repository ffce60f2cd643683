-- Leases belong to workers, and workers belong to the database. Earlier versions kept both in one broker's memory.

-- A broker of an earlier version would not record its workers' heartbeats, so their jobs would run twice.
DO $$
BEGIN
    IF EXISTS (SELECT FROM fastcore.brokers WHERE lost IS NULL AND until > extract(epoch FROM now()) * 1000) THEN
        RAISE EXCEPTION USING MESSAGE = 'brokers of an earlier version are using it. Stop all of them, wait 10 seconds'
            || ' if one was killed, and start this version again. Workers can keep running';
    END IF;
END $$;

-- One broker's record of one worker. A worker is alive while any of its sessions is. Each broker writes only its
-- own rows, and they outlive it.
CREATE TABLE fastcore.sessions (
    wid text COLLATE "C" NOT NULL,
    broker integer NOT NULL,
    seen bigint NOT NULL,                -- The time of the last request, by the broker's clock.
    timeout bigint NOT NULL,
    expires bigint NOT NULL,             -- By the database's clock.
    extended bigint NOT NULL DEFAULT 0,  -- Overrides an earlier `expires` after an outage; see `extend_sessions`.
    process text,                        -- Host name and pid, if the worker names them.
    info text NOT NULL,                  -- postgres.sessions.Info as JSON.
    PRIMARY KEY (wid, broker)
) WITH (fillfactor = 50);

-- Worker state that all brokers enforce. Workers without a row have the defaults.
CREATE TABLE fastcore.workers (
    wid text COLLATE "C" PRIMARY KEY,
    state text NOT NULL DEFAULT '',           -- '', 'quiet' or 'terminate'.
    process text,                             -- The process that `state` is meant for. A later one may reuse the wid.
    epoch bigint NOT NULL DEFAULT 0,          -- Connections with a lower epoch get no jobs.
    departed boolean NOT NULL DEFAULT false   -- The worker has sent BYE.
);

-- When leases expire. Most leases end long before the shortest reservation does, so the leader adds a row only for
-- those that have lasted for a while. This keeps an index off the hot path.
CREATE TABLE fastcore.lease_timers (
    jid text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL,
    until bigint NOT NULL
);
CREATE INDEX ON fastcore.lease_timers (until);

-- `broker` and `claim_number` identify the call that leased a job, in case its result is lost.
ALTER TABLE fastcore.jobs ADD claimed bigint, ADD claim_number bigint;

-- The workers of running jobs have a minute to reconnect.
UPDATE fastcore.jobs SET claimed = extract(epoch FROM now()) * 1000 WHERE state IN ('t', 'l', 'c');
INSERT INTO fastcore.sessions (wid, broker, seen, timeout, expires, info)
SELECT DISTINCT worker, 0, claimed, 60000, claimed + 60000, json_build_object('started', claimed)::text
FROM fastcore.jobs WHERE state IN ('t', 'l', 'c');

DROP FUNCTION fastcore.claim, fastcore.beat, fastcore.orphans, fastcore.held_by, fastcore.take_over;
DELETE FROM fastcore.brokers;
ALTER TABLE fastcore.brokers DROP lost, DROP queues, DROP tokens;

-- Lease jobs to workers. Each part takes at most `most` jobs from its lanes, in order, for the `size` workers from
-- `slot` on. Several parts may serve the same workers. A row without a jid says that a lane has no more due jobs, and
-- when it will. Jobs with a limit get the state 't', and the caller must check the limit.
--
-- `epochs` maps each wid to the epoch of its connection, or 0. If a worker must not get jobs, the call fails with FC001
-- and names it as "EPOCH WID".
CREATE FUNCTION fastcore.claim(
    workers text[], parts json, now bigint, me integer, bytes bigint, epochs json, a_number bigint
)
RETURNS TABLE (slot integer, lane integer, run_at bigint, id bigint, jid text, token bigint, state "char", job bytea)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
DECLARE
    part record;
    a_lane record;
    next_slot integer := 0;
    wanted integer;
    chosen text[];
    found_jobs integer;
    found_bytes bigint;
    rejected json;
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 1);  -- See `fence`.
    SELECT json_agg(e.value || ' ' || e.key) INTO rejected FROM json_each_text(epochs) e WHERE (
        SELECT w.state <> '' OR w.departed OR e.value::bigint BETWEEN 1 AND w.epoch - 1
        FROM fastcore.workers w WHERE w.wid = e.key);
    IF rejected IS NOT NULL THEN
        RAISE EXCEPTION 'these workers must not get jobs' USING ERRCODE = 'FC001', DETAIL = rejected;
    END IF;
    FOR part IN SELECT * FROM json_to_recordset(parts) AS p (slot integer, size integer, lanes json, most integer) LOOP
        next_slot := greatest(next_slot, part.slot);
        wanted := least(part.slot + part.size - next_slot, part.most);
        FOR a_lane IN SELECT value::integer AS id FROM json_array_elements_text(part.lanes) LOOP
            EXIT WHEN wanted <= 0;
            SELECT l.id, fastcore.floor_of(l.id) AS floor,
                (SELECT q.paused FROM fastcore.queues q WHERE q.name = l.queue) AS is_paused,
                EXISTS (SELECT FROM fastcore.limits r WHERE r.name = 'queue:' || l.queue) AS is_limited
            INTO a_lane FROM fastcore.lanes l WHERE l.id = a_lane.id;
            IF a_lane.is_paused THEN
                RETURN QUERY
                SELECT NULL::integer, a_lane.id, NULL::bigint, NULL::bigint, NULL, NULL::bigint, NULL::"char",
                    NULL::bytea;
                CONTINUE;
            END IF;
            SELECT array_agg(w.jid ORDER BY w.place) FILTER (WHERE w.before < bytes), count(*), coalesce(sum(w.size), 0)
            INTO chosen, found_jobs, found_bytes
            FROM (
                SELECT f.jid, f.size, row_number() OVER rows AS place, sum(f.size) OVER rows - f.size AS before FROM (
                    SELECT jid, octet_length(job) AS size FROM fastcore.jobs
                    WHERE state = 'w' AND lane = a_lane.id AND run_at BETWEEN a_lane.floor AND now
                    ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED
                ) f WINDOW rows AS (ROWS UNBOUNDED PRECEDING)
            ) w;
            RETURN QUERY
            UPDATE fastcore.jobs j
            SET token = nextval('fastcore.tokens'), broker = me, claimed = now, claim_number = a_number,
                worker = workers[next_slot + array_position(chosen, j.jid)],
                state = CASE WHEN a_lane.is_limited OR j.limited IS NOT NULL THEN 't' ELSE 'l' END
            WHERE j.jid = ANY (chosen)
            RETURNING next_slot + array_position(chosen, j.jid) - 1,
                j.lane, j.run_at, j.id, j.jid, j.token, j.state, j.job;
            next_slot := next_slot + found_jobs;
            wanted := wanted - found_jobs;
            bytes := bytes - found_bytes;
            IF bytes <= 0 THEN
                RETURN;
            END IF;
            IF wanted > 0 THEN
                RETURN QUERY SELECT NULL::integer, a_lane.id, (
                    SELECT w.run_at FROM fastcore.jobs w
                    WHERE w.state = 'w' AND w.lane = a_lane.id AND w.run_at > greatest(a_lane.floor, now)
                    ORDER BY w.run_at LIMIT 1
                ), NULL::bigint, NULL, NULL::bigint, NULL::"char", NULL::bytea;
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- Renew a broker's membership and, if held by it or vacant, the leadership. `leads` is the term, or NULL.
CREATE FUNCTION fastcore.beat(me integer, a_name text, now bigint, lease bigint, OUT leads bigint, OUT brokers integer)
LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO fastcore.brokers (id, name, until) OVERRIDING SYSTEM VALUE VALUES (me, a_name, now + lease)
    ON CONFLICT (id) DO UPDATE SET until = excluded.until;
    UPDATE fastcore.leader l
    SET broker = me, until = now + lease, term = l.term + CASE WHEN l.broker = me AND l.until > now THEN 0 ELSE 1 END
    WHERE l.broker = me OR l.until <= now RETURNING l.term INTO leads;
    IF leads IS NOT NULL THEN
        DELETE FROM fastcore.brokers b WHERE b.until <= now;
    END IF;
    brokers := (SELECT count(*) FROM fastcore.brokers);
END $$;

-- Record heartbeats, and return each worker's state and cancelled jobs. The commit is asynchronous, because
-- `extend_sessions` makes up for heartbeats that a crash loses.
CREATE FUNCTION fastcore.heartbeat(me integer, beats json) RETURNS TABLE (wid text, state text, cancelled text[])
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
DECLARE
    one record;
    is_cancelled "char" := 'c';  -- With a constant, the planner would use a partial index instead of the key.
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    FOR one IN SELECT * FROM json_to_recordset(beats)
        AS b (wid text, seen bigint, timeout bigint, expires bigint, process text, info text, greeted boolean)
        ORDER BY wid COLLATE "C"
    LOOP
        INSERT INTO fastcore.sessions (wid, broker, seen, timeout, expires, process, info)
        VALUES (one.wid, me, one.seen, one.timeout, one.expires, one.process, one.info)
        ON CONFLICT (wid, broker) DO UPDATE
        SET seen = one.seen, timeout = one.timeout, expires = one.expires, process = one.process, info = one.info;
        IF one.greeted THEN
            DELETE FROM fastcore.workers w
            WHERE w.wid = one.wid AND (w.departed OR (w.state <> '' AND w.process IS DISTINCT FROM one.process));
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
CREATE FUNCTION fastcore.extend_sessions(now bigint) RETURNS void LANGUAGE sql AS
    $$ UPDATE fastcore.sessions SET extended = now + timeout $$;

CREATE VIEW fastcore.worker_expiries AS
    SELECT wid, max(greatest(expires, extended)) AS expires FROM fastcore.sessions GROUP BY wid;

-- Stop leasing jobs to a worker that departs, or to its connections with a lower epoch. Return the last token issued
-- before that, or NULL if `an_epoch` is itself outdated. An epoch of 0 means none.
CREATE FUNCTION fastcore.fence(a_wid text, an_epoch bigint, departs boolean) RETURNS bigint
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
            PERFORM pg_advisory_xact_lock(fastcore.barrier(), 1);
        EXCEPTION WHEN lock_not_available THEN
            NULL;
        END;
    END IF;
    RETURN (SELECT last_value FROM fastcore.tokens);
END $$;

-- Every lease. This reads a whole index, including its dead rows, so it is not for the hot path.
CREATE FUNCTION fastcore.leases()
RETURNS TABLE (jid text, token bigint, worker text, claimed bigint, broker integer, claim_number bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$ SELECT jid, token, worker, claimed, broker, claim_number FROM fastcore.jobs WHERE state IN ('t', 'l', 'c') $$;

-- Delete the records of workers that have expired, the sessions of stopped brokers, and outdated timers.
CREATE FUNCTION fastcore.prune_workers(now bigint) RETURNS void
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
