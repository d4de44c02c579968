-- Lets registrations end earlier (M4).
--
--   KEYS   the lists in use (views.lua); to shorten only one client's lines, its description
--   ARGV   for how many ms more they last at most; with that client, the end of its "who"

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local lines, longest = {}, now
for line in (redis.call('GET', KEYS[1]) or ''):gmatch('[^\n]+') do
  local head, ends, who, view = line:match('^(%d+ %d+ %d+) (%d+) (%S+) (.+)$')
  if not view then return { err = 'FORMAT ' .. KEYS[1] } end
  ends = tonumber(ends)
  if not ARGV[2] or who:sub(-#ARGV[2]) == ARGV[2] then ends = math.min(ends, now + ARGV[1]) end
  lines[#lines + 1] = ('%s %.0f %s %s'):format(head, ends, who, view)
  longest = math.max(longest, ends)
end
if longest > now then
  redis.call('SET', KEYS[1], table.concat(lines, '\n'), 'PX', ('%.0f'):format(longest - now))
else
  redis.call('DEL', KEYS[1])
end
if KEYS[2] then redis.call('DEL', KEYS[2]) end
return 1
