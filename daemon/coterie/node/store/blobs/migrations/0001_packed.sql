-- The database next to the blob files: compressed blobs and blob metadata.

-- The application ID ('Cote') ensures that another program's database is never modified.
PRAGMA application_id = 0x436f7465;

-- A chunk, which may be shared by several blobs.
CREATE TABLE piece (
    id     INTEGER PRIMARY KEY,
    digest BLOB NOT NULL UNIQUE CHECK (length(digest) = 32),  -- SHA-256 of the uncompressed bytes
    uses   INTEGER NOT NULL CHECK (uses >= 0)                 -- reference count across all blobs
) STRICT;
CREATE INDEX unused_piece ON piece (id) WHERE uses = 0;

-- Separate from `piece`, so that updating a reference count does not rewrite the data.
CREATE TABLE content (
    piece INTEGER PRIMARY KEY,
    data  BLOB NOT NULL                                       -- compressed (zlib, RFC 1950)
) STRICT;

CREATE TABLE packed (
    blob    TEXT PRIMARY KEY,                                 -- CID
    size    INTEGER,                                          -- uncompressed bytes; NULL during compression
    added   INTEGER NOT NULL,                                 -- bytes of the chunks that were not stored yet
    used_ms INTEGER NOT NULL,                                 -- the last use, in Unix milliseconds
    pieces  BLOB NOT NULL                                     -- per chunk: ID and end offset, as little-endian u64
) STRICT, WITHOUT ROWID;

-- Evicted blobs. They are not replicated again, and users are shown when and why they were evicted.
CREATE TABLE removed (
    blob  TEXT PRIMARY KEY,
    at_ms INTEGER NOT NULL,
    why   TEXT NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX removed_at ON removed (at_ms);

-- Blobs that the machine's owner added. They are pinned until the owner removes them.
CREATE TABLE given (
    blob TEXT PRIMARY KEY
) STRICT, WITHOUT ROWID;
