-- The lock script's fast path: the owner's release of a lock that has no queue. The rest falls through to busy.lua and lock.lua, which
-- describes the arguments. A request that is answered here has the same effect as in lock.lua. Any other request is left without effect.
--
-- A Redis command costs as much as a hundred lines of Lua, so this path minimises commands. It defines no functions, because each
-- would be allocated on every call. The byte value 114 is the operation "r".

local try, fields, byte, sub, type = redis.pcall, struct.unpack, string.byte, string.sub, type
local QUEUE, last = '#queue#views', #ARGV
local stamp, open, answer = ARGV[last], last - 1, { nil }
local channel = #stamp == 34 and '#free' or '#free' .. stamp:match('^%S*', 35)
-- The values of the lock and its queue, if the call is one release. busy.lua need not read them again.
local values_of_release

if open == 1 and byte(ARGV[1]) == 114 then
  local key, _, token, announcement = KEYS[1], fields('<Bc36s', ARGV[1])
  local values = try('MGET', key, key .. QUEUE)
  values_of_release = values
  if values[1] == token and not values[2] and type(try('DEL', key)) == 'number' then
    local listeners = announcement ~= '' and try('PUBLISH', key .. channel, announcement)
    answer[1], open = type(listeners) == 'number' and listeners > 0 and 1 or 0, 0
  end
elseif open > 1 then
  -- A release can be moved to the front if no earlier request has the same key. All such releases share one MGET and one DEL.
  local releases, keys, seen, own = {}, {}, {}, 0
  for i = 1, open do
    local key = KEYS[i]
    if byte(ARGV[i]) == 114 and not seen[key] then
      own = own + 1
      releases[own], keys[2 * own - 1] = i, key
      keys[2 * own] = key .. QUEUE
    end
    seen[key], answer[i] = true, false
  end
  local values = own > 0 and try('MGET', unpack(keys))
  local announcements = {}
  own = 0
  for n = 1, #releases do
    local _, token, announcement = fields('<Bc36s', ARGV[releases[n]])
    if values[2 * n - 1] == token and not values[2 * n] then
      own = own + 1
      releases[own], keys[own], announcements[own] = releases[n], keys[2 * n - 1], announcement
    end
  end
  if own > 0 and type(try('DEL', unpack(keys, 1, own))) == 'number' then
    for n = 1, own do
      local listeners = announcements[n] ~= '' and try('PUBLISH', keys[n] .. channel, announcements[n])
      answer[releases[n]] = type(listeners) == 'number' and listeners > 0 and 1 or 0
    end
    open = open - own
  end
end

if open == 0 then return answer end
