-- Deletes a table of counters that only a benchmark has used, unless a client has arrived since the benchmark checked that.
--
--   KEYS   the table; the membership record; the registrations
--   ARGV   the membership record that was read, or ''
--
-- Returns 1 if the table was deleted, and otherwise 0.

local has_client = (redis.call('GET', KEYS[2]) or '') ~= ARGV[1] or redis.call('PTTL', KEYS[3]) ~= -2
if has_client then return 0 end
return redis.call('DEL', KEYS[1])
