-- $1: the fencing token, $2: the row, $3: what to write. No row updated: refused, because a later reader or writer has been there.
UPDATE invoices
   SET status = $3, fencing_token = $1
 WHERE id = $2 AND fencing_token <= $1 AND read_token <= $1
