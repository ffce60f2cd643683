-- Fairness keys. A share is the set of jobs with the same queue, priority and key, and the shares are served in turn.
--
-- Jobs with a key have their own lane, whose `priority` is the jobs' priority plus 256. The jobs without a key stay in
-- the plain lane and form the share ''. Queues without keys therefore use none of the objects below.

ALTER TABLE fastcore.jobs ADD fairness_key text COLLATE "C";

-- Return the name of the line that a job waits in: that of its limit if it is parked, and otherwise ''.
CREATE FUNCTION fastcore.line_of(state "char", limited text) RETURNS text LANGUAGE sql IMMUTABLE AS
    $$ SELECT CASE WHEN state = 'p' THEN limited ELSE '' END $$;

CREATE INDEX jobs_by_share ON fastcore.jobs (lane, fastcore.line_of(state, limited), fairness_key, run_at, id)
WHERE fairness_key IS NOT NULL AND state IN ('w', 'p');

-- The order in which shares are served. A share that has only delayed jobs has a delayed turn, so claims skip it.
--
-- No statement waits for a row of this table. A transaction that adds a job to a share holds a KEY SHARE lock on the
-- share's turn, or inserts another turn if it cannot. A turn is deleted only under an exclusive lock, so no job is left
-- without one. Surplus turns are deleted when the share is served.
CREATE TABLE fastcore.turns (
    lane integer NOT NULL,
    line text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    due bigint NOT NULL,                     -- When the share was last served, or when its first job is due.
    id bigint NOT NULL DEFAULT nextval('fastcore.arrivals'),
    is_active boolean NOT NULL DEFAULT false -- Whether `due` is when the share was last served.
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX turns_in_order ON fastcore.turns (lane, line, due, id);
CREATE INDEX turns_by_key ON fastcore.turns (key, lane, line);
ALTER TABLE fastcore.turns REPLICA IDENTITY FULL;

-- Return the plain lane that has the same queue and priority as a keyed lane, or the reverse.
CREATE FUNCTION fastcore.paired_lane(a_lane integer) RETURNS integer
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN (
        SELECT (SELECT p.id FROM fastcore.lanes p WHERE p.queue = l.queue AND p.priority = l.priority # 256::smallint)
        FROM fastcore.lanes l WHERE l.id = a_lane);
END $$;

-- Delete the turns of a share that no other transaction relies on, except the row `kept`.
CREATE FUNCTION fastcore.delete_turns(a_lane integer, a_line text, a_key text, kept tid) RETURNS void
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
CREATE FUNCTION fastcore.add_turn(a_lane integer, a_line text, a_key text, at bigint) RETURNS void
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
CREATE FUNCTION fastcore.add_turns(jids text[]) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    PERFORM fastcore.add_turn(lane, line, fairness_key, at) FROM (
        SELECT lane, fastcore.line_of(state, limited) AS line, fairness_key, min(run_at) AS at
        FROM (
            SELECT lane, state, limited, fairness_key, run_at, id FROM fastcore.jobs WHERE jid = ANY (jids) OFFSET 0
        ) j
        WHERE fairness_key IS NOT NULL AND state IN ('w', 'p') GROUP BY 1, 2, 3 ORDER BY min(id)
    ) shares;
END $$;

-- Complete a call of `change` that pushed or requeued jobs with a fairness key. `keys` has the fields jid and key,
-- which is null unless the job is new.
CREATE FUNCTION fastcore.index_shares(keys json, refused json) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT * FROM json_to_recordset(keys) AS t (jid text, key text)
        WHERE t.key IS NOT NULL AND t.jid NOT IN (SELECT r.jid FROM json_to_recordset(refused) AS r (jid text))
    LOOP
        UPDATE fastcore.jobs SET fairness_key = one.key WHERE jid = one.jid;
    END LOOP;
    PERFORM fastcore.add_turns(ARRAY(SELECT t.jid FROM json_to_recordset(keys) AS t (jid text)));
END $$;

-- Return the first `most` jobs of a share, due or not. `plain` is the lane of the jobs without a key.
CREATE FUNCTION fastcore.share_head(a_lane integer, plain integer, a_line text, a_key text, most integer)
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
        WHERE state IN ('w', 'p') AND lane = a_lane AND fastcore.line_of(state, limited) = a_line
            AND fairness_key = a_key AND run_at >= floor
        ORDER BY run_at, id LIMIT most;
    ELSIF a_line = '' THEN
        RETURN QUERY SELECT jid, run_at FROM fastcore.jobs
        WHERE state = 'w' AND lane = plain AND run_at >= floor ORDER BY run_at, id LIMIT most;
    ELSE
        RETURN QUERY SELECT jid, run_at FROM fastcore.jobs
        WHERE state = 'p' AND limited = a_line AND lane = plain ORDER BY run_at, id LIMIT most;
    END IF;
END $$;

-- Serve the shares of a keyed lane once each, in turn. Lock up to `wanted` due jobs of about `bytes` bytes in total,
-- and return them interleaved. The caller must change their state, and may then call again for more.
CREATE FUNCTION fastcore.take_turns(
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
        PERFORM pg_advisory_xact_lock(fastcore.barrier(), 2);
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
        ORDER BY due, id LIMIT wanted + 1000 FOR NO KEY UPDATE SKIP LOCKED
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
            IF a_job.state = (CASE a_line WHEN '' THEN 'w' ELSE 'p' END)::"char" AND a_job.run_at <= now THEN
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

-- Delete the turns of shares whose jobs were removed without being claimed. Each call checks about `most` turns, from
-- the key `first` on, and returns the key at which the next call continues.
CREATE FUNCTION fastcore.prune_turns(first text, most integer, OUT next text, OUT deleted bigint)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
DECLARE
    unused tid[];
BEGIN
    SELECT key INTO next FROM fastcore.turns WHERE key > first ORDER BY key OFFSET most LIMIT 1;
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

-- Lease jobs to workers. See 0004_workers.sql for the parameters. A keyed lane must be listed before its plain lane,
-- whose jobs it also yields.
CREATE OR REPLACE FUNCTION fastcore.claim(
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
    in_turn boolean;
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
            SELECT l.id, fastcore.floor_of(l.id) AS floor, l.priority >= 256 AS is_keyed,
                (SELECT q.paused FROM fastcore.queues q WHERE q.name = l.queue) AS is_paused,
                EXISTS (SELECT FROM fastcore.limits r WHERE r.name = 'queue:' || l.queue) AS is_limited
            INTO a_lane FROM fastcore.lanes l WHERE l.id = a_lane.id;
            IF a_lane.is_paused THEN
                RETURN QUERY
                SELECT NULL::integer, a_lane.id, NULL::bigint, NULL::bigint, NULL, NULL::bigint, NULL::"char",
                    NULL::bytea;
                CONTINUE;
            END IF;
            in_turn := a_lane.is_keyed;
            LOOP
                IF in_turn THEN
                    SELECT t.chosen, cardinality(t.chosen), bytes - t.bytes INTO chosen, found_jobs, found_bytes
                    FROM fastcore.take_turns(a_lane.id, '', wanted, now, bytes) t;
                    in_turn := found_jobs > 0;
                END IF;
                -- Take the oldest jobs. In a keyed lane, these are jobs whose turns another transaction has locked.
                IF NOT in_turn THEN
                    SELECT array_agg(w.jid ORDER BY w.place) FILTER (WHERE w.before < bytes), count(*),
                        coalesce(sum(w.size), 0)
                    INTO chosen, found_jobs, found_bytes
                    FROM (
                        SELECT f.jid, f.size, row_number() OVER rows AS place, sum(f.size) OVER rows - f.size AS before
                        FROM (
                            SELECT jid, octet_length(job) AS size FROM fastcore.jobs
                            WHERE state = 'w' AND lane = a_lane.id AND run_at BETWEEN a_lane.floor AND now
                            ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED
                        ) f WINDOW rows AS (ROWS UNBOUNDED PRECEDING)
                    ) w;
                END IF;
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
                EXIT WHEN NOT in_turn OR wanted <= 0;
            END LOOP;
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

-- The `run_at` that a job received when it was last unparked. If it is parked again with that value, another queue or
-- priority used the limit's capacity first.
ALTER TABLE fastcore.jobs ADD unparked_at bigint;
CREATE INDEX jobs_parked_again ON fastcore.jobs (limited, id) WHERE state = 'p' AND run_at = unparked_at;

-- Unpark a limit's jobs until each queue and priority has `room` of them due at the time `at`. Return the affected
-- lanes.
CREATE OR REPLACE FUNCTION fastcore.let_in(name text, room integer, at bigint) RETURNS SETOF integer
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_sort = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    a_lane integer := 0;
    paired integer;
    is_keyed boolean;
    is_parking boolean;
    in_turn boolean;
    wanted integer;
    chosen text[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 0);
    LOOP  -- Skip from lane to lane, because each can hold millions of parked jobs.
        SELECT lane INTO a_lane FROM fastcore.jobs WHERE limited = name AND state = 'p' AND lane > a_lane
        ORDER BY lane LIMIT 1;
        EXIT WHEN NOT FOUND;
        SELECT priority >= 256, fastcore.paired_lane(id) INTO is_keyed, paired FROM fastcore.lanes WHERE id = a_lane;
        IF NOT is_keyed AND paired IS NOT NULL THEN  -- The keyed lane also gives these jobs their turns.
            CONTINUE WHEN EXISTS (
                SELECT FROM fastcore.jobs WHERE limited = name AND state = 'p' AND lane = paired AND run_at <= at);
        END IF;
        SELECT room - count(*) INTO wanted FROM (
            SELECT FROM fastcore.jobs
            WHERE limited = name AND state = 'w' AND lane = ANY (ARRAY[a_lane, paired]) AND run_at <= at LIMIT room + 1
        ) w;
        -- A backlog is parked gradually. The other shares must not wait for the part that is still in its queue.
        is_parking := wanted < 0 AND (is_keyed OR paired IS NOT NULL);
        IF is_parking THEN
            wanted := room;
        END IF;
        in_turn := is_keyed;
        WHILE wanted > 0 LOOP
            -- Jobs that were parked again have already had their turn, so no other job may overtake them.
            chosen := ARRAY(
                SELECT jid FROM fastcore.jobs
                WHERE limited = name AND state = 'p' AND run_at = unparked_at AND lane IN (a_lane, paired)
                ORDER BY id LIMIT wanted FOR UPDATE SKIP LOCKED);
            IF cardinality(chosen) > 0 THEN
                in_turn := false;
            ELSIF in_turn THEN
                SELECT t.chosen INTO chosen FROM fastcore.take_turns(a_lane, name, wanted, at, 1::bigint << 62) t;
                in_turn := cardinality(chosen) > 0;
            END IF;
            IF cardinality(chosen) = 0 THEN
                chosen := ARRAY(
                    SELECT jid FROM fastcore.jobs WHERE limited = name AND state = 'p' AND lane = a_lane
                    ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED);
            END IF;
            UPDATE fastcore.jobs
            SET (state, run_at, unparked_at) = (
                SELECT 'w'::"char", t, CASE WHEN NOT is_parking THEN t END
                FROM greatest(run_at, at, fastcore.floor_of(lane)) t)
            WHERE jid = ANY (chosen);
            -- A job that a fetch has already refused goes first. After the backlog's turn, it would be refused again.
            IF is_parking AND is_keyed THEN
                PERFORM fastcore.add_turn(a_lane, '', coalesce(fairness_key, ''), 0) FROM fastcore.jobs
                WHERE jid = ANY (chosen) AND claim_number IS NOT NULL;
            END IF;
            IF is_keyed OR paired IS NOT NULL THEN
                PERFORM fastcore.add_turns(chosen);
            END IF;
            EXIT WHEN NOT in_turn;
            wanted := wanted - cardinality(chosen);
        END LOOP;
        RETURN NEXT a_lane;
        IF is_keyed AND paired IS NOT NULL THEN
            RETURN NEXT paired;
        END IF;
    END LOOP;
END $$;

-- Park the due jobs of an exhausted limit, at most 1,000 per call because a worker is waiting. Return whether more may
-- remain.
DROP FUNCTION fastcore.put_aside(text, bigint);
CREATE FUNCTION fastcore.put_aside(name text, now bigint, OUT has_more boolean)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
DECLARE
    keyed text[];
BEGIN
    WITH parked AS (
        UPDATE fastcore.jobs SET state = 'p' WHERE jid = ANY (ARRAY(
            SELECT jid FROM fastcore.jobs WHERE limited = name AND state = 'w' AND run_at <= now LIMIT 1000
            FOR UPDATE SKIP LOCKED))
        RETURNING jid, fairness_key
    ) SELECT array_agg(jid) FILTER (WHERE fairness_key IS NOT NULL), count(*) = 1000 INTO keyed, has_more FROM parked;
    IF keyed IS NOT NULL THEN
        PERFORM fastcore.add_turns(keyed);
    END IF;
END $$;
