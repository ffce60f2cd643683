-- The job history, and job counts that tell held-back jobs from scheduled ones. Running brokers of the previous version
-- use neither, and are not affected.

CREATE TABLE fastcore.history (
    ordinal bigint NOT NULL,          -- The finish time in microseconds.
    jid text COLLATE "C" PRIMARY KEY,
    record bytea NOT NULL             -- fastcore_services.tasks.core.finished.FinishedJob as JSON
);
CREATE INDEX ON fastcore.history (ordinal, jid);

-- Add records, and delete those before `oldest` and all but the newest `most`.
CREATE FUNCTION fastcore.write_history(ordinals bigint[], jids text[], records bytea[], most integer, oldest bigint)
RETURNS void
LANGUAGE plpgsql
SET jit = off
AS $$
BEGIN
    SET LOCAL synchronous_commit = off;  -- The history is not worth a sync of its own.
    INSERT INTO fastcore.history AS h SELECT * FROM unnest(ordinals, jids, records) ORDER BY 2
    ON CONFLICT (jid) DO UPDATE SET ordinal = excluded.ordinal, record = excluded.record
    WHERE h.ordinal <= excluded.ordinal;
    -- Skipping locked rows avoids deadlocks with other brokers, whose own calls delete them.
    DELETE FROM fastcore.history WHERE jid = ANY (ARRAY(
        SELECT jid FROM fastcore.history
        WHERE ordinal <= greatest(oldest, (SELECT ordinal FROM fastcore.history ORDER BY 1 DESC OFFSET most LIMIT 1))
        FOR UPDATE SKIP LOCKED));
END $$;

-- Like `census`, but counts retries ('r') by lane, and adds the jobs that were unparked ahead of the time at which their
-- rate limit lets them start ('u'). Both are also counted as delayed jobs of the state 'w' or 'p'.
CREATE FUNCTION fastcore.count_jobs(now bigint)
RETURNS TABLE (state "char", lane integer, due bigint, later bigint, oldest bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT 'w'::"char", lane, count(*) FILTER (WHERE run_at <= now), count(*) FILTER (WHERE run_at > now), min(run_at)
    FROM fastcore.jobs WHERE state = 'w' GROUP BY lane
    UNION ALL
    SELECT 'p', lane, count(*) FILTER (WHERE run_at <= now), count(*) FILTER (WHERE run_at > now), min(run_at)
    FROM fastcore.jobs WHERE state = 'p' GROUP BY lane
    UNION ALL
    SELECT 'l', lane, count(*), 0, NULL FROM fastcore.jobs WHERE state IN ('t', 'l', 'c') GROUP BY lane
    UNION ALL
    SELECT 'r', lane, 0, count(*), NULL FROM fastcore.jobs
    WHERE failed AND state IN ('w', 'p') AND run_at > now AND (state = 'p' OR run_at IS DISTINCT FROM unparked_at)
    GROUP BY lane
    UNION ALL
    SELECT 'u', lane, 0, count(*), NULL FROM fastcore.jobs
    WHERE limited IS NOT NULL AND state = 'w' AND run_at > now AND run_at = unparked_at GROUP BY lane
    UNION ALL
    SELECT 'd', 0, count(*), 0, NULL FROM fastcore.jobs WHERE state = 'd'
$$;
