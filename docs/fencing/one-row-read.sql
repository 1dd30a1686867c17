-- Reads the row of one-row.sql, and refuses earlier holders from now on. For an exclusive lock, the
-- floor is the token.
UPDATE accounts SET fence = greatest(fence, :floor) WHERE id = 42 AND fence <= :token RETURNING balance;
