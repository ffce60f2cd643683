CREATE TABLE fastcore.collab_rooms (
    -- IDs are never reused, so a worker cannot mistake its cached copy of a removed document for a new one.
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- UTF-8. The type is bytea because a name may contain NUL, and because names are listed in byte order.
    name bytea NOT NULL UNIQUE,
    last bigint NOT NULL DEFAULT 0,            -- Number of the last update.
    last_compacted bigint NOT NULL DEFAULT 0,  -- Number of the last update that is part of the snapshot.
    bytes bigint NOT NULL DEFAULT 0,           -- Size of the snapshot and the updates.
    used bigint NOT NULL,                      -- Unix time at which the document was last written or open.
    snapshot bytea NOT NULL DEFAULT ''
) WITH (fillfactor = 70);

-- Every update rewrites its room's row, so keep even small snapshots out of that row.
ALTER TABLE fastcore.collab_rooms SET (toast_tuple_target = 256);

CREATE TABLE fastcore.collab_updates (
    room bigint NOT NULL REFERENCES fastcore.collab_rooms ON DELETE CASCADE,
    number bigint NOT NULL,
    data bytea NOT NULL,
    PRIMARY KEY (room, number)
);

-- Compressing many megabytes would keep the room locked for seconds.
ALTER TABLE fastcore.collab_rooms ALTER snapshot SET STORAGE EXTERNAL;
ALTER TABLE fastcore.collab_updates ALTER data SET STORAGE EXTERNAL;

-- Documents whose latest change has not been reported to the application.
CREATE TABLE fastcore.collab_notifications (
    room bigint PRIMARY KEY REFERENCES fastcore.collab_rooms ON DELETE CASCADE,
    change bigint NOT NULL,    -- A random number that is replaced with each change.
    due timestamptz NOT NULL,
    deadline timestamptz,      -- The limit for postponing `due`. NULL if nothing has changed since the last claim.
    hidden_until timestamptz NOT NULL DEFAULT '-infinity',  -- The end of a lease or of a retry delay.
    attempts integer NOT NULL DEFAULT 0
);
