-- Cheaper forms of the most frequent operations. No table changes, and running brokers of the previous version use the
-- replaced functions as before.

-- PostgreSQL plans the query of an SQL function on every call, but caches the plans of PL/pgSQL.
CREATE OR REPLACE FUNCTION fastcore.floor_of(a_lane integer) RETURNS bigint
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    RETURN coalesce((SELECT floor FROM fastcore.floors WHERE lane = a_lane), 0);
END $$;

-- Insert one waiting job, like a call of `change` and `check_unguarded` that has no other effect. Return false if a job
-- or a workflow holds its id.
CREATE FUNCTION fastcore.insert_job(a_jid text, a_lane integer, a_run_at bigint, a_job bytea) RETURNS boolean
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
CREATE FUNCTION fastcore.delete_jobs(expected jsonb) RETURNS void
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

-- Lease jobs to workers. See 0004_workers.sql for the parameters. A keyed lane must be listed before its plain lane,
-- whose jobs it also yields.
--
-- The previous version searched an array for each job's slot, which took quadratic time. The chosen rows are locked, so
-- they can be updated by their physical addresses.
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
    addresses tid[];
    slots jsonb;  -- The slot of each chosen job, by jid.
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
                    addresses := ARRAY(SELECT ctid FROM fastcore.jobs WHERE jid = ANY (chosen));
                    SELECT jsonb_object_agg(c.jid, next_slot + c.place - 1) INTO slots
                    FROM unnest(chosen) WITH ORDINALITY AS c (jid, place);
                END IF;
                -- Take the oldest jobs. In a keyed lane, these are jobs whose turns another transaction has locked.
                IF NOT in_turn THEN
                    SELECT array_agg(w.ctid) FILTER (WHERE w.before < bytes),
                        jsonb_object_agg(w.jid, next_slot + w.place - 1), count(*), coalesce(sum(w.size), 0)
                    INTO addresses, slots, found_jobs, found_bytes
                    FROM (
                        SELECT f.*, row_number() OVER rows AS place, sum(f.size) OVER rows - f.size AS before
                        FROM (
                            SELECT ctid, jid, octet_length(job) AS size FROM fastcore.jobs
                            WHERE state = 'w' AND lane = a_lane.id AND run_at BETWEEN a_lane.floor AND now
                            ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED
                        ) f WINDOW rows AS (ROWS UNBOUNDED PRECEDING)
                    ) w;
                END IF;
                RETURN QUERY
                UPDATE fastcore.jobs j
                SET token = nextval('fastcore.tokens'), broker = me, claimed = now, claim_number = a_number,
                    worker = workers[(slots -> j.jid)::integer + 1],
                    state = CASE WHEN a_lane.is_limited OR j.limited IS NOT NULL THEN 't' ELSE 'l' END
                WHERE j.ctid = ANY (addresses)
                RETURNING (slots -> j.jid)::integer, j.lane, j.run_at, j.id, j.jid, j.token, j.state, j.job;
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
