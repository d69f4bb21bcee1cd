-- What the dealer records about a device. A device without a row is managed and has no equipment ID.
CREATE TABLE equipment (
    site          BIGINT NOT NULL REFERENCES sites (key),
    device        TEXT   COLLATE "C" NOT NULL,
    managed       BIGINT NOT NULL DEFAULT 1,
    -- The device's number in the dealer's accounting system.
    equipment_id  TEXT   COLLATE "C",
    -- `equipment_id` in lower case; empty without one.
    search        TEXT   COLLATE "C" NOT NULL DEFAULT '',
    PRIMARY KEY (site, device)
);
CREATE INDEX equipment_unmanaged ON equipment (site, device) WHERE managed = 0;
