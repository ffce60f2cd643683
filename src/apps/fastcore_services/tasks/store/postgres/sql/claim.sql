-- Leasing jobs to workers.

-- Return whether a worker's connection with this epoch must get no jobs. See `fence`.
CREATE OR REPLACE FUNCTION fastcore.is_fenced(worker fastcore.workers, epoch bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE
AS $$ SELECT worker.state <> '' OR worker.departed OR epoch BETWEEN 1 AND worker.epoch - 1 $$;

-- Return the position of the worker that owns a slot. See `claim`.
CREATE OR REPLACE FUNCTION fastcore.owner_of(owners bytea, slot integer) RETURNS integer
LANGUAGE sql IMMUTABLE
AS $$ SELECT get_byte(owners, 2 * slot) * 256 + get_byte(owners, 2 * slot + 1) $$;

-- Lease jobs to workers. Each part takes at most `max_rows` jobs from its lanes, in order, for the `size` slots from
-- `slot` on. Several parts may serve the same slots. A keyed lane must be listed before its plain lane, whose jobs it
-- also yields. A row without a jid says that a lane has no more due jobs, and when it will. Jobs with a limit get the
-- state TAKEN, and the caller must check the limit.
--
-- `epochs` maps each wid to the epoch of its connection, or 0. If a worker must not get jobs, the call fails with
-- CONFLICT and names it as "EPOCH WID". `owners` has two bytes for each slot: the position of its worker in `epochs`,
-- big-endian and from 0. A worker can offer thousands of slots for one job, so nothing may be parsed per slot.
--
-- The chosen rows are locked, so they can be updated by their physical addresses.
CREATE OR REPLACE FUNCTION fastcore.claim(
    owners bytea, parts json, now bigint, broker_id integer, bytes bigint, epochs json, a_number bigint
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
    workers text[];
    rejected text[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.lock_key(), :CLAIMS_LOCK);  -- See `fence`.
    SELECT array_agg(e.wid ORDER BY e.place), array_agg(e.epoch || ' ' || e.wid) FILTER (WHERE (
        SELECT fastcore.is_fenced(w, e.epoch::bigint) FROM fastcore.workers w WHERE w.wid = e.wid))
    INTO workers, rejected FROM json_each_text(epochs) WITH ORDINALITY AS e (wid, epoch, place);
    IF rejected IS NOT NULL THEN
        PERFORM fastcore.raise_conflict(rejected);
    END IF;
    FOR part IN SELECT * FROM json_to_recordset(parts)
        AS p (slot integer, size integer, lanes json, max_rows integer)
    LOOP
        next_slot := greatest(next_slot, part.slot);
        wanted := least(part.slot + part.size - next_slot, part.max_rows);
        FOR a_lane IN SELECT value::integer AS id FROM json_array_elements_text(part.lanes) LOOP
            EXIT WHEN wanted <= 0;
            SELECT l.id, fastcore.floor_of(l.id) AS floor, l.priority >= :KEYED AS is_keyed,
                (SELECT q.paused FROM fastcore.queues q WHERE q.name = l.queue) AS is_paused,
                EXISTS (SELECT FROM fastcore.limits r WHERE r.name = 'queue:' || l.queue) AS is_limited,
                coalesce((SELECT p.last_id FROM fastcore.purges p WHERE p.queue = l.queue), -1) AS last_purged
            INTO a_lane FROM fastcore.lanes l WHERE l.id = a_lane.id;
            IF a_lane.is_paused THEN
                RETURN QUERY
                SELECT NULL::integer, a_lane.id, NULL::bigint, NULL::bigint, NULL, NULL::bigint, NULL::"char",
                    NULL::bytea;
                CONTINUE;
            END IF;
            in_turn := a_lane.is_keyed AND a_lane.last_purged < 0;  -- Turns could yield purged jobs.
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
                            WHERE state = :WAITING AND lane = a_lane.id AND run_at BETWEEN a_lane.floor AND now
                                AND id > a_lane.last_purged
                            ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED
                        ) f WINDOW rows AS (ROWS UNBOUNDED PRECEDING)
                    ) w;
                END IF;
                RETURN QUERY
                UPDATE fastcore.jobs j
                SET token = nextval('fastcore.tokens'), broker = broker_id, claimed = now, claim_number = a_number,
                    worker = workers[fastcore.owner_of(owners, (slots -> j.jid)::integer) + 1],
                    state = CASE WHEN a_lane.is_limited OR j.limited IS NOT NULL THEN :TAKEN ELSE :LEASED END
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
                    WHERE w.state = :WAITING AND w.lane = a_lane.id AND w.run_at > greatest(a_lane.floor, now)
                    ORDER BY w.run_at LIMIT 1
                ), NULL::bigint, NULL, NULL::bigint, NULL::"char", NULL::bytea;
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- Insert a due job with a lease for a worker, like `insert_job` and then `claim`, but with one write and one commit.
-- Return the row's id and its token, in eight bytes each.
--
-- Return NULL, without a change, if the id is in use or `claim` would not simply lease this job: an older one is due,
-- the queue is paused or limited, or the worker is fenced. The job itself must have no limit and no fairness key.
CREATE OR REPLACE FUNCTION fastcore.insert_leased_job(
    a_jid text, a_lane integer, a_run_at bigint, a_job bytea,
    a_wid text, an_epoch bigint, now bigint, broker_id integer, a_number bigint
)
RETURNS bytea
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    -- The initializers are explained in `insert_job`. FLOORS_LOCK is not needed, because no job begins to wait.
    locked text := pg_advisory_xact_lock_shared(fastcore.lock_key(), :CLAIMS_LOCK);
    lease bytea;
BEGIN
    INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, job, token, worker, claimed, broker, claim_number)
    SELECT nextval('fastcore.arrivals'), a_run_at, a_lane, :LEASED, a_jid, a_job,
        nextval('fastcore.tokens'), a_wid, now, broker_id, a_number
    FROM fastcore.lanes l
    WHERE l.id = a_lane
        AND (SELECT q.paused FROM fastcore.queues q WHERE q.name = l.queue) IS NOT TRUE
        AND (SELECT true FROM fastcore.limits r WHERE r.name = 'queue:' || l.queue) IS NULL
        AND (SELECT fastcore.is_fenced(w, an_epoch) FROM fastcore.workers w WHERE w.wid = a_wid) IS NOT TRUE
        AND (
            SELECT w.run_at FROM fastcore.jobs w
            WHERE w.state = :WAITING AND w.lane = a_lane
                AND w.run_at BETWEEN coalesce((SELECT floor FROM fastcore.floors WHERE lane = a_lane), 0) AND now
            ORDER BY w.run_at LIMIT 1) IS NULL
    ON CONFLICT (jid) DO NOTHING
    RETURNING int8send(id) || int8send(token) INTO lease;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    PERFORM FROM fastcore.held_ids WHERE id = a_jid;
    IF FOUND THEN
        DELETE FROM fastcore.jobs WHERE jid = a_jid;
        RETURN NULL;
    END IF;
    RETURN lease;
END $$;
