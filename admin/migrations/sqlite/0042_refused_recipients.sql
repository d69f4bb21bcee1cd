-- The addresses that have a mail, separated by commas, once the relay has refused another. A retry leaves them out.
ALTER TABLE deliveries ADD COLUMN sent_to TEXT;
