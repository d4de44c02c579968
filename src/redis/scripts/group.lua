-- A group is a set of readers, or of a semaphore's permits, stored in one lock's key (B1 to B5). lock.lua follows this text, and calls it.
--
-- The value is GROUP, and " OWNER:SHARE:EXPIRES_MS" for each entry. A share is "r" for a reader, "w" for a writer's reservation, or
-- "NUMBER/LIMIT" for a permit. In Lua, a group is an array of its entries, which is also indexed by owner token.

local GROUP, MOST_ENTRIES = 'v2 group', 256
-- Why a request is refused.
local READERS, RESERVATION, PERMIT, SEMAPHORE, LOCK, TOO_MANY = 1, 2, 3, 4, 5, 6

-- Returns the text of a command's error, or false.
local function failed(reply) return type(reply) == 'table' and reply.err or false end

local function digits(number) return ('%.0f'):format(number) end

local function read_time()
  local time = redis.call('TIME')
  return time[1] * 1000000 + time[2]
end

-- The node's time in microseconds, once a request with a time window has read it. The script then returns it.
local now

-- Returns the node's time. Does not set `now`, because the client expects no time in the reply to a release or a raise.
local unreported_time
local function micros()
  unreported_time = now or unreported_time or read_time()
  return unreported_time
end

local function millis() return math.floor(micros() / 1000) end

-- The value that this call has stored last, and its group. A call often has several requests for one semaphore, and parsing is most of
-- their cost.
local written_value, written_group

-- Parses a group, without its expired entries. Returns nothing if the value has any other format, such as a later version's.
local function read_group(value)
  if type(value) ~= 'string' or sub(value, 1, #GROUP) ~= GROUP then return end
  if value == written_value and #value > #GROUP then
    -- The caller may change the group, and fail to store it.
    written_value = nil
    return written_group
  end
  local group, length, time = {}, #GROUP, millis()
  for text, owner, share, expires in value:gmatch(' (([%x-]+):([%drw/]+):(%d+))') do
    length = length + 39 + #share + #expires
    expires = expires + 0
    if expires >= time then
      -- `text` is the stored entry, and stays valid while `expires` equals `stored`.
      group[#group + 1] = { owner = owner, share = share, expires = expires, stored = expires, text = text }
      group[owner] = group[#group]
    end
  end
  if length == #value and length > #GROUP then return group end
end

-- Stores the group. Returns an error's text, or false. Writes even if nothing changes, so that a read-only replica returns an error.
local function write_group(key, group)
  local parts, kept, latest = { GROUP }, 0, 0
  for place = 1, #group do
    local entry = group[place]
    group[place] = nil
    if entry.expires > 0 then
      if entry.expires ~= entry.stored then
        entry.stored, entry.text = entry.expires, ('%s:%s:%.0f'):format(entry.owner, entry.share, entry.expires)
      end
      kept = kept + 1
      group[kept], parts[kept + 1] = entry, entry.text
      latest = math.max(latest, entry.expires)
    else
      group[entry.owner] = nil
    end
  end
  written_value, written_group = table.concat(parts, ' '), group
  return failed(latest == 0 and try('DEL', key) or try('SET', key, written_value, 'PXAT', digits(latest)))
end

-- Finds the entries whose share matches `pattern`. Returns the refusal {ms until the last one expires, the first owner, why}, or nil if
-- there is no such entry. The second result is their number.
local function those(group, pattern, why)
  local number, refusal = 0, nil
  for _, entry in ipairs(group) do
    if entry.expires > 0 and entry.share:find(pattern) then
      number, refusal = number + 1, refusal or { 0, entry.owner, why }
      refusal[1] = math.max(refusal[1], entry.expires - millis())
    end
  end
  return refusal, number
end

-- Returns the refusal for a writer, or nil. Other writers' reservations do not block it.
local function against_writer(group) return those(group, '/', SEMAPHORE) or (those(group, 'r', READERS)) end

-- Returns whether the group has an entry that excludes a holder: a writer (1), a reader (2), or a permit (3 plus its number).
local function has_rival(group, kind)
  if kind == 1 then return against_writer(group) end
  if kind == 2 then return those(group, '/') end
  return those(group, 'r') or those(group, '^' .. digits(kind - 3) .. '/')
end

-- Returns the refusal for a reader or a reservation, if any. `overtakes` (a lease that is already held) ignores reservations.
local function against_reader(group, share, overtakes)
  local full, number = those(group, share, TOO_MANY)
  return those(group, '/', SEMAPHORE)
    or number >= (overtakes and 2 or 1) * MOST_ENTRIES and full
    or share == 'r' and not overtakes and (those(group, 'w', RESERVATION))
end

-- Returns the refusal for a permit: {ms until the first permit expires, the holder, why, the next free number or -1}. If it is free,
-- returns false, and another client's limit if that differs.
local function against_permit(group, share)
  local wanted, limit = share:match('(%d+)/(%d+)')
  local holders, earliest, other_limit = {}, math.huge, nil
  for _, entry in ipairs(group) do
    local number, of = entry.share:match('^(%d+)/(%d+)$')
    if not number then return those(group, '', LOCK) end
    if of ~= limit then other_limit = of + 0 end
    if number + 0 < limit + 0 then holders[number + 0], earliest = entry.owner, math.min(earliest, entry.expires) end
  end
  if not holders[wanted + 0] then return false, other_limit end
  local step = 1
  while step < limit + 0 and holders[(wanted + step) % limit] do step = step + 1 end
  return { earliest - millis(), holders[wanted + 0], PERMIT, step < limit + 0 and (wanted + step) % limit or -1 }
end
