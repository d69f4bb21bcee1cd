-- What the dealer records about a device. A device without a row is managed and has no equipment ID.
CREATE TABLE equipment (
    site          INTEGER NOT NULL REFERENCES sites (key),
    device        TEXT    NOT NULL,
    managed       INTEGER NOT NULL DEFAULT 1,
    -- The device's number in the dealer's accounting system.
    equipment_id  TEXT,
    -- `equipment_id` in lower case; empty without one.
    search        TEXT    NOT NULL DEFAULT '',
    PRIMARY KEY (site, device)
) WITHOUT ROWID;
CREATE INDEX equipment_unmanaged ON equipment (site, device) WHERE managed = 0;
