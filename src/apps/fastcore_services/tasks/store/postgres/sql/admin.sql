-- Status queries, the job history and cleanup.

-- Return everything that determines a job's state. The function is STABLE, so it reads one snapshot: a job that moves
-- from one table to the next is always in one of them.
CREATE OR REPLACE FUNCTION fastcore.job_status(
    a_jid text, now bigint,
    OUT job_row fastcore.jobs, OUT track_row fastcore.tracks, OUT lease_until bigint, OUT in_inbox boolean
)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    SELECT * INTO track_row FROM fastcore.tracks WHERE jid = a_jid AND until > now;
    SELECT * INTO job_row FROM fastcore.jobs WHERE jid = a_jid;
    IF FOUND THEN
        SELECT until INTO lease_until FROM fastcore.lease_timers WHERE jid = a_jid AND token = job_row.token;
        RETURN;
    END IF;
    in_inbox := EXISTS (SELECT FROM fastcore.inbox WHERE jid = a_jid);
END $$;

-- Store the outcomes of the tracked jobs that a `change` ends.
CREATE OR REPLACE FUNCTION fastcore.store_tracks(outcomes jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(outcomes) AS t (jid text, until bigint, status text) ORDER BY jid LOOP
        INSERT INTO fastcore.tracks (jid, until, ended, status) VALUES (item.jid, item.until, true, item.status)
        ON CONFLICT (jid) DO UPDATE SET until = excluded.until, ended = true, status = excluded.status;
    END LOOP;
END $$;

CREATE OR REPLACE VIEW fastcore.purged_lanes AS
    SELECT l.id AS lane, p.last_id FROM fastcore.purges p JOIN fastcore.lanes l USING (queue);

-- The jobs without those that are purged. It is meaningful only for waiting and parked jobs.
CREATE OR REPLACE VIEW fastcore.unpurged AS
    SELECT j.* FROM fastcore.jobs j
    WHERE NOT EXISTS (SELECT FROM fastcore.purged_lanes p WHERE p.lane = j.lane AND j.id <= p.last_id);

-- Count the due and delayed jobs of each state and lane, and the dead jobs in total. The jobs that are RETRYING, or
-- were UNPARKED_EARLY (ahead of the time at which their rate limit lets them start), are also counted as delayed jobs
-- of the state WAITING or PARKED. This visits every job, so callers must limit how often they run it.
CREATE OR REPLACE FUNCTION fastcore.count_jobs(now bigint)
RETURNS TABLE (state "char", lane integer, due bigint, later bigint, oldest bigint)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT :WAITING::"char", l.id, c.* FROM fastcore.lanes l LEFT JOIN fastcore.floors f ON f.lane = l.id, LATERAL (
        SELECT count(*) FILTER (WHERE run_at <= now), count(*) FILTER (WHERE run_at > now), min(run_at)
        FROM fastcore.unpurged WHERE state = :WAITING AND lane = l.id AND run_at >= coalesce(f.floor, 0)
        HAVING count(*) > 0) c
    UNION ALL
    SELECT :PARKED, lane, count(*) FILTER (WHERE run_at <= now), count(*) FILTER (WHERE run_at > now), min(run_at)
    FROM fastcore.unpurged WHERE state = :PARKED AND token >= (SELECT parked FROM fastcore.token_floors) GROUP BY lane
    UNION ALL
    SELECT :LEASED, lane, count(*), 0, NULL FROM fastcore.jobs
    WHERE state IN :CLAIMED AND token >= (SELECT leased FROM fastcore.token_floors) GROUP BY lane
    UNION ALL
    SELECT :RETRYING, lane, 0, count(*), NULL FROM fastcore.unpurged
    WHERE failed AND state IN :QUEUED AND run_at > now AND (state = :PARKED OR run_at IS DISTINCT FROM unparked_at)
    GROUP BY lane
    UNION ALL
    SELECT :UNPARKED_EARLY, lane, 0, count(*), NULL FROM fastcore.unpurged
    WHERE state = :WAITING AND run_at > now AND run_at = unparked_at GROUP BY lane
    UNION ALL
    SELECT :DEAD, 0, count(*), 0, NULL FROM fastcore.jobs WHERE state = :DEAD;
END $$;

-- Return whether the leader's sweep may find work: parked jobs, expired leases, due workflows or purges.
CREATE OR REPLACE FUNCTION fastcore.needs_sweep(now bigint) RETURNS boolean
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN fastcore.any_parked()
        OR EXISTS (SELECT FROM fastcore.lease_timers WHERE until <= now)
        OR EXISTS (SELECT FROM fastcore.workflows WHERE wake_at <= now)
        OR EXISTS (SELECT FROM fastcore.purges);
END $$;

-- Add records, and delete those before `oldest` and all but the newest `max_rows`. Earlier calls have deleted
-- everything up to `deleted`, whose dead rows are skipped. Return its new value.
CREATE OR REPLACE FUNCTION fastcore.write_history(
    ordinals bigint[], jids text[], records bytea[], max_rows integer, oldest bigint, deleted bigint
)
RETURNS bigint
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
BEGIN
    SET LOCAL synchronous_commit = off;  -- The history is not worth a sync of its own.
    INSERT INTO fastcore.history AS h SELECT * FROM unnest(ordinals, jids, records) ORDER BY 2
    ON CONFLICT (jid) DO UPDATE SET ordinal = excluded.ordinal, record = excluded.record
    WHERE h.ordinal <= excluded.ordinal;
    deleted := least(deleted, (SELECT min(o) FROM unnest(ordinals) o));
    oldest := greatest(oldest, (
        SELECT ordinal FROM fastcore.history WHERE ordinal >= deleted ORDER BY 1 DESC OFFSET max_rows LIMIT 1));
    -- Skipping locked rows avoids deadlocks with other brokers, whose own calls delete them.
    DELETE FROM fastcore.history WHERE jid = ANY (ARRAY(
        SELECT jid FROM fastcore.history WHERE ordinal BETWEEN deleted AND oldest FOR UPDATE SKIP LOCKED));
    RETURN greatest(deleted, oldest);
END $$;

-- Delete expired records.
CREATE OR REPLACE FUNCTION fastcore.delete_expired(now bigint) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
BEGIN
    DELETE FROM fastcore.unique_keys WHERE until <= now;
    DELETE FROM fastcore.tracks WHERE until <= now;
    DELETE FROM fastcore.cancelled c
    WHERE (SELECT j.state FROM fastcore.jobs j WHERE j.jid = c.jid) IS DISTINCT FROM :CANCELLED;
    DELETE FROM fastcore.limits l WHERE l.name LIKE 'key:%' AND l.until <= now  -- Recreated if a job still needs it.
        AND NOT ((SELECT fastcore.any_parked())
            AND EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state = :PARKED))
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state = :WAITING)
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state IN :RUNNING
            AND j.token >= (SELECT leased FROM fastcore.token_floors))
        AND l.name NOT IN (  -- A broker may have read the version of such a limit, which a new row could repeat.
            SELECT j.limited FROM fastcore.jobs j WHERE j.state = :TAKEN AND j.limited IS NOT NULL
                AND j.token >= (SELECT leased FROM fastcore.token_floors));
END $$;

-- Delete all jobs. A long-running reader, such as a backup, must not make this block every broker.
CREATE OR REPLACE FUNCTION fastcore.flush() RETURNS void
LANGUAGE plpgsql
SET lock_timeout = '1s'
AS $$
BEGIN
    DELETE FROM fastcore.inbox;
    TRUNCATE fastcore.jobs, fastcore.unique_keys, fastcore.tracks;
EXCEPTION WHEN lock_not_available THEN
    DELETE FROM fastcore.inbox;
    DELETE FROM fastcore.jobs;
    DELETE FROM fastcore.unique_keys;
    DELETE FROM fastcore.tracks;
END $$;
