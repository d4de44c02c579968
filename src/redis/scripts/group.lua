-- A group is a set of readers, or of a semaphore's permits, stored in one lock's key (B1 to B5). lock.lua follows this text, and calls it.
--
-- The value is GROUP, and " OWNER:SHARE:EXPIRES_MS" for each entry. A share is "r" for a reader, "w" for a writer's reservation, or
-- "NUMBER/LIMIT" for a permit. In Lua, a group is the text of its entries. Searching that text is much cheaper than building a table
-- for each entry. The pattern "%b :" skips from an entry's blank to the end of its owner token.

local GROUP, MOST_ENTRIES = 'v2 group', 256
-- Why a request is refused.
local READERS, RESERVATION, PERMIT, SEMAPHORE, LOCK, TOO_MANY = 1, 2, 3, 4, 5, 6

-- Returns the text of a command's error, or false.
local function failed(reply) return type(reply) == 'table' and reply.err or false end

local function digits(number) return ('%.0f'):format(number) end

local function micros()
  if not time_of_call then
    local time = redis.call('TIME')
    time_of_call = time[1] * 1000000 + time[2]
  end
  return time_of_call
end

local function millis() return math.floor(micros() / 1000) end

-- The value that this call has stored last. A call often has several requests for one semaphore, and need not check that value again.
local written

-- Returns a group without its expired entries. Returns nothing if the value has any other format, such as a later version's.
local function read_group(value)
  if type(value) ~= 'string' or #value == #GROUP or sub(value, 1, #GROUP) ~= GROUP then return end
  local group = sub(value, #GROUP + 1)
  if value == written then return group end
  local place, time = 1, millis()
  while place <= #group do
    local _, stop, owner_end, expires = group:find('^ [%x-]+():[%drw/]+:(%d+)', place)
    if owner_end ~= place + 37 then return end
    if expires + 0 >= time then place = stop + 1 else group = sub(group, 1, place - 1) .. sub(group, stop + 1) end
  end
  return group
end

-- Returns the share and the expiry of the owner's entry, and the entry's first and last place. Returns nothing if there is no entry.
local function entry_of(group, token)
  local place = group:find(token, 1, true)
  if not place then return end
  local _, stop, share, expires = group:find('^([^:]+):(%d+)', place + 37)
  return share, expires + 0, place - 1, stop
end

-- Returns the group with a new expiry for the owner's entry. `choose` is math.max or math.min, and gets both expiries.
local function with_expiry(group, token, choose, wanted)
  local share, expires, start, stop = entry_of(group, token)
  return sub(group, 1, start + 38 + #share) .. digits(choose(expires, wanted)) .. sub(group, stop + 1)
end

-- Stores the group. Returns an error's text, or false. Writes even if nothing changes, so that a read-only replica returns an error.
local function write_group(key, group)
  if group == '' then return failed(try('DEL', key)) end
  local latest = 0
  for expires in group:gmatch('%b :[^:]+:(%d+)') do latest = math.max(latest, expires + 0) end
  written = GROUP .. group
  return failed(try('SET', key, written, 'PXAT', digits(latest)))
end

-- Finds the entries whose share matches `pattern`. Returns the refusal {ms until the last one expires, the first owner, why}, or nil if
-- there is no such entry. The second result is their number.
local function those(group, pattern, why)
  local number, refusal = 0, nil
  for place, share, expires in group:gmatch('()%b :([^:]+):(%d+)') do
    if share:find(pattern) then
      number, refusal = number + 1, refusal or { 0, sub(group, place + 1, place + 36), why }
      refusal[1] = math.max(refusal[1], expires - millis())
    end
  end
  return refusal, number
end

-- Returns whether any entry has this share. The letters "r" and "w", and the slash of permits, occur nowhere else in a group.
local function has_share(group, text) return group:find(text, 1, true) end

-- Returns the refusal for a writer, or nil. Other writers' reservations do not block it.
local function against_writer(group) return those(group, '/', SEMAPHORE) or (those(group, 'r', READERS)) end

-- Returns whether the group has an entry that excludes a holder: a writer (1), a reader (2), or a permit (3 plus its number).
local function has_rival(group, kind)
  if kind == 1 then return against_writer(group) end
  if kind == 2 then return those(group, '/') end
  return those(group, 'r') or those(group, '^' .. digits(kind - 3) .. '/')
end

-- Returns the refusal for a reader or a reservation, if any. `overtakes` (a lease that is already held) ignores reservations,
-- and may exceed the limit of readers.
local function against_reader(group, share, overtakes, passes_reservations)
  if has_share(group, '/') then return (those(group, '/', SEMAPHORE)) end
  local full, number = those(group, share, TOO_MANY)
  return number >= (overtakes and 2 or 1) * MOST_ENTRIES and full
    or share == 'r' and not overtakes and not passes_reservations and has_share(group, 'w') and (those(group, 'w', RESERVATION))
end

-- Returns the refusal for a permit: {ms until the first permit expires, the holder, why, the next free number or -1}. If it is free,
-- returns false, and another client's limit if that differs.
local function against_permit(group, share)
  local wanted, limit = share:match('(%d+)/(%d+)')
  local entries_end, other_limit = 1, nil
  for start, of, stop in group:gmatch('()%b :%d+/(%d+):%d+()') do
    if start == entries_end then entries_end = stop end
    if of ~= limit then other_limit = of + 0 end
  end
  -- Some entry is no permit.
  if entries_end <= #group then return those(group, '', LOCK) end
  if not has_share(group, ':' .. wanted .. '/') then return false, other_limit end
  local holders, earliest = {}, math.huge
  for owner, number, expires in group:gmatch(' ([^:]+):(%d+)/%d+:(%d+)') do
    if number + 0 < limit + 0 then holders[number + 0], earliest = owner, math.min(earliest, expires + 0) end
  end
  local step = 1
  while step < limit + 0 and holders[(wanted + step) % limit] do step = step + 1 end
  return { earliest - millis(), holders[wanted + 0], PERMIT, step < limit + 0 and (wanted + step) % limit or -1 }
end
