-- $1: the read token, $2: the row. No row returned: refused, because a later writer has written (or there is no such row).
UPDATE invoices
   SET read_token = greatest(read_token, $1)
 WHERE id = $2 AND fencing_token <= $1
RETURNING status
