-- Inserting, updating and deleting jobs.

-- Apply a change atomically. If a precondition does not hold, the call fails with FC001 and the detail names it. Pushes
-- may be refused individually.
CREATE OR REPLACE FUNCTION fastcore.change(
    terms json DEFAULT NULL,    -- broker, term: requires that this broker is still the leader
    ticks json DEFAULT NULL,    -- name, was, last: advances schedules
    starts json DEFAULT NULL,   -- name, was, starts, until, since: updates limit usage; was is the version
    calls json DEFAULT NULL,    -- bid, was, complete, success: closes a batch and sets its callback states;
                                -- was holds the expected total, ended, done and callback states
    taken_in json DEFAULT NULL, -- xid, id: deletes inbox rows
    seen json DEFAULT NULL,     -- a snapshot whose visible inbox rows have all been imported
    results json DEFAULT NULL,  -- bid, member, result
    ends json DEFAULT NULL,     -- jid, was, token: deletes jobs
    moves json DEFAULT NULL,    -- jid, was, token, state, run_at, failed, job: updates jobs; null keeps a value
    frees json DEFAULT NULL,    -- key, jid: releases unique keys
    counts json DEFAULT NULL,   -- bid, ended, done: increments batch counters
    rules json DEFAULT NULL,    -- name, rule: defines limits
    members json DEFAULT NULL,  -- jid, bid, follows: adds pushes to batches; with follows, also to closed ones
    uniques json DEFAULT NULL,  -- jid, key, now, until, follows: acquires unique keys for pushes
    guards json DEFAULT NULL,   -- jid, token, now: pushes to which receipts apply
    pushes json DEFAULT NULL,   -- jid, lane, run_at, state, limited, job
    steps json DEFAULT NULL,    -- the jids of pushes that must not be refused; if one is in use or its batch is closed,
                                -- the detail is "id JID"
    receipts json DEFAULT NULL, -- jid, token, blocks_until, until: of jobs that have ended
    tracks json DEFAULT NULL,   -- jid, until, told: stores the outcomes of tracked jobs
    OUT refused json,           -- jid, code, by
    OUT changed_limits json
)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
DECLARE
    one record;
    missed text[] := '{}';
    called text[] := '{}';
    may_be_over boolean;
    changed text[] := '{}';
    out text[] := '{}';      -- The jids of rejected pushes.
    refusals json[];
    holder text;
    is_below boolean;
    come text[];
    taken text[] := '{}';    -- jids that are in use
BEGIN
    IF moves IS NOT NULL OR pushes IS NOT NULL THEN
        PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 0);
    END IF;

    -- Check preconditions. Contended rows are locked in a fixed order to avoid deadlocks.

    IF terms IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(terms) AS t (broker integer, term bigint) LOOP
            PERFORM FROM fastcore.leader WHERE broker = one.broker AND term = one.term FOR SHARE;
            IF NOT FOUND THEN
                missed := missed || 'term'::text;
            END IF;
        END LOOP;
    END IF;
    IF ticks IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(ticks) AS t (name text, was bigint, last bigint) ORDER BY name LOOP
            UPDATE fastcore.schedules SET last = one.last WHERE name = one.name AND last = one.was;
            IF NOT FOUND THEN
                missed := missed || ('tick ' || one.name);
            END IF;
        END LOOP;
    END IF;
    IF starts IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(starts)
            AS t (name text, was bigint, starts text, until bigint, since bigint) ORDER BY name
        LOOP
            UPDATE fastcore.limits
            SET starts = one.starts, until = one.until, since = one.since, version = version + 1
            WHERE name = one.name AND version = one.was;
            IF NOT FOUND THEN
                missed := missed || ('limit ' || one.name);
            END IF;
        END LOOP;
    END IF;
    IF calls IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(calls) AS t (bid text, was text[], complete text, success text)
            ORDER BY bid
        LOOP
            UPDATE fastcore.groups SET committed = true, complete_state = one.complete, success_state = one.success
            WHERE bid = one.bid
                AND ARRAY[total::text, ended::text, done::text, complete_state, success_state] = one.was;
            IF NOT FOUND THEN
                missed := missed || ('group ' || one.bid);
            END IF;
            called := called || one.bid;
        END LOOP;
    END IF;
    IF taken_in IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(taken_in) AS t (xid xid8, id bigint) LOOP
            DELETE FROM fastcore.inbox WHERE xid = one.xid AND id = one.id;
            IF NOT FOUND THEN
                missed := missed || ('inbox ' || one.id);
            END IF;
        END LOOP;
    END IF;
    IF seen IS NOT NULL THEN
        UPDATE fastcore.inbox_seen SET snapshot = (seen ->> 0)::pg_snapshot;
    END IF;

    -- Update and delete existing jobs.

    IF results IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(results) AS t (bid text, member bigint, result text) LOOP
            INSERT INTO fastcore.results (bid, member, result)
            SELECT one.bid, one.member, one.result FROM fastcore.groups WHERE bid = one.bid AND gathers
            ON CONFLICT (bid, member) DO UPDATE SET result = excluded.result;
        END LOOP;
    END IF;
    IF ends IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(ends) AS t (jid text, was "char", token bigint) LOOP
            DELETE FROM fastcore.jobs WHERE jid = one.jid AND state = one.was AND token = one.token;
            IF NOT FOUND THEN
                missed := missed || one.jid;
            END IF;
        END LOOP;
    END IF;
    IF moves IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(moves)
            AS t (jid text, was "char", token bigint, state "char", run_at bigint, failed boolean, job text)
        LOOP
            UPDATE fastcore.jobs j SET
                state = one.state,
                job = coalesce(decode(one.job, 'base64'), j.job),
                failed = coalesce(one.failed, j.failed),
                run_at = greatest(
                    coalesce(one.run_at, j.run_at), CASE one.state WHEN 'w' THEN fastcore.floor_of(j.lane) END),
                broker = CASE WHEN one.state IN ('l', 'c') THEN j.broker END,
                worker = CASE WHEN one.state IN ('l', 'c') THEN j.worker END
            WHERE j.jid = one.jid AND j.state = one.was AND j.token = one.token;
            IF NOT FOUND THEN
                missed := missed || one.jid;
            ELSIF one.state = 'c' THEN
                INSERT INTO fastcore.cancelled (jid) VALUES (one.jid) ON CONFLICT DO NOTHING;
            END IF;
        END LOOP;
    END IF;
    IF counts IS NOT NULL THEN
        FOR one IN SELECT bid, sum(ended) AS ended, sum(done) AS done
            FROM json_to_recordset(counts) AS t (bid text, ended integer, done integer) GROUP BY bid ORDER BY bid
        LOOP
            UPDATE fastcore.groups SET ended = ended + one.ended, done = done + one.done WHERE bid = one.bid
            RETURNING committed AND ended >= total AND success_state = '' INTO may_be_over;
            IF may_be_over AND one.bid <> ALL (called) THEN  -- Callbacks must commit with the last member's end.
                missed := missed || ('group ' || one.bid);
            END IF;
        END LOOP;
    END IF;
    IF cardinality(missed) > 0 THEN
        RAISE EXCEPTION 'a precondition no longer holds' USING ERRCODE = 'FC001', DETAIL = array_to_json(missed);
    END IF;
    IF frees IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(frees) AS t (key text, jid text) ORDER BY key LOOP
            DELETE FROM fastcore.unique_keys WHERE key = decode(one.key, 'base64') AND jid = one.jid;
        END LOOP;
    END IF;

    -- Insert new jobs.

    IF rules IS NOT NULL THEN
        FOR one IN SELECT DISTINCT ON (name) *
            FROM ROWS FROM (json_to_recordset(rules) AS (name text, rule text)) WITH ORDINALITY AS t (name, rule, place)
            ORDER BY name, place DESC
        LOOP
            INSERT INTO fastcore.limits AS l (name, rule) VALUES (one.name, one.rule)
            ON CONFLICT (name) DO UPDATE SET rule = excluded.rule WHERE l.rule <> excluded.rule;
            IF FOUND THEN
                changed := changed || one.name;
            END IF;
        END LOOP;
    END IF;
    IF guards IS NOT NULL THEN
        taken := fastcore.with_receipts(guards);
        out := taken;
    END IF;
    IF members IS NOT NULL THEN
        FOR one IN SELECT bid, array_agg(jid) AS jids
            FROM json_to_recordset(members) AS t (jid text, bid text, follows boolean)
            WHERE follows IS NOT TRUE GROUP BY bid ORDER BY bid
        LOOP
            PERFORM FROM fastcore.groups WHERE bid = one.bid AND NOT committed FOR UPDATE;
            IF NOT FOUND THEN
                FOREACH holder IN ARRAY one.jids LOOP
                    IF holder <> ALL (out) AND NOT EXISTS (SELECT FROM fastcore.jobs WHERE jid = holder) THEN
                        out := out || holder;
                        refusals := refusals || json_build_object('jid', holder, 'code', 'ERR', 'by', one.bid);
                        taken := taken || ARRAY(SELECT s FROM json_array_elements_text(steps) s WHERE s = holder);
                    END IF;
                END LOOP;
            END IF;
        END LOOP;
    END IF;
    IF uniques IS NOT NULL THEN
        FOR one IN SELECT *
            FROM ROWS FROM (
                json_to_recordset(uniques) AS (jid text, key text, now bigint, until bigint, follows boolean)
            ) WITH ORDINALITY AS t (jid, key, now, until, follows, place)
            ORDER BY key, place
        LOOP
            CONTINUE WHEN one.jid = ANY (out) OR EXISTS (SELECT FROM fastcore.jobs WHERE jid = one.jid);
            INSERT INTO fastcore.unique_keys AS u (key, jid, until)
            VALUES (decode(one.key, 'base64'), one.jid, one.until)
            ON CONFLICT (key) DO UPDATE SET jid = excluded.jid, until = excluded.until WHERE u.until <= one.now;
            CONTINUE WHEN FOUND;
            SELECT jid INTO holder FROM fastcore.unique_keys WHERE key = decode(one.key, 'base64');
            -- The key's holder has just ended, or a workflow step lost its key and must be dead-lettered instead.
            IF holder IS NULL OR (one.follows AND holder <> one.jid) THEN
                RAISE EXCEPTION 'a precondition no longer holds'
                USING ERRCODE = 'FC001', DETAIL = json_build_array(one.jid);
            END IF;
            out := out || one.jid;
            IF holder = one.jid THEN  -- It has ended, and has `unique_until: end`.
                taken := taken || one.jid;
            ELSE
                refusals := refusals || json_build_object('jid', one.jid, 'code', 'NOTUNIQUE', 'by', holder);
            END IF;
        END LOOP;
    END IF;
    IF pushes IS NOT NULL THEN
        is_below := (SELECT bool_or(run_at < fastcore.floor_of(lane)) FROM (
            SELECT lane, min(run_at) AS run_at FROM json_to_recordset(pushes) AS t (lane integer, run_at bigint)
            GROUP BY lane
        ) earliest);
        WITH new AS (
            INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, limited, job)
            SELECT nextval('fastcore.arrivals'),
                CASE WHEN is_below THEN greatest(t.run_at, fastcore.floor_of(t.lane)) ELSE t.run_at END, t.lane,
                CASE WHEN t.limited IS NOT NULL AND EXISTS (
                    SELECT FROM fastcore.jobs p WHERE p.limited = t.limited AND p.state = 'p' AND p.lane = t.lane
                ) THEN 'p' ELSE t.state END,
                t.jid, t.limited, decode(t.job, 'base64')
            FROM json_to_recordset(pushes)
                AS t (jid text, lane integer, run_at bigint, state "char", limited text, job text)
            WHERE t.jid <> ALL (out)
            ON CONFLICT (jid) DO NOTHING RETURNING jid
        ) SELECT array_agg(jid) INTO come FROM new;
        IF coalesce(cardinality(come), 0) < json_array_length(pushes) THEN
            taken := taken || ARRAY(
                SELECT t.jid FROM json_to_recordset(pushes) AS t (jid text) EXCEPT SELECT unnest(come || out));
        END IF;
    END IF;
    IF guards IS NOT NULL THEN  -- A job may have ended between the first check and the insertion.
        missed := ARRAY(SELECT unnest(fastcore.with_receipts(guards)) INTERSECT SELECT unnest(come));
    END IF;
    IF cardinality(taken) > 0 THEN
        missed := missed || ARRAY(SELECT 'id ' || f FROM json_array_elements_text(steps) f WHERE f = ANY (taken));
        refusals := refusals || ARRAY(SELECT json_build_object('jid', t, 'code', 'TAKEN', 'by', '') FROM unnest(taken) t);
    END IF;
    IF cardinality(missed) > 0 THEN
        RAISE EXCEPTION 'a precondition no longer holds' USING ERRCODE = 'FC001', DETAIL = array_to_json(missed);
    END IF;
    IF receipts IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(receipts) AS t (jid text, token text, blocks_until bigint, until bigint)
            ORDER BY jid
        LOOP
            INSERT INTO fastcore.receipts VALUES (one.jid, one.token, one.blocks_until, one.until)
            ON CONFLICT (jid) DO UPDATE SET token = one.token, blocks_until = one.blocks_until, until = one.until;
        END LOOP;
    END IF;
    IF members IS NOT NULL AND come IS NOT NULL THEN
        FOR one IN SELECT bid, count(DISTINCT jid) AS new FROM json_to_recordset(members) AS t (jid text, bid text)
            WHERE jid = ANY (come) GROUP BY bid ORDER BY bid
        LOOP
            UPDATE fastcore.groups SET total = total + one.new WHERE bid = one.bid;
        END LOOP;
    END IF;
    IF tracks IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(tracks) AS t (jid text, until bigint, told text) ORDER BY jid LOOP
            INSERT INTO fastcore.tracks (jid, until, ended, told) VALUES (one.jid, one.until, true, one.told)
            ON CONFLICT (jid) DO UPDATE SET until = excluded.until, ended = true, told = excluded.told;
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
BEGIN
    -- Each of these steps needs a snapshot that is taken after the previous one has waited for its locks.
    PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 0);
    INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, job)
    VALUES (
        nextval('fastcore.arrivals'), greatest(a_run_at, (SELECT floor FROM fastcore.floors WHERE lane = a_lane)),
        a_lane, 'w', a_jid, a_job)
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
-- and the token that its row must have, such as "l42". Otherwise the call fails with FC001, and the detail has the jids.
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
        USING ERRCODE = 'FC001', DETAIL = array_to_json(ARRAY(SELECT unnest(jids) EXCEPT SELECT unnest(deleted)));
    END IF;
END $$;
