-- Import a backlog of the inbox in turns, so that it does not delay other queues, priorities and fairness keys.
-- The schema's name is substituted in this file, so the job type of a workflow is written in two parts.

-- Rows with the same share are imported in order.
ALTER TABLE fastcore.inbox ADD share integer NOT NULL DEFAULT 0;
CREATE INDEX ON fastcore.inbox (share, id, xid);

CREATE FUNCTION fastcore.set_share() RETURNS trigger
LANGUAGE plpgsql
AS $$
DECLARE
    job jsonb := replace(NEW.job, '\u0000', '\u0001');  -- PostgreSQL cannot parse a string that contains a NUL.
    a_bid text := job #>> '{custom,bid}';
BEGIN
    IF job ->> 'jobtype' = 'fast' || 'core.workflow' THEN
        job := jsonb_path_query_first(job, '$.args[*].job');
    END IF;
    NEW.share := hashtext(concat_ws(E'\n', coalesce(nullif(job ->> 'queue', ''), 'default'),
        coalesce(job #>> '{custom,priority}', job ->> 'priority', ''), coalesce(job #>> '{custom,fairness_key}', '')));
    IF a_bid IS NOT NULL THEN  -- A batch collects results in the order in which its members were imported.
        NEW.share := coalesce((SELECT hashtext(bid) FROM fastcore.groups WHERE bid = a_bid AND gathers), NEW.share);
    END IF;
    RETURN NEW;
END $$;

-- Triggers run in the order of their names, so `check_job` has already accepted the job.
CREATE TRIGGER set_share BEFORE INSERT ON fastcore.inbox FOR EACH ROW EXECUTE FUNCTION fastcore.set_share();

-- Return at most `most` rows: equally many of the oldest rows of each share above `after`. `turn` numbers a share's rows.
CREATE FUNCTION fastcore.inbox_turns(after bigint, most integer)
RETURNS TABLE (xid xid8, id bigint, jid text, job text, share integer, turn bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
AS $$
    -- While a long transaction is open, imported rows cannot be vacuumed. `oldest_xid` excludes them in the index.
    WITH RECURSIVE bound (oldest_xid) AS MATERIALIZED (
        SELECT coalesce((
            SELECT least(pg_snapshot_xmax(snapshot), (
                SELECT x FROM pg_snapshot_xip(snapshot) x
                WHERE (SELECT true FROM fastcore.inbox i WHERE i.xid = x LIMIT 1) ORDER BY x LIMIT 1))
            FROM fastcore.inbox_seen WHERE pg_snapshot_xmax(snapshot) <= pg_snapshot_xmax(pg_current_snapshot())
        ), '0')  -- First run, or a restored dump.
    ), shares (share, number) AS (
        SELECT after, 0
        UNION ALL
        SELECT (
            SELECT i.share FROM fastcore.inbox i WHERE i.share > s.share AND i.xid >= (SELECT oldest_xid FROM bound)
            ORDER BY i.share LIMIT 1
        ), s.number + 1
        FROM shares s WHERE s.share IS NOT NULL AND s.number < most
    )
    SELECT oldest.*, row_number() OVER (PARTITION BY oldest.share ORDER BY oldest.id)
    FROM shares s, LATERAL (
        SELECT i.xid, i.id, i.jid, i.job, i.share FROM fastcore.inbox i
        WHERE i.share = s.share AND i.xid >= (SELECT oldest_xid FROM bound)
        ORDER BY i.id LIMIT (SELECT most / greatest(count(c.share) - 1, 1) FROM shares c)
    ) oldest
    WHERE s.number > 0
$$;
