-- Jobs that applications enqueue in their own transactions. A backlog is imported in turns, so that it does not delay
-- other queues, priorities and fairness keys.

-- For applications: enqueue jobs (JSON, as for PUSH) if and only if the calling transaction commits. Returns 'created'
-- or 'duplicate' for each job. The caller needs EXECUTE on this function and no other privilege.
CREATE OR REPLACE FUNCTION fastcore.push(jobs text[]) RETURNS text[]
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off
AS $$
DECLARE
    job_text text;
    parsed json;
    a_jid text;
    is_new boolean;
    holder "char";
    outcomes text[] := '{}';
BEGIN
    FOREACH job_text IN ARRAY jobs LOOP
        -- PostgreSQL cannot parse a string that contains a NUL, not even to skip it.
        parsed := replace(job_text, '\u0000', '\u0001')::json;
        a_jid := left(parsed ->> 'jid', :INBOX_JID_MAX);  -- A longer one is dead-lettered by the broker.
        IF json_typeof(parsed) <> 'object' OR coalesce(a_jid, '') = '' OR coalesce(parsed ->> 'jobtype', '') = ''
            OR json_typeof(parsed -> 'args') IS DISTINCT FROM 'array'
        THEN
            RAISE EXCEPTION 'a job must be an object with jid, jobtype and an args array: %', left(job_text, 200)
            USING ERRCODE = 'invalid_parameter_value';
        END IF;
        -- An id moves from the inbox to the jobs and then to the receipts, so they are checked in this order.
        INSERT INTO fastcore.inbox (jid, job) VALUES (a_jid, job_text) ON CONFLICT (jid) DO NOTHING;
        is_new := FOUND;
        IF is_new THEN
            SELECT state INTO holder FROM fastcore.jobs WHERE jid = a_jid;
            IF holder IS NOT NULL AND EXISTS (SELECT FROM fastcore.purged_jobs(ARRAY[a_jid], '{}')) THEN
                holder := NULL;
            END IF;
            IF holder = :DEAD THEN
                RAISE EXCEPTION 'job % is dead; retry it, or delete it before you reuse its id', a_jid
                USING ERRCODE = 'unique_violation';
            END IF;
            is_new := holder IS NULL AND NOT (
                coalesce(parsed #>> '{custom,dedupe_for}', parsed #>> '{custom,enqueue_token}') IS NOT NULL AND EXISTS (
                    SELECT FROM fastcore.receipts
                    WHERE jid = a_jid AND blocks_until > extract(epoch FROM clock_timestamp()) * 1000));
            IF NOT is_new THEN
                DELETE FROM fastcore.inbox WHERE jid = a_jid;
            END IF;
        END IF;
        outcomes := outcomes || CASE WHEN is_new THEN 'created' ELSE 'duplicate' END;
    END LOOP;
    RETURN outcomes;
END $$;

-- `push` runs with its owner's privileges and makes workers run any task, so it needs an explicit grant. See "Writing
-- SECURITY DEFINER Functions Safely" in the PostgreSQL manual.
REVOKE EXECUTE ON FUNCTION fastcore.push(text[]) FROM PUBLIC;

-- Make `push` treat a workflow whose id is in use like such a job, and refuse a job whose id a workflow holds.
CREATE OR REPLACE FUNCTION fastcore.check_workflow_id() RETURNS trigger
LANGUAGE plpgsql
AS $$
DECLARE
    until bigint := (SELECT blocks_until FROM fastcore.workflows WHERE id = NEW.jid);
BEGIN
    IF until IS NULL THEN
        RETURN NEW;
    END IF;
    IF replace(NEW.job, '\u0000', '\u0001')::json ->> 'jobtype' <> :WORKFLOW_JOBTYPE THEN
        IF EXISTS (SELECT FROM fastcore.held_ids WHERE id = NEW.jid) THEN
            RAISE EXCEPTION 'the id % belongs to a workflow that runs or can be resumed; use another id', NEW.jid
            USING ERRCODE = 'unique_violation';
        END IF;
        RETURN NEW;
    END IF;
    IF until = :WORKFLOW_FAILED THEN
        RAISE EXCEPTION 'workflow % has failed, or its steps are still stopping; resume it, or cancel it and wait',
            NEW.jid
        USING ERRCODE = 'unique_violation';
    END IF;
    RETURN CASE WHEN until > extract(epoch FROM clock_timestamp()) * 1000 THEN NULL ELSE NEW END;
END $$;

CREATE OR REPLACE TRIGGER check_workflow_id BEFORE INSERT ON fastcore.inbox
FOR EACH ROW EXECUTE FUNCTION fastcore.check_workflow_id();

CREATE OR REPLACE FUNCTION fastcore.set_share() RETURNS trigger
LANGUAGE plpgsql
AS $$
DECLARE
    job jsonb := replace(NEW.job, '\u0000', '\u0001');  -- PostgreSQL cannot parse a string that contains a NUL.
BEGIN
    IF job ->> 'jobtype' = :WORKFLOW_JOBTYPE THEN
        job := jsonb_path_query_first(job, '$.args[*].job');
    END IF;
    NEW.share := hashtext(concat_ws(E'\n', coalesce(nullif(job ->> 'queue', ''), 'default'),
        coalesce(job #>> '{custom,priority}', job ->> 'priority', ''), coalesce(job #>> '{custom,fairness_key}', '')));
    RETURN NEW;
END $$;

-- Triggers run in the order of their names, so `check_job` has already accepted the job.
CREATE OR REPLACE TRIGGER set_share BEFORE INSERT ON fastcore.inbox FOR EACH ROW EXECUTE FUNCTION fastcore.set_share();

-- Return new inbox rows. After importing all of them, pass `snapshot` to `change` as `inbox_snapshot`; it is NULL if
-- more rows remain. Only transactions that the last recorded snapshot could not see are scanned.
CREATE OR REPLACE FUNCTION fastcore.new_inbox_rows(max_rows integer)
RETURNS TABLE (xid text, id bigint, job text, snapshot text)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off
AS $$
#variable_conflict use_column
DECLARE
    last pg_snapshot := (SELECT s.snapshot FROM fastcore.inbox_seen s ORDER BY s.version DESC LIMIT 1);
    present pg_snapshot := pg_current_snapshot();
BEGIN
    IF last IS NULL OR pg_snapshot_xmax(last) > pg_snapshot_xmax(present) THEN  -- First run, or a restored dump.
        last := :EMPTY_SNAPSHOT;
    END IF;
    RETURN QUERY
    WITH new_rows AS (
        SELECT i.xid, i.id, i.job FROM fastcore.inbox i WHERE i.xid >= pg_snapshot_xmax(last)
        UNION ALL
        SELECT i.xid, i.id, i.job FROM fastcore.inbox i WHERE i.xid = ANY (ARRAY(SELECT pg_snapshot_xip(last)))
        LIMIT max_rows
    ) SELECT c.xid::text, c.id, c.job, CASE WHEN (SELECT count(*) FROM new_rows) < max_rows THEN present::text END
    FROM new_rows c ORDER BY c.id;
END $$;

-- Delete the rows whose jobs a `change` imports. Return "inbox ID" for each that another broker has imported.
CREATE OR REPLACE FUNCTION fastcore.delete_imported(imported jsonb, OUT conflicts text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(imported) AS t (xid xid8, id bigint) LOOP
        DELETE FROM fastcore.inbox WHERE xid = item.xid AND id = item.id;
        IF NOT FOUND THEN
            conflicts := conflicts || ('inbox ' || item.id);
        END IF;
    END LOOP;
END $$;

-- Record that all rows which are visible in the snapshot have been imported.
CREATE OR REPLACE FUNCTION fastcore.record_inbox_snapshot(seen pg_snapshot) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
BEGIN
    UPDATE fastcore.inbox_seen SET snapshot = seen, version = version + 1
    WHERE version = (SELECT max(version) FROM fastcore.inbox_seen);
END $$;

-- Return at most `max_rows` rows: equally many of the oldest rows of each share above `after`. `turn` numbers a
-- share's rows.
CREATE OR REPLACE FUNCTION fastcore.inbox_turns(after bigint, max_rows integer)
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
            FROM (SELECT snapshot FROM fastcore.inbox_seen ORDER BY version DESC LIMIT 1) seen
            WHERE pg_snapshot_xmax(snapshot) <= pg_snapshot_xmax(pg_current_snapshot())
        ), '0')  -- First run, or a restored dump.
    ), shares (share, number) AS (
        SELECT after, 0
        UNION ALL
        SELECT (
            SELECT i.share FROM fastcore.inbox i WHERE i.share > s.share AND i.xid >= (SELECT oldest_xid FROM bound)
            ORDER BY i.share LIMIT 1
        ), s.number + 1
        FROM shares s WHERE s.share IS NOT NULL AND s.number < max_rows
    )
    SELECT oldest.*, row_number() OVER (PARTITION BY oldest.share ORDER BY oldest.id)
    FROM shares s, LATERAL (
        SELECT i.xid, i.id, i.jid, i.job, i.share FROM fastcore.inbox i
        WHERE i.share = s.share AND i.xid >= (SELECT oldest_xid FROM bound)
        ORDER BY i.id LIMIT (SELECT max_rows / greatest(count(c.share) - 1, 1) FROM shares c)
    ) oldest
    WHERE s.number > 0
$$;
