-- Service notes.

CREATE TABLE service_notes (
    key     BIGINT PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    id      TEXT   COLLATE "C" NOT NULL UNIQUE,
    site    BIGINT NOT NULL REFERENCES sites (key),
    device  TEXT   COLLATE "C" NOT NULL,
    day     TEXT   COLLATE "C" NOT NULL,
    author  TEXT   NOT NULL,
    note    TEXT   NOT NULL
);
CREATE INDEX service_notes_by_device ON service_notes (site, device);
