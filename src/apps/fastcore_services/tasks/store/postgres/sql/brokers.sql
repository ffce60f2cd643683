-- The brokers' membership, leader election and notifications.

-- Register a broker, and return its id and the database's time.
CREATE OR REPLACE FUNCTION fastcore.register_broker(a_name text, lease bigint, OUT id integer, OUT now bigint)
LANGUAGE plpgsql
AS $$
BEGIN
    now := extract(epoch FROM clock_timestamp()) * 1000;
    INSERT INTO fastcore.brokers (name, until) VALUES (a_name, now + lease) RETURNING brokers.id INTO id;
END $$;

-- Renew a broker's membership and, if held by it or vacant, the leadership. `leader_term` is the term, or NULL.
CREATE OR REPLACE FUNCTION fastcore.renew_broker(
    broker_id integer, a_name text, now bigint, lease bigint, OUT leader_term bigint, OUT brokers integer
)
LANGUAGE plpgsql
AS $$
BEGIN
    INSERT INTO fastcore.brokers (id, name, until) OVERRIDING SYSTEM VALUE VALUES (broker_id, a_name, now + lease)
    ON CONFLICT (id) DO UPDATE SET until = excluded.until;
    UPDATE fastcore.leader l
    SET broker = broker_id, until = now + lease,
        term = l.term + CASE WHEN l.broker = broker_id AND l.until > now THEN 0 ELSE 1 END
    WHERE l.broker = broker_id OR l.until <= now RETURNING l.term INTO leader_term;
    IF leader_term IS NOT NULL THEN
        DELETE FROM fastcore.brokers b WHERE b.until <= now;
    END IF;
    brokers := (SELECT count(*) FROM fastcore.brokers);
END $$;

-- Keep the leadership from changing until a `change` commits. Return "term" if one of the terms has ended.
CREATE OR REPLACE FUNCTION fastcore.check_terms(terms jsonb, OUT conflicts text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(terms) AS t (broker integer, term bigint) LOOP
        PERFORM FROM fastcore.leader WHERE broker = item.broker AND term = item.term FOR SHARE;
        IF NOT FOUND THEN
            conflicts := ARRAY['term'];
        END IF;
    END LOOP;
END $$;

-- Notify the other brokers. NOTIFY holds a global lock during commit, so this commit is asynchronous.
CREATE OR REPLACE FUNCTION fastcore.notify_brokers(channel text, message text) RETURNS void LANGUAGE sql AS
    $$ SELECT set_config('synchronous_commit', 'off', true); SELECT pg_notify(channel, message) $$;
