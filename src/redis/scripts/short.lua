-- The lock script's fast path: releases by the owner, and acquires of free keys. The rest falls through to lock.lua, which follows and
-- describes the arguments. A request that is answered here has the same effect as in lock.lua. Any other request is left without effect.
--
-- A Redis command costs as much as a hundred lines of Lua, so this path minimises commands. It defines no functions, because each
-- would be allocated on every call. The byte values 97, 114 and 115 are the operations "a", "r" and "s".

local try, fields, byte, sub, type = redis.pcall, struct.unpack, string.byte, string.sub, type
local last = #KEYS
local stamp, open, answer, now = ARGV[last], last - 1, { nil, nil }
local channel = #stamp == 34 and '#free' or '#free' .. sub(stamp, 35)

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

-- Acquires are executed in order, up to the first request of another kind. A node that may evict keys needs the checks in lock.lua.
for i = 1, (open == 0 or ARGV[last + 2]) and 0 or last - 1 do
  if not answer[i] then
    local key, item = KEYS[i], ARGV[i]
    local operation = byte(item)
    if operation ~= 97 and operation ~= 115 then break end
    if not now then
      local record = try('GET', KEYS[last])
      if type(record) ~= 'string' or sub(record, 1, 34) ~= sub(stamp, 1, 34) then break end
      if byte(record, -17) == 64 and sub(record, -16) ~= sub(ARGV[last + 1] or '', 1, 16) then break end
      local time = redis.call('TIME')
      now = time[1] * 1000000 + time[2]
    end
    local _, token, ttl, least, latest, earliest, proposed, first_second, retention, count, life =
      fields(operation == 97 and '<Bc36sddddddss' or '<Bc36sddd', item)
    if now > latest or now < earliest then break end
    -- Only the common case is handled here: the counter is simply set to the proposed time, and expires after the retention.
    if count and (now < first_second or proposed < first_second or proposed < least or retention == 0) then break end
    local set = try('SET', key, token, 'NX', 'PX', ttl)
    if not set or set.err then break end
    if count then
      local counter = key .. '#fence'
      local left = try('PTTL', counter)
      local old = (type(left) ~= 'number' or left == -1 or left > retention) or try('SET', counter, count, 'PX', life, 'GET')
      local before = type(old) == 'string' and #old == 16 and not old:find('%D') and tonumber(old)
      if old and not (before and before >= 1e15 and before < proposed) then
        if type(old) == 'string' then try('SET', counter, old, 'PX', ('%.0f'):format(math.max(left, 1))) end
        try('DEL', key)
        break
      end
    end
    answer[i], open = count and proposed or 0, open - 1
  end
end
if open == 0 then
  answer[last] = now
  return answer
end
