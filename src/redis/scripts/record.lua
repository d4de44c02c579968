-- Compare-and-set of the node's incarnation record, whose random ID changes whenever the server may have lost its keys (M1).
--
--   KEYS   the record
--   ARGV   the record that was read, or ''; the new record, or none to read only. If a third part follows, the node's time goes
--          between the second and the third.
--
-- Returns the record as it is now, or ''; and the node's time in microseconds. Fails with "FORMAT" and the key if it holds no string.

local stored = redis.pcall('GET', KEYS[1])
if type(stored) == 'table' then return stored.err:find('^WRONGTYPE') and { err = 'FORMAT ' .. KEYS[1] } or stored end

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
-- Keep the lines after the first (change.lua): the node set that the nodes have agreed on also applies to a new incarnation.
local found, rest = (stored or ''):match('^(.?[^\n]*)(.*)$')
if ARGV[2] and found == ARGV[1] then
  found = ARGV[2]
  if ARGV[3] then found = ('%s%016.0f%s'):format(ARGV[2], now, ARGV[3]) end
  redis.call('SET', KEYS[1], found .. rest)
end
return { found, now }
