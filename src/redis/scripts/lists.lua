-- Returns the node lists that clients have registered, each followed by the ms until it expires. KEYS: the lists (see views.lua).

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local answer = {}
local stored = redis.pcall('GET', KEYS[1])
if type(stored) == 'table' then return stored.err:find('^WRONGTYPE') and { err = 'FORMAT ' .. KEYS[1] } or stored end
for line in (stored or ''):gmatch('[^\n]+') do
  local ends, view = line:match('^%d+ %d+ %d+ (%d+) %S+ (.+)$')
  if not view then return { err = 'FORMAT ' .. KEYS[1] } end
  if tonumber(ends) > now then
    answer[#answer + 1] = view
    answer[#answer + 1] = ('%.0f'):format(tonumber(ends) - now)
  end
end
return answer
