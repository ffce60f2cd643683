-- Jobs that applications enqueue in their own transactions. A backlog is imported in turns, so that it does not delay
-- other queues, priorities and fairness keys.

-- Return the share of a job, or that of a workflow's first step. Rows with the same share are imported in order.
CREATE OR REPLACE FUNCTION fastcore.share_of(job jsonb) RETURNS integer
LANGUAGE plpgsql STABLE
AS $$
BEGIN
    IF job ->> 'jobtype' = :WORKFLOW_JOBTYPE THEN
        job := jsonb_path_query_first(job, '$.args[*].job');
    END IF;
    RETURN hashtext(concat_ws(E'\n', coalesce(nullif(job ->> 'queue', ''), 'default'),
        coalesce(job #>> '{custom,priority}', job ->> 'priority', ''), coalesce(job #>> '{custom,fairness_key}', '')));
END $$;

-- Return whether `job` repeats the stored workflow that has its id, and whose `blocks_until` is `until`. Fail if `job`
-- can neither take that id nor count as a duplicate.
CREATE OR REPLACE FUNCTION fastcore.repeats_workflow(job jsonb, until bigint) RETURNS boolean
LANGUAGE plpgsql
AS $$
BEGIN
    IF job ->> 'jobtype' <> :WORKFLOW_JOBTYPE THEN
        IF until IN (:WORKFLOW_FAILED, :WORKFLOW_UNFINISHED) THEN  -- As in `held_ids`.
            RAISE EXCEPTION 'the id % belongs to a workflow that runs or can be resumed; use another id', job ->> 'jid'
            USING ERRCODE = 'unique_violation';
        END IF;
        RETURN false;
    END IF;
    IF until = :WORKFLOW_FAILED THEN
        RAISE EXCEPTION 'workflow % has failed, or its steps are still stopping; resume it, or cancel it and wait',
            job ->> 'jid'
        USING ERRCODE = 'unique_violation';
    END IF;
    RETURN until > extract(epoch FROM clock_timestamp()) * 1000;
END $$;

-- Return whether `job` repeats a job or workflow that has left the inbox. Fail if its id cannot be used.
CREATE OR REPLACE FUNCTION fastcore.is_duplicate(a_jid text, job jsonb) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
    holder "char";
    workflow_until bigint;
BEGIN
    SELECT (SELECT j.state FROM fastcore.jobs j WHERE j.jid = a_jid),
        (SELECT w.blocks_until FROM fastcore.workflows w WHERE w.id = a_jid)
    INTO holder, workflow_until;
    -- The conditions are nested, because one with a subquery starts the executor even if its first part is false.
    IF workflow_until IS NOT NULL THEN
        IF fastcore.repeats_workflow(job, workflow_until) THEN
            RETURN true;
        END IF;
    END IF;
    IF holder IS NOT NULL THEN
        IF holder = :DEAD THEN
            RAISE EXCEPTION 'job % is dead; retry it, or delete it before you reuse its id', a_jid
            USING ERRCODE = 'unique_violation';
        ELSIF NOT EXISTS (SELECT FROM fastcore.purged_jobs(ARRAY[a_jid], '{}')) THEN
            RETURN true;
        END IF;
    END IF;
    IF coalesce(job #>> '{custom,dedupe_for}', job #>> '{custom,enqueue_token}') IS NULL THEN
        RETURN false;
    END IF;
    RETURN EXISTS (
        SELECT FROM fastcore.receipts WHERE jid = a_jid AND blocks_until > extract(epoch FROM clock_timestamp()) * 1000);
END $$;

-- For applications: enqueue jobs (JSON, as for PUSH) if and only if the calling transaction commits. Returns 'created'
-- or 'duplicate' for each job. The caller needs EXECUTE on this function and no other privilege.
--
-- Each job is parsed once. The functions that this one calls inherit its settings.
CREATE OR REPLACE FUNCTION fastcore.push(jobs text[]) RETURNS text[]
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    job_text text;
    parsed jsonb;
    a_jid text;
    fault text;
    is_new boolean;
    outcomes text[] := '{}';
BEGIN
    FOREACH job_text IN ARRAY jobs LOOP
        -- PostgreSQL cannot parse a string that contains a NUL, not even to skip it.
        parsed := replace(job_text, '\u0000', '\u0001')::jsonb;
        a_jid := left(parsed ->> 'jid', :INBOX_JID_MAX);  -- A longer one is rejected below.
        IF coalesce(a_jid, '') = '' OR coalesce(parsed ->> 'jobtype', '') = ''
            OR jsonb_typeof(parsed -> 'args') IS DISTINCT FROM 'array'
        THEN
            RAISE EXCEPTION 'a job must be an object with jid, jobtype and an args array: %', left(job_text, 200)
            USING ERRCODE = 'invalid_parameter_value';
        END IF;
        IF octet_length(job_text) > :SMALL_JOB_BYTES THEN
            PERFORM fastcore.check_size(parsed, octet_length(job_text));
        END IF;
        fault := fastcore.job_fault(parsed);
        IF fault IS NOT NULL THEN
            RAISE EXCEPTION 'job rejected: %', fault USING ERRCODE = 'invalid_parameter_value';
        END IF;
        -- An id moves from the inbox to the jobs and then to the receipts, so they are checked in this order.
        INSERT INTO fastcore.inbox (jid, job, share) VALUES (a_jid, job_text, fastcore.share_of(parsed))
        ON CONFLICT (jid) DO NOTHING;
        is_new := FOUND;
        IF is_new AND fastcore.is_duplicate(a_jid, parsed) THEN
            DELETE FROM fastcore.inbox WHERE jid = a_jid;
            is_new := false;
        END IF;
        outcomes := outcomes || CASE WHEN is_new THEN 'created' ELSE 'duplicate' END;
    END LOOP;
    RETURN outcomes;
END $$;

-- `push` runs with its owner's privileges and makes workers run any task, so it needs an explicit grant. See "Writing
-- SECURITY DEFINER Functions Safely" in the PostgreSQL manual.
REVOKE EXECUTE ON FUNCTION fastcore.push(text[]) FROM PUBLIC;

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
