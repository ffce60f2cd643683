-- Inserting, updating and deleting jobs.

-- Apply a change atomically. If a precondition does not hold, the call fails with CONFLICT and the detail names it. Pushes
-- may be refused individually.
CREATE OR REPLACE FUNCTION fastcore.apply_change(
    terms json DEFAULT NULL,          -- broker, term: requires that this broker is still the leader
    ticks json DEFAULT NULL,          -- name, expected, last: advances schedules
    starts json DEFAULT NULL,         -- name, expected, starts, until, since: updates a limit's usage at that version
    imported json DEFAULT NULL,       -- xid, id: deletes inbox rows
    inbox_snapshot json DEFAULT NULL, -- a snapshot whose visible inbox rows have all been imported
    ends json DEFAULT NULL,           -- jid, expected, token, id: deletes jobs
    moves json DEFAULT NULL,          -- jid, expected, token, state, run_at, failed, job, size: updates jobs
    released_keys json DEFAULT NULL,  -- key, jid: releases unique keys
    rules json DEFAULT NULL,          -- name, rule: defines limits
    uniques json DEFAULT NULL,        -- jid, key, now, until, follows: acquires unique keys for pushes
    guards json DEFAULT NULL,         -- jid, token, now: pushes to which receipts apply
    pushes json DEFAULT NULL,         -- jid, lane, run_at, state, limited, job
    steps json DEFAULT NULL,          -- the jids of pushes that must not be refused; if one is in use, the detail is
                                      -- "id JID"
    receipts json DEFAULT NULL,       -- jid, token, blocks_until, until: of jobs that have ended
    tracks json DEFAULT NULL,         -- jid, until, status: stores the outcomes of tracked jobs
    OUT refused json,                 -- jid, code, holder
    OUT changed_limits json
)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
DECLARE
    item record;
    conflicts text[] := '{}';
    changed text[] := '{}';
    rejected text[] := '{}'; -- The jids of rejected pushes.
    refusals json[];
    holder text;
    is_below boolean;
    inserted text[];
    taken text[] := '{}';    -- jids that are in use
BEGIN
    IF moves IS NOT NULL OR pushes IS NOT NULL THEN
        PERFORM pg_advisory_xact_lock_shared(fastcore.lock_key(), :FLOORS_LOCK);
    END IF;

    -- Check preconditions. Contended rows are locked in a fixed order to avoid deadlocks.

    IF terms IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(terms) AS t (broker integer, term bigint) LOOP
            PERFORM FROM fastcore.leader WHERE broker = item.broker AND term = item.term FOR SHARE;
            IF NOT FOUND THEN
                conflicts := conflicts || 'term'::text;
            END IF;
        END LOOP;
    END IF;
    IF ticks IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(ticks) AS t (name text, expected bigint, last bigint)
            ORDER BY name
        LOOP
            UPDATE fastcore.schedules SET last = item.last WHERE name = item.name AND last = item.expected;
            IF NOT FOUND THEN
                conflicts := conflicts || ('tick ' || item.name);
            END IF;
        END LOOP;
    END IF;
    IF starts IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(starts)
            AS t (name text, expected bigint, starts text, until bigint, since bigint) ORDER BY name
        LOOP
            UPDATE fastcore.limits
            SET starts = item.starts, until = item.until, since = item.since, version = version + 1
            WHERE name = item.name AND version = item.expected;
            IF NOT FOUND THEN
                conflicts := conflicts || ('limit ' || item.name);
            END IF;
        END LOOP;
    END IF;
    IF imported IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(imported) AS t (xid xid8, id bigint) LOOP
            DELETE FROM fastcore.inbox WHERE xid = item.xid AND id = item.id;
            IF NOT FOUND THEN
                conflicts := conflicts || ('inbox ' || item.id);
            END IF;
        END LOOP;
    END IF;
    IF inbox_snapshot IS NOT NULL THEN
        PERFORM fastcore.record_inbox_snapshot((inbox_snapshot ->> 0)::pg_snapshot);
    END IF;

    -- Update and delete existing jobs.

    IF ends IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(ends) AS t (jid text, expected "char", token bigint, id bigint) LOOP
            DELETE FROM fastcore.jobs
            WHERE jid = item.jid AND state = item.expected AND token = item.token AND id = coalesce(item.id, id);
            IF NOT FOUND THEN
                conflicts := conflicts || item.jid;
            END IF;
        END LOOP;
    END IF;
    IF moves IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(moves)
            AS t (jid text, expected "char", token bigint, state "char", run_at bigint, failed boolean, job text,
                size integer)
        LOOP
            UPDATE fastcore.jobs j SET
                state = item.state,
                id = CASE WHEN j.state IN (:LEASED, :CANCELLED, :DEAD) AND item.state = :WAITING AND EXISTS (SELECT FROM fastcore.purges)
                    THEN nextval('fastcore.arrivals') ELSE j.id END,
                job = coalesce(decode(item.job, 'base64'), j.job),
                failed = coalesce(item.failed, j.failed),
                run_at = greatest(
                    coalesce(item.run_at, j.run_at), CASE item.state WHEN :WAITING THEN fastcore.floor_of(j.lane) END),
                broker = CASE WHEN item.state IN :RUNNING THEN j.broker END,
                worker = CASE WHEN item.state IN :RUNNING THEN j.worker END
            WHERE j.jid = item.jid AND j.state = item.expected AND j.token = item.token
                AND (item.size IS NULL OR octet_length(j.job) = item.size);
            IF NOT FOUND THEN
                conflicts := conflicts || item.jid;
            ELSIF item.state = :CANCELLED THEN
                INSERT INTO fastcore.cancelled (jid) VALUES (item.jid) ON CONFLICT DO NOTHING;
            END IF;
        END LOOP;
    END IF;
    IF cardinality(conflicts) > 0 THEN
        RAISE EXCEPTION 'a precondition no longer holds' USING ERRCODE = :CONFLICT, DETAIL = array_to_json(conflicts);
    END IF;
    IF released_keys IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(released_keys) AS t (key text, jid text) ORDER BY key LOOP
            DELETE FROM fastcore.unique_keys WHERE key = decode(item.key, 'base64') AND jid = item.jid;
        END LOOP;
    END IF;

    -- Insert new jobs.

    IF rules IS NOT NULL THEN
        FOR item IN SELECT DISTINCT ON (name) *
            FROM ROWS FROM (json_to_recordset(rules) AS (name text, rule text)) WITH ORDINALITY AS t (name, rule, place)
            ORDER BY name, place DESC
        LOOP
            INSERT INTO fastcore.limits AS l (name, rule) VALUES (item.name, item.rule)
            ON CONFLICT (name) DO UPDATE SET rule = excluded.rule WHERE l.rule <> excluded.rule;
            IF FOUND THEN
                changed := changed || item.name;
            END IF;
        END LOOP;
    END IF;
    IF guards IS NOT NULL THEN
        taken := fastcore.with_receipts(guards);
        rejected := taken;
    END IF;
    IF uniques IS NOT NULL THEN
        FOR item IN SELECT *
            FROM ROWS FROM (
                json_to_recordset(uniques) AS (jid text, key text, now bigint, until bigint, follows boolean)
            ) WITH ORDINALITY AS t (jid, key, now, until, follows, place)
            ORDER BY key, place
        LOOP
            CONTINUE WHEN item.jid = ANY (rejected) OR EXISTS (SELECT FROM fastcore.jobs WHERE jid = item.jid);
            INSERT INTO fastcore.unique_keys AS u (key, jid, until)
            VALUES (decode(item.key, 'base64'), item.jid, item.until)
            ON CONFLICT (key) DO UPDATE SET jid = excluded.jid, until = excluded.until WHERE u.until <= item.now;
            CONTINUE WHEN FOUND;
            SELECT jid INTO holder FROM fastcore.unique_keys WHERE key = decode(item.key, 'base64');
            -- The key's holder has just ended, or a workflow step lost its key and must be dead-lettered instead.
            IF holder IS NULL OR (item.follows AND holder <> item.jid) THEN
                RAISE EXCEPTION 'a precondition no longer holds'
                USING ERRCODE = :CONFLICT, DETAIL = json_build_array(item.jid);
            END IF;
            rejected := rejected || item.jid;
            IF holder = item.jid THEN  -- It has ended, and has `unique_until: end`.
                taken := taken || item.jid;
            ELSE
                refusals := refusals || json_build_object('jid', item.jid, 'code', 'NOTUNIQUE', 'holder', holder);
            END IF;
        END LOOP;
    END IF;
    IF pushes IS NOT NULL THEN
        is_below := (SELECT bool_or(run_at < fastcore.floor_of(lane)) FROM (
            SELECT lane, min(run_at) AS run_at FROM json_to_recordset(pushes) AS t (lane integer, run_at bigint)
            GROUP BY lane
        ) earliest);
        WITH new AS (
            INSERT INTO fastcore.jobs (id, run_at, lane, state, token, jid, limited, job)
            SELECT nextval('fastcore.arrivals'),
                CASE WHEN is_below THEN greatest(t.run_at, fastcore.floor_of(t.lane)) ELSE t.run_at END, t.lane,
                CASE WHEN t.is_parked THEN :PARKED ELSE t.state END,
                CASE WHEN t.is_parked THEN nextval('fastcore.tokens') ELSE 0 END,
                t.jid, t.limited, decode(t.job, 'base64')
            FROM (
                SELECT *, t.limited IS NOT NULL AND (SELECT fastcore.any_parked()) AND EXISTS (
                    SELECT FROM fastcore.jobs p WHERE p.limited = t.limited AND p.state = :PARKED AND p.lane = t.lane
                ) AS is_parked
                FROM json_to_recordset(pushes)
                    AS t (jid text, lane integer, run_at bigint, state "char", limited text, job text)
                WHERE t.jid <> ALL (rejected) OFFSET 0
            ) t
            ON CONFLICT (jid) DO NOTHING RETURNING jid
        ) SELECT array_agg(jid) INTO inserted FROM new;
        IF coalesce(cardinality(inserted), 0) < json_array_length(pushes) THEN
            taken := taken || ARRAY(
                SELECT t.jid FROM json_to_recordset(pushes) AS t (jid text) EXCEPT SELECT unnest(inserted || rejected));
        END IF;
    END IF;
    IF guards IS NOT NULL THEN  -- A job may have ended between the first check and the insertion.
        conflicts := ARRAY(SELECT unnest(fastcore.with_receipts(guards)) INTERSECT SELECT unnest(inserted));
    END IF;
    IF cardinality(taken) > 0 THEN
        conflicts := conflicts || ARRAY(SELECT 'id ' || f FROM json_array_elements_text(steps) f WHERE f = ANY (taken));
        refusals := refusals || ARRAY(
            SELECT json_build_object('jid', t, 'code', 'TAKEN', 'holder', '') FROM unnest(taken) t);
    END IF;
    IF cardinality(conflicts) > 0 THEN
        RAISE EXCEPTION 'a precondition no longer holds' USING ERRCODE = :CONFLICT, DETAIL = array_to_json(conflicts);
    END IF;
    IF receipts IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(receipts)
            AS t (jid text, token text, blocks_until bigint, until bigint) ORDER BY jid
        LOOP
            INSERT INTO fastcore.receipts VALUES (item.jid, item.token, item.blocks_until, item.until)
            ON CONFLICT (jid) DO UPDATE SET token = item.token, blocks_until = item.blocks_until, until = item.until;
        END LOOP;
    END IF;
    IF tracks IS NOT NULL THEN
        FOR item IN SELECT * FROM json_to_recordset(tracks) AS t (jid text, until bigint, status text) ORDER BY jid LOOP
            INSERT INTO fastcore.tracks (jid, until, ended, status) VALUES (item.jid, item.until, true, item.status)
            ON CONFLICT (jid) DO UPDATE SET until = excluded.until, ended = true, status = excluded.status;
        END LOOP;
    END IF;
    refused := array_to_json(refusals);
    changed_limits := CASE WHEN cardinality(changed) > 0 THEN array_to_json(changed) END;
END $$;

-- Insert one waiting job, like a call of `change` and `check_unguarded` that has no other effect. Return false if a job
-- or a workflow holds its id.
CREATE OR REPLACE FUNCTION fastcore.insert_job(a_jid text, a_lane integer, a_run_at bigint, a_job bytea) RETURNS boolean
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    -- Each step needs a snapshot that is taken after the previous one has waited for its locks. Unlike PERFORM, an
    -- initializer does not start the executor.
    locked text := pg_advisory_xact_lock_shared(fastcore.lock_key(), :FLOORS_LOCK);
BEGIN
    INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, job)
    VALUES (
        nextval('fastcore.arrivals'), greatest(a_run_at, (SELECT floor FROM fastcore.floors WHERE lane = a_lane)),
        a_lane, :WAITING, a_jid, a_job)
    ON CONFLICT (jid) DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM FROM fastcore.held_ids WHERE id = a_jid;
    IF FOUND THEN
        DELETE FROM fastcore.jobs WHERE jid = a_jid;
        RETURN false;
    END IF;
    RETURN true;
END $$;

-- Delete jobs with one statement, like a call of `change` that has only `ends`. `expected` maps each jid to the state
-- and the token that its row must have, as one string. Otherwise the call fails with CONFLICT and names the jids.
CREATE OR REPLACE FUNCTION fastcore.delete_jobs(expected jsonb) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    jids text[] := ARRAY(SELECT jsonb_object_keys(expected));
    deleted text[];
BEGIN
    WITH ended AS (
        DELETE FROM fastcore.jobs WHERE jid = ANY (jids) AND expected ->> jid = state::text || token RETURNING jid
    ) SELECT array_agg(jid) INTO deleted FROM ended;
    IF cardinality(deleted) IS DISTINCT FROM cardinality(jids) THEN
        RAISE EXCEPTION 'a precondition no longer holds'
        USING ERRCODE = :CONFLICT, DETAIL = array_to_json(ARRAY(SELECT unnest(jids) EXCEPT SELECT unnest(deleted)));
    END IF;
END $$;
