-- Initial journal schema: executions, the states of their steps, and their notes.

-- Identifies the file as a Coterie journal ('CotJ'), so that another program's database is never modified.
PRAGMA application_id = 0x436f744a;

-- Workflow documents, each stored once however often it is run.
CREATE TABLE plan (
    number   INTEGER PRIMARY KEY,
    hash     TEXT NOT NULL UNIQUE,               -- SHA-256 of the document, in hex
    document BLOB NOT NULL
) STRICT;

-- The small, partly mutable fields of an execution. Times are Unix milliseconds.
-- Numbers are never reused, because the steps of a pruned execution may outlive its row (see remains).
CREATE TABLE execution (
    number     INTEGER PRIMARY KEY AUTOINCREMENT,
    id         TEXT NOT NULL UNIQUE,
    plan       INTEGER NOT NULL,                 -- plan.number
    workflow   TEXT NOT NULL,
    name       TEXT NOT NULL,
    submitter  TEXT NOT NULL,
    priority   REAL NOT NULL,
    key        TEXT,
    origin     TEXT,
    source     TEXT,
    created_ms INTEGER NOT NULL,
    state      TEXT NOT NULL,
    started_ms INTEGER,
    ended_ms   INTEGER,
    reason     TEXT NOT NULL,
    outputs    TEXT NOT NULL,                    -- JSON
    counts     TEXT NOT NULL                     -- JSON
) STRICT;

CREATE UNIQUE INDEX execution_by_key ON execution (key) WHERE key IS NOT NULL;
CREATE INDEX execution_by_workflow ON execution (workflow);
CREATE INDEX execution_by_plan ON execution (plan);
CREATE INDEX execution_unfinished ON execution (number) WHERE state IN ('pending', 'running', 'paused');
CREATE INDEX execution_failed ON execution (number) WHERE state = 'failed';
CREATE INDEX execution_ended ON execution (ended_ms) WHERE state IN ('completed', 'failed', 'cancelled');

-- The large fields of an execution, written once.
CREATE TABLE submission (
    execution INTEGER PRIMARY KEY,               -- execution.number
    inputs    TEXT NOT NULL,                     -- JSON
    code      TEXT NOT NULL                      -- JSON
) STRICT;

-- A single integer key lets rows be appended and updated in place in one B-tree. With a compound key,
-- the same writes take 1.2 times as long, and 3 to 4 times as long when results are large.
-- The result is the last column, so that the others can be read without loading it.
CREATE TABLE step (
    key          INTEGER PRIMARY KEY,            -- execution.number << 32 | position
    execution    INTEGER GENERATED ALWAYS AS (key >> 32) VIRTUAL,
    position     INTEGER GENERATED ALWAYS AS (key & 0xffffffff) VIRTUAL,
    state        TEXT NOT NULL,
    attempt      INTEGER NOT NULL,
    lost         INTEGER NOT NULL,
    ready_ms     INTEGER,
    started_ms   INTEGER,
    ended_ms     INTEGER,
    due_ms       INTEGER,
    result_blob  TEXT,                           -- CID of a result that is too large for a row
    arm          TEXT,
    tolerated    INTEGER NOT NULL,
    reason       TEXT NOT NULL,
    compensation TEXT NOT NULL,
    result       BLOB                            -- JSON
) STRICT;

CREATE TABLE note (
    execution INTEGER NOT NULL,                  -- execution.number
    sequence  INTEGER NOT NULL,                  -- starts at 1 in each execution
    at_ms     INTEGER NOT NULL,
    kind      TEXT NOT NULL,
    position  INTEGER,                           -- step position; NULL for a note about the whole execution
    body      TEXT NOT NULL,                     -- JSON
    PRIMARY KEY (execution, sequence)
) STRICT, WITHOUT ROWID;

CREATE INDEX note_by_step ON note (execution, position);
CREATE INDEX note_by_kind ON note (execution, kind);

-- References from executions to result blobs. An unreferenced blob may be deleted.
CREATE TABLE result_file (
    cid       TEXT NOT NULL,
    execution INTEGER NOT NULL,                  -- execution.number
    bytes     INTEGER NOT NULL,
    PRIMARY KEY (cid, execution)
) STRICT, WITHOUT ROWID;

CREATE INDEX result_file_by_execution ON result_file (execution);

-- Numbers of pruned executions whose steps and notes are still being deleted.
CREATE TABLE remains (
    execution INTEGER PRIMARY KEY
) STRICT;
