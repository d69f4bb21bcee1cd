-- Service notes. A note belongs to the device on which it was written; a machine has the notes of all its devices.

CREATE TABLE service_notes (
    key          INTEGER PRIMARY KEY AUTOINCREMENT,
    -- Random, so that it does not show how many notes other customers have.
    id           TEXT    NOT NULL UNIQUE,
    site         INTEGER NOT NULL REFERENCES sites (key),
    device       TEXT    NOT NULL,
    -- The day of the service, such as 2026-11-30.
    day          TEXT    NOT NULL,
    author       TEXT    NOT NULL,
    note         TEXT    NOT NULL
);
CREATE INDEX service_notes_by_device ON service_notes (site, device);
