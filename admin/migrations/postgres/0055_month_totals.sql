-- The pages and amounts of each customer's recent months. `../sqlite` describes the table.
CREATE TABLE month_totals (
    customer         BIGINT NOT NULL,
    month            TEXT   COLLATE "C" NOT NULL,
    stamp            TEXT   COLLATE "C" NOT NULL,
    intake_revision  BIGINT NOT NULL,
    computed_ms      BIGINT NOT NULL,
    missing_ids      BIGINT NOT NULL,
    totals           TEXT   COLLATE "C" NOT NULL,
    PRIMARY KEY (customer, month)
);
