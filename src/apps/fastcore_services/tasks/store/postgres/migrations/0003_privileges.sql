-- `push` runs with its owner's privileges and makes workers run any task, so it needs an explicit grant. See "Writing
-- SECURITY DEFINER Functions Safely" in the PostgreSQL manual. USAGE on the schema stays public, so that one GRANT is
-- enough; the other functions run with the caller's privileges, and the tables are private.
REVOKE EXECUTE ON FUNCTION fastcore.push(text[]) FROM PUBLIC;

-- PostgreSQL has no privileges for LISTEN and NOTIFY. The brokers' notifications carry job ids and trigger queries, so
-- they use a channel whose name only roles with access to this table can learn.
CREATE TABLE fastcore.notification_channel (name text NOT NULL);
INSERT INTO fastcore.notification_channel VALUES (gen_random_uuid());
