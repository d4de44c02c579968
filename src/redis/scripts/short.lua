-- The lock script's fast path: releases by the owner, and one announcement. The rest falls through to lock.lua, which follows and describes the
-- arguments. A request that is answered here has the same effect as in lock.lua. Any other request is left without effect.
--
-- A Redis command costs as much as a hundred lines of Lua, so this path minimises commands. It defines no functions, because each
-- would be allocated on every call. The byte values 114 and 119 are the operations "r" and "w".

local try, fields, byte, sub, type = redis.pcall, struct.unpack, string.byte, string.sub, type
local last = #ARGV
local stamp, open, answer = ARGV[last], last - 1, { nil }
local channel = #stamp == 34 and '#free' or '#free' .. stamp:match('^%S*', 35)

if open == 1 and byte(ARGV[1]) == 114 then
  local key, _, token, announcement = KEYS[1], fields('<Bc36s', ARGV[1])
  if try('GET', key) == token and type(try('DEL', key)) == 'number' then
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
      releases[own], keys[own] = i, key
    end
    seen[key], answer[i] = true, false
  end
  local holders = own > 0 and try('MGET', unpack(keys))
  local announcements = {}
  own = 0
  for n = 1, #keys do
    local _, token, announcement = fields('<Bc36s', ARGV[releases[n]])
    if holders[n] == token then
      own = own + 1
      releases[own], keys[own], announcements[own] = releases[n], keys[n], announcement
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

-- An announcement must not overtake other requests, so it is published here only if it is the last one, and the others are answered.
if open == 1 and byte(ARGV[last - 1]) == 119 then
  local _, _, announcement = fields('<Bc36s', ARGV[last - 1])
  local listeners = announcement ~= '' and try('PUBLISH', KEYS[last - 1] .. channel, announcement)
  answer[last - 1], open = type(listeners) == 'number' and listeners > 0 and 1 or 0, 0
end

if open == 0 then return answer end
