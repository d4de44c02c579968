-- Compare-and-set: replaces a value if it is still the one that was read. Returns 1 if it was, otherwise 0.
--
--   KEYS   the key
--   ARGV   the value that was read, or ''; the new value

if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1
