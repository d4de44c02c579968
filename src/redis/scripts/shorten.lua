-- Shortens the expiry of the registrations with which clients declare their node lists (M4).
--
--   KEYS   the lists in use (views.lua); to shorten only one client's own lines, its description
--   ARGV   for how many ms more they last at most; the key prefix; to shorten only one client's own lines, its number

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local lines, longest = {}, now
for line in (redis.call('GET', KEYS[1]) or ''):gmatch('[^\n]+') do
  local head, ends, who, view = line:match('^(%d+ %d+ %d+) (%d+) (%S+) (.+)$')
  if not view then return { err = 'FORMAT ' .. KEYS[1] } end
  ends = tonumber(ends)
  local owner = who:match('own=(%x+)$')
  if not ARGV[3] or owner == ARGV[3] then
    ends = math.min(ends, now + ARGV[1])
    if owner then redis.call('PEXPIRE', ARGV[2] .. owner .. '#client', ARGV[1]) end
  end
  lines[#lines + 1] = ('%s %.0f %s %s'):format(head, ends, who, view)
  longest = math.max(longest, ends)
end
if longest > now then
  redis.call('SET', KEYS[1], table.concat(lines, '\n'), 'PX', ('%.0f'):format(longest - now))
else
  redis.call('DEL', KEYS[1])
end
return 1
