-- Mail that only some recipients have. `../sqlite` describes the column.
ALTER TABLE deliveries ADD COLUMN sent_to TEXT;
