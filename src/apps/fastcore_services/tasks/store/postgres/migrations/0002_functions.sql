-- The brokers' operations. Each is one call and one transaction, so a stalled broker holds no lock. Decisions are made
-- in Python; these functions only check that the preconditions still hold and apply the changes.
--
-- Functions keep their cached plans behind a pooler, where prepared statements do not work. The tables swing between
-- empty and millions of rows, so a plan must suit every size. Rows are therefore fetched by key and never by a join.
-- Key lookups avoid a constant `state`, which would make the planner choose a partial index. Sequential scans are
-- disabled. That setting inflates the cost of the unavoidable scans of small tables enough to trigger JIT compilation,
-- which takes 0.3 s, so JIT is disabled too.
--
-- User data is passed as a JSON string or in Base64, never as nested JSON. PostgreSQL rejects some valid JSON (escaped
-- NUL characters), which would fail every request in the same call.
--
-- Older brokers keep running during an upgrade, so new parameters need defaults, and none may be removed.

-- Return the advisory lock key that enqueueing takes in shared mode and raising a floor takes in exclusive mode. The
-- lock prevents a job from being inserted below a floor that is raised concurrently.
CREATE FUNCTION fastcore.barrier() RETURNS integer LANGUAGE sql STABLE AS
    $$ SELECT 'fastcore.lanes'::regclass::oid::integer $$;

CREATE FUNCTION fastcore.floor_of(a_lane integer) RETURNS bigint LANGUAGE sql STABLE SET enable_seqscan = off AS
    $$ SELECT coalesce((SELECT floor FROM fastcore.floors WHERE lane = a_lane), 0) $$;

-- Lease jobs to workers. Each part takes at most `most` jobs from its lanes, in order, for the `size` workers from
-- `slot` on. Several parts may serve the same workers. A row without a jid gives the next due time of an exhausted
-- lane. Jobs with a limit get the state 't', and the caller must check the limit.
CREATE FUNCTION fastcore.claim(workers text[], parts json, now bigint, me integer, bytes bigint)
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
    found_jobs integer;
    found_bytes bigint;
BEGIN
    -- A stalled broker may have been declared dead. Any leases that it granted now would never be recovered.
    IF NOT EXISTS (SELECT FROM fastcore.brokers WHERE id = me AND lost IS NULL) THEN
        RAISE EXCEPTION 'this broker was taken for dead' USING ERRCODE = 'FC001', DETAIL = '["broker"]';
    END IF;
    FOR part IN SELECT * FROM json_to_recordset(parts) AS p (slot integer, size integer, lanes json, most integer) LOOP
        next_slot := greatest(next_slot, part.slot);
        wanted := least(part.slot + part.size - next_slot, part.most);
        FOR a_lane IN SELECT value::integer AS id FROM json_array_elements_text(part.lanes) LOOP
            EXIT WHEN wanted <= 0;
            SELECT l.id, fastcore.floor_of(l.id) AS floor,
                (SELECT q.paused FROM fastcore.queues q WHERE q.name = l.queue) AS is_paused,
                EXISTS (SELECT FROM fastcore.limits r WHERE r.name = 'queue:' || l.queue) AS is_limited
            INTO a_lane FROM fastcore.lanes l WHERE l.id = a_lane.id;
            IF a_lane.is_paused THEN
                RETURN QUERY
                SELECT NULL::integer, a_lane.id, NULL::bigint, NULL::bigint, NULL, NULL::bigint, NULL::"char",
                    NULL::bytea;
                CONTINUE;
            END IF;
            SELECT array_agg(w.jid ORDER BY w.place) FILTER (WHERE w.before < bytes), count(*), coalesce(sum(w.size), 0)
            INTO chosen, found_jobs, found_bytes
            FROM (
                SELECT f.jid, f.size, row_number() OVER rows AS place, sum(f.size) OVER rows - f.size AS before FROM (
                    SELECT jid, octet_length(job) AS size FROM fastcore.jobs
                    WHERE state = 'w' AND lane = a_lane.id AND run_at BETWEEN a_lane.floor AND now
                    ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED
                ) f WINDOW rows AS (ROWS UNBOUNDED PRECEDING)
            ) w;
            RETURN QUERY
            UPDATE fastcore.jobs j
            SET token = nextval('fastcore.tokens'), broker = me,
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

-- Return when the first job of each lane is due.
CREATE FUNCTION fastcore.heads(lanes integer[]) RETURNS TABLE (lane integer, run_at bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT l.id, (
        SELECT w.run_at FROM fastcore.jobs w WHERE w.state = 'w' AND w.lane = l.id AND w.run_at >= l.floor
        ORDER BY w.run_at LIMIT 1
    ) FROM (SELECT id, fastcore.floor_of(id) AS floor FROM unnest(lanes) AS a (id) OFFSET 0) l
$$;

-- Advance the lanes' floors towards the last claimed job, but not past the first waiting job.
CREATE FUNCTION fastcore.raise_floors(lanes integer[], taken bigint[]) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET lock_timeout = '100ms'
AS $$
DECLARE
    old bigint;
BEGIN
    PERFORM pg_advisory_xact_lock(fastcore.barrier(), 0);
    FOR i IN 1 .. cardinality(lanes) LOOP
        old := fastcore.floor_of(lanes[i]);
        INSERT INTO fastcore.floors (lane, floor) VALUES (lanes[i], greatest(old, least(taken[i], (
            SELECT w.run_at FROM fastcore.jobs w WHERE w.state = 'w' AND w.lane = lanes[i] AND w.run_at >= old
            ORDER BY w.run_at LIMIT 1
        )))) ON CONFLICT (lane) DO UPDATE SET floor = excluded.floor;
    END LOOP;
EXCEPTION WHEN lock_not_available THEN
    NULL;  -- A slow change holds the lock. A later call raises the floors.
END $$;

-- Apply a change atomically. If a precondition (`was`) does not hold, the call fails with FC001 and the detail names
-- it. Pushes may be rejected individually.
CREATE FUNCTION fastcore.change(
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
    pushes json DEFAULT NULL,   -- jid, lane, run_at, state, limited, job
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
    IF members IS NOT NULL THEN
        FOR one IN SELECT bid, array_agg(jid) AS jids
            FROM json_to_recordset(members) AS t (jid text, bid text, follows boolean)
            WHERE follows IS NOT TRUE GROUP BY bid ORDER BY bid
        LOOP
            PERFORM FROM fastcore.groups WHERE bid = one.bid AND NOT committed FOR UPDATE;
            IF NOT FOUND THEN
                FOREACH holder IN ARRAY one.jids LOOP
                    IF NOT EXISTS (SELECT FROM fastcore.jobs WHERE jid = holder) THEN
                        out := out || holder;
                        refusals := refusals || json_build_object('jid', holder, 'code', 'ERR', 'by', one.bid);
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
            IF holder <> one.jid THEN  -- Otherwise the producer is resending a job that has already ended.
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

-- Return each limit's number of running jobs, their lowest token, and whether any job is parked.
CREATE FUNCTION fastcore.limits(names text[])
RETURNS TABLE (
    name text, rule text, starts text, version bigint, running bigint, first bigint, has_parked boolean
)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT name, rule, starts, version, used[1], used[2],
        EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = r.name AND j.state = 'p')
    FROM (
        SELECT *, CASE WHEN l.name LIKE 'queue:%' THEN (
            SELECT ARRAY[count(*), min(j.token)] FROM fastcore.jobs j
            WHERE j.state IN ('l', 'c') AND j.token >= l.since
                AND j.lane = ANY (ARRAY(SELECT a.id FROM fastcore.lanes a WHERE a.queue = substr(l.name, 7)))
        ) ELSE (
            SELECT ARRAY[count(*), min(j.token)] FROM fastcore.jobs j
            WHERE j.limited = l.name AND j.state IN ('l', 'c') AND j.token >= l.since
        ) END AS used FROM fastcore.limits l WHERE l.name = ANY (names) OFFSET 0
    ) r
$$;

-- Unpark a limit's jobs until each lane has `room` of them due at the time `at`. Return the affected lanes.
CREATE FUNCTION fastcore.let_in(name text, room integer, at bigint) RETURNS SETOF integer
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    a_lane integer := 0;
    in_line integer;
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 0);
    LOOP  -- Skip from lane to lane, because each can hold millions of parked jobs.
        SELECT lane INTO a_lane FROM fastcore.jobs WHERE limited = name AND state = 'p' AND lane > a_lane
        ORDER BY lane LIMIT 1;
        EXIT WHEN NOT FOUND;
        SELECT count(*) INTO in_line FROM (
            SELECT FROM fastcore.jobs WHERE limited = name AND state = 'w' AND lane = a_lane AND run_at <= at LIMIT room
        ) w;
        UPDATE fastcore.jobs
        SET state = 'w', run_at = greatest(run_at, at, fastcore.floor_of(a_lane))
        WHERE jid = ANY (ARRAY(
            SELECT jid FROM fastcore.jobs WHERE limited = name AND state = 'p' AND lane = a_lane ORDER BY run_at, id
            LIMIT room - in_line FOR UPDATE SKIP LOCKED));
        RETURN NEXT a_lane;
    END LOOP;
END $$;

-- Park the due jobs of an exhausted limit, at most 1,000 per call because a worker is waiting.
CREATE FUNCTION fastcore.put_aside(name text, now bigint) RETURNS void
LANGUAGE sql
SET jit = off SET enable_seqscan = off
AS $$
    UPDATE fastcore.jobs SET state = 'p' WHERE jid = ANY (ARRAY(
        SELECT jid FROM fastcore.jobs WHERE limited = name AND state = 'w' AND run_at <= now LIMIT 1000
        FOR UPDATE SKIP LOCKED))
$$;

-- Register a broker, and return its id and the database's time.
CREATE FUNCTION fastcore.join(a_name text, lease bigint, OUT id integer, OUT now bigint)
LANGUAGE plpgsql
AS $$
BEGIN
    now := extract(epoch FROM clock_timestamp()) * 1000;
    INSERT INTO fastcore.brokers (name, until) VALUES (a_name, now + lease) RETURNING brokers.id INTO id;
END $$;

-- Renew a broker's membership, acquire or renew the leadership, and return relevant changes by other brokers.
CREATE FUNCTION fastcore.beat(
    me integer, now bigint, lease bigint, fetched_from text[],
    OUT alive boolean, OUT leads bigint, OUT lost integer[], OUT cancelled text[], OUT brokers integer
)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    called_off "char" := 'c';  -- With a constant, the planner would use a partial index instead of the key.
BEGIN
    UPDATE fastcore.brokers b
    SET until = now + lease, queues = fetched_from, tokens = (SELECT last_value FROM fastcore.tokens)
    WHERE b.id = me AND b.lost IS NULL;
    alive := FOUND;
    IF alive THEN
        UPDATE fastcore.leader l
        SET broker = me, until = now + lease,
            term = l.term + CASE WHEN l.broker = me AND l.until > now THEN 0 ELSE 1 END
        WHERE l.broker = me OR l.until <= now RETURNING l.term INTO leads;
    END IF;
    IF leads IS NOT NULL THEN
        UPDATE fastcore.brokers b SET lost = now WHERE b.until <= now AND b.lost IS NULL;
    END IF;
    lost := ARRAY(SELECT b.id FROM fastcore.brokers b WHERE b.lost IS NOT NULL);
    cancelled := ARRAY(SELECT c.jid FROM fastcore.cancelled c WHERE (
        SELECT j.broker FROM fastcore.jobs j WHERE j.jid = c.jid AND j.state = called_off) = me);
    brokers := (SELECT count(*) FROM fastcore.brokers b WHERE b.lost IS NULL);
END $$;

-- Notify the other brokers. NOTIFY holds a global lock during commit, so this commit is asynchronous.
CREATE FUNCTION fastcore.tell(channel text, message text) RETURNS void LANGUAGE sql AS
    $$ SELECT set_config('synchronous_commit', 'off', true); SELECT pg_notify(channel, message) $$;

-- Return the jobs leased by brokers that no longer exist. Normally there are none.
CREATE FUNCTION fastcore.orphans(most integer) RETURNS SETOF fastcore.jobs
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT * FROM fastcore.jobs
    WHERE state IN ('t', 'l', 'c') AND broker <> ALL (ARRAY(SELECT id FROM fastcore.brokers)) LIMIT most
$$;

-- Return the jobs leased through a broker.
CREATE FUNCTION fastcore.held_by(a_broker integer, most integer) RETURNS SETOF fastcore.jobs
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$ SELECT * FROM fastcore.jobs WHERE state IN ('t', 'l', 'c') AND broker = a_broker LIMIT most $$;

-- Take over the leases of workers that have reconnected from dead brokers.
CREATE FUNCTION fastcore.take_over(me integer, lost integer[], workers text[]) RETURNS SETOF fastcore.jobs
LANGUAGE sql
SET jit = off SET enable_seqscan = off
AS $$
    UPDATE fastcore.jobs SET broker = me
    WHERE state IN ('l', 'c') AND broker = ANY (lost) AND worker = ANY (workers) RETURNING *
$$;

-- Return the limits that have parked jobs, after the given name. It is a skip scan, because each can have millions.
CREATE FUNCTION fastcore.crowded(after text, most integer) RETURNS SETOF text
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    WITH RECURSIVE names (name) AS (
        SELECT min(limited) FROM fastcore.jobs WHERE state = 'p' AND limited > after
        UNION ALL
        SELECT (SELECT min(limited) FROM fastcore.jobs WHERE state = 'p' AND limited > names.name) FROM names
        WHERE names.name IS NOT NULL
    ) SELECT name FROM names WHERE name IS NOT NULL LIMIT most
$$;

-- Delete expired records.
CREATE FUNCTION fastcore.forget(now bigint) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
BEGIN
    DELETE FROM fastcore.unique_keys WHERE until <= now;
    DELETE FROM fastcore.tracks WHERE until <= now;
    DELETE FROM fastcore.results WHERE bid = ANY (ARRAY(SELECT g.bid FROM fastcore.groups g WHERE g.until <= now));
    DELETE FROM fastcore.groups WHERE until <= now;
    DELETE FROM fastcore.cancelled c
    WHERE (SELECT j.state FROM fastcore.jobs j WHERE j.jid = c.jid) IS DISTINCT FROM 'c';
    DELETE FROM fastcore.limits l WHERE l.name LIKE 'key:%' AND l.until <= now  -- Recreated if a job still needs it.
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state = 'p')
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state = 'w')
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state IN ('l', 'c'));
END $$;

-- Count due and delayed jobs by lane, and retries ('r') and dead jobs in total. This scans whole indexes, so callers
-- must limit how often they run it.
CREATE FUNCTION fastcore.census(now bigint)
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
    SELECT 'r', 0, 0, count(*), NULL FROM fastcore.jobs WHERE failed AND state IN ('w', 'p') AND run_at > now
    UNION ALL
    SELECT 'd', 0, count(*), 0, NULL FROM fastcore.jobs WHERE state = 'd'
$$;

-- Return the waiting jobs in these lanes.
CREATE FUNCTION fastcore.waiting_in(lanes integer[], most integer) RETURNS SETOF fastcore.jobs
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    (SELECT * FROM fastcore.jobs WHERE state = 'w' AND lane = ANY (lanes) LIMIT most)
    UNION ALL (SELECT * FROM fastcore.jobs WHERE state = 'p' AND lane = ANY (lanes) LIMIT most)
$$;

-- Delete all jobs. A long-running reader, such as a backup, must not make this block every broker.
CREATE FUNCTION fastcore.flush() RETURNS void
LANGUAGE plpgsql
SET lock_timeout = '1s'
AS $$
BEGIN
    DELETE FROM fastcore.inbox;
    TRUNCATE fastcore.jobs, fastcore.unique_keys, fastcore.tracks, fastcore.groups, fastcore.results;
EXCEPTION WHEN lock_not_available THEN
    DELETE FROM fastcore.inbox;
    DELETE FROM fastcore.jobs;
    DELETE FROM fastcore.unique_keys;
    DELETE FROM fastcore.tracks;
    DELETE FROM fastcore.groups;
    DELETE FROM fastcore.results;
END $$;

-- For applications: enqueue jobs (JSON, as for PUSH) if and only if the calling transaction commits. The caller needs
-- EXECUTE on this function (see 0003_privileges.sql) and no other privilege.
CREATE FUNCTION fastcore.push(jobs text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    text_of_one text;
    one json;
BEGIN
    FOREACH text_of_one IN ARRAY jobs LOOP
        -- PostgreSQL cannot parse a string that contains a NUL, not even to skip it.
        one := replace(text_of_one, '\u0000', '\u0001')::json;
        IF json_typeof(one) <> 'object' OR coalesce(one ->> 'jid', '') = '' OR coalesce(one ->> 'jobtype', '') = ''
            OR json_typeof(one -> 'args') IS DISTINCT FROM 'array'
        THEN
            RAISE EXCEPTION 'a job must be an object with jid, jobtype and an args array: %', left(text_of_one, 200)
            USING ERRCODE = 'invalid_parameter_value';
        END IF;
    END LOOP;
    INSERT INTO fastcore.inbox (job) SELECT job FROM unnest(jobs) AS t (job);
END $$;
GRANT USAGE ON SCHEMA fastcore TO PUBLIC;

-- Return new inbox rows. After importing all of them, pass `snapshot` to `change` as `seen`; it is NULL if more rows
-- remain. Only transactions that the last recorded snapshot could not see are scanned.
CREATE FUNCTION fastcore.come_in(most integer) RETURNS TABLE (xid text, id bigint, job text, snapshot text)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off
AS $$
#variable_conflict use_column
DECLARE
    last pg_snapshot := (SELECT s.snapshot FROM fastcore.inbox_seen s);
    present pg_snapshot := pg_current_snapshot();
BEGIN
    IF last IS NULL OR pg_snapshot_xmax(last) > pg_snapshot_xmax(present) THEN  -- First run, or a restored dump.
        last := '3:3:';
    END IF;
    RETURN QUERY
    WITH come AS (
        SELECT i.xid, i.id, i.job FROM fastcore.inbox i WHERE i.xid >= pg_snapshot_xmax(last)
        UNION ALL
        SELECT i.xid, i.id, i.job FROM fastcore.inbox i WHERE i.xid = ANY (ARRAY(SELECT pg_snapshot_xip(last)))
        LIMIT most
    ) SELECT c.xid::text, c.id, c.job, CASE WHEN (SELECT count(*) FROM come) < most THEN present::text END
    FROM come c ORDER BY c.id;
END $$;
