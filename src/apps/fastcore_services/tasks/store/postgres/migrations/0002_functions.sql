-- What brokers do, one call and one transaction each: a broker that is stopped between two messages holds no lock. The
-- decisions are made before, in Python; here it is only looked whether everything still is as it was when they were
-- made.
--
-- Functions, because a server keeps their plans also behind a pooler, where prepared statements do not work. Their
-- tables are empty one moment and have millions of rows the next, and a plan that was good for ten reads all of them.
-- So rows are found one by one or by an array of keys, never by a join; no constant says `state` where a key does, or
-- the planner takes a partial index for it; and reading a whole table is forbidden. (PostgreSQL does that by a price.
-- Where a table of ten brokers has to be read all the same, it then thinks the statement is worth compiling, which
-- takes 0.3 s: hence jit.)
--
-- What users wrote is passed as a string in JSON, or in Base64, never as JSON in JSON: PostgreSQL would read it, and
-- there is JSON that it refuses ("\u0000"), with everything else in the same call.
--
-- Brokers of an older version go on for a while when these are replaced: add parameters with defaults, and take none
-- away.

-- Jobs come to wait under a shared lock, and floors rise under an exclusive one: so none can come to wait below a floor
-- that was drawn while it came.
CREATE FUNCTION fastcore.barrier() RETURNS integer LANGUAGE sql STABLE AS
    $$ SELECT 'fastcore.lanes'::regclass::oid::integer $$;

CREATE FUNCTION fastcore.floor_of(a_lane integer) RETURNS bigint LANGUAGE sql STABLE SET enable_seqscan = off AS
    $$ SELECT coalesce((SELECT floor FROM fastcore.floors WHERE lane = a_lane), 0) $$;

-- Jobs for workers. Parts are read in their order: from these lanes, in theirs, at most `most` jobs for the workers
-- from `slot` on, of which there are `size`; several parts may serve the same. A row without jid tells of a lane that
-- has nothing more now, and of when it will. Of what is limited somehow the caller has to ask whether it may start
-- ('t').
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
    -- One that was stopped and taken for dead may think that it lives. Nobody would look after what it leases now.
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

-- When the first job of each lane is due.
CREATE FUNCTION fastcore.heads(lanes integer[]) RETURNS TABLE (lane integer, run_at bigint)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT l.id, (
        SELECT w.run_at FROM fastcore.jobs w WHERE w.state = 'w' AND w.lane = l.id AND w.run_at >= l.floor
        ORDER BY w.run_at LIMIT 1
    ) FROM (SELECT id, fastcore.floor_of(id) AS floor FROM unnest(lanes) AS a (id) OFFSET 0) l
$$;

-- A claim need not look at what lies before the first job that waits, or before the last it has taken.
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
    NULL;  -- somebody needs long for a change; there is another time
END $$;

-- All of it, or nothing: if anything is not as it `was`, the call fails with FC001, and the detail names what. Of jobs
-- that come some may be refused, the others come.
CREATE FUNCTION fastcore.change(
    terms json DEFAULT NULL,    -- broker, term: it leads
    ticks json DEFAULT NULL,    -- name, was, last: of schedules
    starts json DEFAULT NULL,   -- name, was, starts, until, since: of limits; was: the version
    calls json DEFAULT NULL,    -- bid, was, complete, success: a group to which no member comes any more; states of its
                                -- callbacks, decided on what it was: total, ended, done, and those states
    taken_in json DEFAULT NULL, -- xid, id: from the inbox
    seen json DEFAULT NULL,     -- a snapshot: nothing is left in the inbox of what it shows
    results json DEFAULT NULL,  -- bid, member, result
    ends json DEFAULT NULL,     -- jid, was, token: gone
    moves json DEFAULT NULL,    -- jid, was, token, state, run_at, failed, job: null changes nothing
    frees json DEFAULT NULL,    -- key, jid: others may be like it
    counts json DEFAULT NULL,   -- bid, ended, done: so many more members of a group
    rules json DEFAULT NULL,    -- name, rule: of limits
    members json DEFAULT NULL,  -- jid, bid, follows: of pushes; follows: nobody is there to be refused
    uniques json DEFAULT NULL,  -- jid, key, now, until, follows: of pushes
    pushes json DEFAULT NULL,   -- jid, lane, run_at, state, limited, job
    tracks json DEFAULT NULL,   -- jid, until, told: of jobs that have ended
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
    out text[] := '{}';      -- jids of those that are refused
    refusals json[];
    holder text;
    is_below boolean;
    come text[];
BEGIN
    IF moves IS NOT NULL OR pushes IS NOT NULL THEN
        PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 0);
    END IF;

    -- Conditions. What several brokers may want at a time is taken in one order, or they would wait for each other.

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

    -- Jobs that are there.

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
            IF may_be_over AND one.bid <> ALL (called) THEN  -- callbacks come with the end of the last member, or never
                missed := missed || ('group ' || one.bid);
            END IF;
        END LOOP;
    END IF;
    IF cardinality(missed) > 0 THEN
        RAISE EXCEPTION 'something has changed meanwhile' USING ERRCODE = 'FC001', DETAIL = array_to_json(missed);
    END IF;
    IF frees IS NOT NULL THEN
        FOR one IN SELECT * FROM json_to_recordset(frees) AS t (key text, jid text) ORDER BY key LOOP
            DELETE FROM fastcore.unique_keys WHERE key = decode(one.key, 'base64') AND jid = one.jid;
        END LOOP;
    END IF;

    -- Jobs that come.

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
            -- The one like it has ended since; or it has come since, and what follows another was to be dead.
            IF holder IS NULL OR (one.follows AND holder <> one.jid) THEN
                RAISE EXCEPTION 'something has changed meanwhile'
                USING ERRCODE = 'FC001', DETAIL = json_build_array(one.jid);
            END IF;
            out := out || one.jid;
            IF holder <> one.jid THEN  -- else it has ended, and its producer had not heard that it was taken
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

-- What is used of limits: how many run, the least of their tokens, and whether any job waits behind others of it.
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

-- Of the jobs that wait behind others of their limit so many get into the line that `room` are due there, in each lane,
-- at that time. Answers in which lanes there were any.
CREATE FUNCTION fastcore.let_in(name text, room integer, at bigint) RETURNS SETOF integer
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    a_lane integer := 0;
    in_line integer;
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.barrier(), 0);
    LOOP  -- from one lane that has any to the next, for there may be a million in each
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

-- Of a limit that is reached the jobs that are due step out of the line; a thousand at a time, for somebody waits.
CREATE FUNCTION fastcore.put_aside(name text, now bigint) RETURNS void
LANGUAGE sql
SET jit = off SET enable_seqscan = off
AS $$
    UPDATE fastcore.jobs SET state = 'p' WHERE jid = ANY (ARRAY(
        SELECT jid FROM fastcore.jobs WHERE limited = name AND state = 'w' AND run_at <= now LIMIT 1000
        FOR UPDATE SKIP LOCKED))
$$;

-- A broker comes. Answers its number, and what time it is.
CREATE FUNCTION fastcore.join(a_name text, lease bigint, OUT id integer, OUT now bigint)
LANGUAGE plpgsql
AS $$
BEGIN
    now := extract(epoch FROM clock_timestamp()) * 1000;
    INSERT INTO fastcore.brokers (name, until) VALUES (a_name, now + lease) RETURNING brokers.id INTO id;
END $$;

-- A broker lives. It may lead for another while, or from now on, and learns what others did that concerns it.
CREATE FUNCTION fastcore.beat(
    me integer, now bigint, lease bigint, fetched_from text[],
    OUT alive boolean, OUT leads bigint, OUT lost integer[], OUT cancelled text[], OUT brokers integer
)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    called_off "char" := 'c';  -- no constant, or a partial index is taken and not the key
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

-- To other brokers. Who notifies holds up every other commit of the database until its own is done, so this one waits
-- for no disk.
CREATE FUNCTION fastcore.tell(channel text, message text) RETURNS void LANGUAGE sql AS
    $$ SELECT set_config('synchronous_commit', 'off', true); SELECT pg_notify(channel, message) $$;

-- What brokers had leased of which nothing is known any more. There should be none.
CREATE FUNCTION fastcore.orphans(most integer) RETURNS SETOF fastcore.jobs
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT * FROM fastcore.jobs
    WHERE state IN ('t', 'l', 'c') AND broker <> ALL (ARRAY(SELECT id FROM fastcore.brokers)) LIMIT most
$$;

-- What a broker has leased.
CREATE FUNCTION fastcore.held_by(a_broker integer, most integer) RETURNS SETOF fastcore.jobs
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$ SELECT * FROM fastcore.jobs WHERE state IN ('t', 'l', 'c') AND broker = a_broker LIMIT most $$;

-- Workers have come here from brokers that are lost, and bring what they hold.
CREATE FUNCTION fastcore.take_over(me integer, lost integer[], workers text[]) RETURNS SETOF fastcore.jobs
LANGUAGE sql
SET jit = off SET enable_seqscan = off
AS $$
    UPDATE fastcore.jobs SET broker = me
    WHERE state IN ('l', 'c') AND broker = ANY (lost) AND worker = ANY (workers) RETURNING *
$$;

-- Limits behind which jobs wait, from one name on. (From name to name: there may be a million jobs behind one.)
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

-- What was kept for a time that is over.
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
    DELETE FROM fastcore.limits l WHERE l.name LIKE 'key:%' AND l.until <= now  -- made again when a job still names it
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state = 'p')
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state = 'w')
        AND NOT EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = l.name AND j.state IN ('l', 'c'));
END $$;

-- How many jobs there are: by lane, those that are due and those that are not yet; of retries ('r') and dead ones in
-- all. This reads indexes from end to end: who asks has to see to it that it is not done all the time.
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

-- Jobs that wait in these lanes.
CREATE FUNCTION fastcore.waiting_in(lanes integer[], most integer) RETURNS SETOF fastcore.jobs
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    (SELECT * FROM fastcore.jobs WHERE state = 'w' AND lane = ANY (lanes) LIMIT most)
    UNION ALL (SELECT * FROM fastcore.jobs WHERE state = 'p' AND lane = ANY (lanes) LIMIT most)
$$;

-- Every job is gone. Whoever reads the tables for long, as a backup does, must not stop all brokers meanwhile.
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

-- For applications: jobs (JSON, as PUSH takes them) come when the transaction that calls this commits, and never
-- otherwise. The caller needs EXECUTE on this function (see 0003_privileges.sql) and no other privilege.
CREATE FUNCTION fastcore.push(jobs text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    text_of_one text;
    one json;
BEGIN
    FOREACH text_of_one IN ARRAY jobs LOOP
        -- PostgreSQL reads no string that has a NUL, not even to look past it.
        one := replace(text_of_one, '\u0000', '\u0001')::json;
        IF json_typeof(one) <> 'object' OR coalesce(one ->> 'jid', '') = '' OR coalesce(one ->> 'jobtype', '') = ''
            OR json_typeof(one -> 'args') IS DISTINCT FROM 'array'
        THEN
            RAISE EXCEPTION 'a job is an object with jid, jobtype and args, an array: %', left(text_of_one, 200)
            USING ERRCODE = 'invalid_parameter_value';
        END IF;
    END LOOP;
    INSERT INTO fastcore.inbox (job) SELECT job FROM unnest(jobs) AS t (job);
END $$;
GRANT USAGE ON SCHEMA fastcore TO PUBLIC;

-- What has come into the inbox. `snapshot` is what `change` may say it has seen when it has taken all of this in, and
-- NULL when there is more. Whoever read everything that a snapshot shows needs to look only at what transactions wrote
-- that it did not show: those that came later, and those that were under way.
CREATE FUNCTION fastcore.come_in(most integer) RETURNS TABLE (xid text, id bigint, job text, snapshot text)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off
AS $$
#variable_conflict use_column
DECLARE
    last pg_snapshot := (SELECT s.snapshot FROM fastcore.inbox_seen s);
    present pg_snapshot := pg_current_snapshot();
BEGIN
    IF last IS NULL OR pg_snapshot_xmax(last) > pg_snapshot_xmax(present) THEN  -- the first time, or restored elsewhere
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
