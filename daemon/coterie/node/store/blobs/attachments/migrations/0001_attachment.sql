-- The blobs that belong to a series of runs although no event names them.

-- The application ID ('Cote') ensures that another program's database is never modified.
PRAGMA application_id = 0x436f7465;

CREATE TABLE attachment (
    blob        TEXT NOT NULL,                                -- CID
    series      TEXT NOT NULL,                                -- the ID of the first run
    attached_ms INTEGER NOT NULL,                             -- Unix milliseconds
    PRIMARY KEY (blob, series)
) STRICT, WITHOUT ROWID;
