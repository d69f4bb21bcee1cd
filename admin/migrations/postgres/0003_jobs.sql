-- Jobs: who created them, their options and results, and encrypted settings. Site reports.

ALTER TABLE jobs ADD COLUMN created_by TEXT;
-- JSON: what `kind` and `argument` do not say.
ALTER TABLE jobs ADD COLUMN options TEXT;
-- The device that the job is about, for a device's page.
ALTER TABLE jobs ADD COLUMN device TEXT;
-- The settings of an open job, encrypted to the site or to this Web Admin.
ALTER TABLE jobs ADD COLUMN encrypted BYTEA;
ALTER TABLE jobs ADD COLUMN encrypted_to TEXT CHECK (encrypted_to IN ('site', 'server'));
-- JSON: the meters of a read.
ALTER TABLE jobs ADD COLUMN result TEXT;
CREATE INDEX jobs_by_site ON jobs (site, key);

-- A site of the first release has no row.
CREATE TABLE site_reports (
    site            BIGINT PRIMARY KEY REFERENCES sites (key),
    -- An encoded quire.upstream.v1.JobSupport.
    job_support     BYTEA NOT NULL,
    -- An encoded quire.upstream.v1.SiteReport.
    report          BYTEA,
    report_sha256   BYTEA,
    reported_at_ms  BIGINT
);

-- The public half of the key that is derived from ca.pem, for commands that run without that file.
CREATE TABLE server_job_key (
    one         BIGINT PRIMARY KEY CHECK (one = 1),
    public_key  BYTEA NOT NULL
);
