-- Fairness keys. A share is the set of jobs with the same queue, priority and key, and the shares are served in turn.
--
-- Jobs with a key have their own lane, whose `priority` is the jobs' priority plus KEYED. The jobs without a key stay
-- in the plain lane and form the share ''. Queues without keys therefore use none of the functions below.

-- Return the plain lane that has the same queue and priority as a keyed lane, or the reverse.
CREATE OR REPLACE FUNCTION fastcore.paired_lane(a_lane integer) RETURNS integer
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN (
        SELECT (
            SELECT p.id FROM fastcore.lanes p WHERE p.queue = l.queue AND p.priority = l.priority # :KEYED::smallint)
        FROM fastcore.lanes l WHERE l.id = a_lane);
END $$;

-- Delete the turns of a share that no other transaction relies on, except the row `kept`.
CREATE OR REPLACE FUNCTION fastcore.delete_turns(a_lane integer, a_line text, a_key text, kept tid) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    DELETE FROM fastcore.turns WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM fastcore.turns WHERE key = a_key AND lane = a_lane AND line = a_line
            AND ctid IS DISTINCT FROM kept
        FOR UPDATE SKIP LOCKED));
END $$;

-- Ensure that a share has a turn at or before the time `at`.
CREATE OR REPLACE FUNCTION fastcore.add_turn(a_lane integer, a_line text, a_key text, at bigint) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    PERFORM FROM fastcore.turns WHERE key = a_key AND lane = a_lane AND line = a_line AND (due <= at OR is_active)
    LIMIT 1 FOR KEY SHARE SKIP LOCKED;
    IF NOT FOUND THEN
        DELETE FROM fastcore.turns WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM fastcore.turns
            WHERE key = a_key AND lane = a_lane AND line = a_line AND due > at AND NOT is_active
            FOR UPDATE SKIP LOCKED));
        INSERT INTO fastcore.turns (lane, line, key, due) VALUES (a_lane, a_line, a_key, at);
    END IF;
END $$;

-- Ensure that the shares of these jobs have turns.
CREATE OR REPLACE FUNCTION fastcore.add_turns(jids text[]) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    PERFORM fastcore.add_turn(lane, line, fairness_key, at) FROM (
        SELECT lane, fastcore.line_of(state, limited) AS line, fairness_key, min(run_at) AS at
        FROM (
            SELECT lane, state, limited, fairness_key, run_at, id FROM fastcore.jobs WHERE jid = ANY (jids) OFFSET 0
        ) j
        WHERE fairness_key IS NOT NULL AND state IN :QUEUED GROUP BY 1, 2, 3 ORDER BY min(id)
    ) shares;
END $$;

-- Give turns to the jobs with a fairness key that a `change` has pushed or requeued. An entry's `key` is null unless
-- its job is new. `refused` has the jids of the pushes that were not inserted.
CREATE OR REPLACE FUNCTION fastcore.index_shares(keys jsonb, refused text[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(keys) AS t (jid text, key text)
        WHERE t.key IS NOT NULL AND t.jid NOT IN (SELECT unnest(refused))
    LOOP
        UPDATE fastcore.jobs SET fairness_key = item.key WHERE jid = item.jid;
    END LOOP;
    PERFORM fastcore.add_turns(ARRAY(SELECT t.jid FROM jsonb_to_recordset(keys) AS t (jid text)));
END $$;

-- Return the first `max_rows` jobs of a share, due or not. `plain` is the lane of the jobs without a key.
CREATE OR REPLACE FUNCTION fastcore.share_head(a_lane integer, plain integer, a_line text, a_key text, max_rows integer)
RETURNS TABLE (jid text, run_at bigint)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_sort = off SET plan_cache_mode = force_generic_plan
AS $$
#variable_conflict use_column
DECLARE
    -- Parked jobs can be older than the floor.
    floor bigint := CASE a_line
        WHEN '' THEN fastcore.floor_of(CASE a_key WHEN '' THEN plain ELSE a_lane END) ELSE 0 END;
BEGIN
    IF a_key <> '' THEN
        RETURN QUERY SELECT jid, run_at FROM fastcore.jobs
        WHERE state IN :QUEUED AND lane = a_lane AND fastcore.line_of(state, limited) = a_line
            AND fairness_key = a_key AND run_at >= floor
        ORDER BY run_at, id LIMIT max_rows;
    ELSIF a_line = '' THEN
        RETURN QUERY SELECT jid, run_at FROM fastcore.jobs
        WHERE state = :WAITING AND lane = plain AND run_at >= floor ORDER BY run_at, id LIMIT max_rows;
    ELSE
        RETURN QUERY SELECT jid, run_at FROM fastcore.jobs
        WHERE state = :PARKED AND limited = a_line AND lane = plain ORDER BY run_at, id LIMIT max_rows;
    END IF;
END $$;

-- Serve the shares of a keyed lane once each, in turn. Lock up to `wanted` due jobs of about `bytes` bytes in total,
-- and return them interleaved. The caller must change their state, and may then call again for more.
CREATE OR REPLACE FUNCTION fastcore.take_turns(
    a_lane integer, a_line text, wanted integer, now bigint, INOUT bytes bigint, OUT chosen text[]
)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_sort = off SET plan_cache_mode = force_generic_plan
SET lock_timeout = '200ms'
AS $$
DECLARE
    plain integer := fastcore.paired_lane(a_lane);
    turn record;
    head record;
    a_job record;
    quota integer;
    taken text[];
    next_due bigint;
    served text[] := '{}';
    rounds integer[] := '{}';
BEGIN
    chosen := '{}';
    -- Concurrent claims would skip each other's turns. The lock only improves the order, so a stalled broker that holds
    -- it must not block the others.
    BEGIN
        PERFORM pg_advisory_xact_lock(fastcore.lock_key(), :TURNS_LOCK);
    EXCEPTION WHEN lock_not_available THEN
        NULL;
    END;
    PERFORM fastcore.add_turn(a_lane, a_line, '', now) FROM fastcore.share_head(a_lane, plain, a_line, '', 1) h
    WHERE h.run_at <= now;
    SELECT greatest(1, wanted / greatest(1, count(*))) INTO quota FROM (
        SELECT FROM fastcore.turns WHERE lane = a_lane AND line = a_line AND due <= now ORDER BY due, id LIMIT wanted
    ) t;
    -- The limit bounds the work spent on turns whose jobs were removed.
    FOR turn IN SELECT ctid, key FROM fastcore.turns WHERE lane = a_lane AND line = a_line AND due <= now
        ORDER BY due, id LIMIT wanted + :STALE_TURNS_MAX FOR NO KEY UPDATE SKIP LOCKED
    LOOP
        CONTINUE WHEN turn.key = ANY (served);
        served := served || turn.key;
        taken := '{}';
        next_due := NULL;
        FOR head IN SELECT * FROM fastcore.share_head(a_lane, plain, a_line, turn.key, quota + 1) LOOP
            next_due := head.run_at;
            EXIT WHEN head.run_at > now OR bytes <= 0
                OR cardinality(taken) = least(quota, wanted - cardinality(chosen));
            SELECT state, run_at, octet_length(job) AS size INTO a_job FROM fastcore.jobs WHERE jid = head.jid
            FOR UPDATE SKIP LOCKED;
            IF a_job.state = (CASE a_line WHEN '' THEN :WAITING ELSE :PARKED END)::"char" AND a_job.run_at <= now THEN
                taken := taken || head.jid;
                rounds := rounds || cardinality(taken);
                bytes := bytes - a_job.size;
            END IF;
            next_due := NULL;
        END LOOP;
        chosen := chosen || taken;
        IF next_due <= now THEN
            PERFORM fastcore.delete_turns(a_lane, a_line, turn.key, turn.ctid);
        ELSE
            -- Look for jobs again after the deletion, because one may have been committed just before it.
            PERFORM fastcore.delete_turns(a_lane, a_line, turn.key, NULL);
            PERFORM fastcore.add_turn(a_lane, a_line, turn.key, greatest(now, min(h.run_at)))
            FROM fastcore.share_head(a_lane, plain, a_line, turn.key, cardinality(taken) + 1) h
            WHERE h.jid <> ALL (taken) HAVING count(*) > 0;
        END IF;
        UPDATE fastcore.turns SET due = now, id = DEFAULT, is_active = true WHERE ctid = turn.ctid;
        EXIT WHEN cardinality(chosen) >= wanted OR bytes <= 0;
    END LOOP;
    chosen := ARRAY(
        SELECT jid FROM unnest(chosen, rounds) WITH ORDINALITY AS t (jid, round, position) ORDER BY round, position);
END $$;

-- Delete the turns of shares whose jobs were removed without being claimed. Each call checks about `max_rows` turns,
-- from the key `first` on, and returns the key at which the next call continues.
CREATE OR REPLACE FUNCTION fastcore.prune_turns(first text, max_rows integer, OUT next text, OUT deleted bigint)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
DECLARE
    unused tid[];
BEGIN
    SELECT key INTO next FROM fastcore.turns WHERE key > first ORDER BY key OFFSET max_rows LIMIT 1;
    unused := ARRAY(
        SELECT ctid FROM fastcore.turns t WHERE key >= first AND (next IS NULL OR key < next)
            AND NOT EXISTS (SELECT FROM fastcore.share_head(t.lane, fastcore.paired_lane(t.lane), t.line, t.key, 1))
        FOR UPDATE SKIP LOCKED);
    -- Check again, because a job may have been committed just before its turn was locked.
    DELETE FROM fastcore.turns t WHERE ctid = ANY (unused)
        AND NOT EXISTS (SELECT FROM fastcore.share_head(t.lane, fastcore.paired_lane(t.lane), t.line, t.key, 1));
    GET DIAGNOSTICS deleted = ROW_COUNT;
    next := coalesce(next, '');
END $$;
