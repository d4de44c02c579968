-- A group is a set of readers, or of a semaphore's permits, stored in one lock's key: its format, and whom it admits (B1 to B5).
--
-- The value is GROUP, and " OWNER:SHARE:EXPIRES_MS" for each entry. A share is "r" for a reader, "w" for a writer's reservation, or
-- "NUMBER/LIMIT" for a permit. In Lua, a group is the text of its entries. Searching that text is much cheaper than building a table
-- for each entry. The pattern "%b :" skips from an entry's blank to the end of its owner token.

local call = require('call')
local failed, digits, millis = call.failed, call.digits, call.millis
local GROUP, MOST_ENTRIES, TOKEN_WIDTH = 'v2 group', 256, 36
-- Why a request is refused.
local READERS, RESERVATION, PERMIT, SEMAPHORE, LOCK, TOO_MANY = 1, 2, 3, 4, 5, 6

-- The value that this call has stored last. A call often has several requests for one semaphore, and need not check that value again.
local written

-- Returns a group without its expired entries (B2). Returns nothing if the value has any other format, such as a later version's.
local function read(value)
  if type(value) ~= 'string' or #value == #GROUP or value:sub(1, #GROUP) ~= GROUP then return end
  local group = value:sub(#GROUP + 1)
  if value == written then return group end
  local place, time = 1, millis()
  while place <= #group do
    local _, stop, owner_end, expires = group:find('^ [%x-]+():[%drw/]+:(%d+)', place)
    if owner_end ~= place + 1 + TOKEN_WIDTH then return end
    if expires + 0 >= time then place = stop + 1 else group = group:sub(1, place - 1) .. group:sub(stop + 1) end
  end
  return group
end

-- Stores the group until its latest entry expires (B2). Returns an error's text, or false.
local function write(key, group)
  if group == '' then return failed(redis.pcall('DEL', key)) end
  local latest = 0
  for expires in group:gmatch('%b :[^:]+:(%d+)') do latest = math.max(latest, expires + 0) end
  written = GROUP .. group
  return failed(redis.pcall('SET', key, written, 'PXAT', digits(latest)))
end

-- Returns the entries before the owner's, the share and the expiry of the owner's entry, and the entries behind it.
local function split_at(group, token)
  local first, last = group:find(' ' .. token, 1, true)
  local share, expires, behind = group:match('^:([^:]+):(%d+)()', last + 1)
  return group:sub(1, first - 1), share, tonumber(expires), group:sub(behind)
end

local function with_entry(group, token, share, expires) return group .. ' ' .. token .. ':' .. share .. ':' .. digits(expires) end

-- Returns the group without the owner's entry, and that entry's share.
local function without_entry(group, token)
  local before, share, _, behind = split_at(group, token)
  return before .. behind, share
end

-- Returns the group with a new expiry for the owner's entry. `choose` is math.max or math.min, and gets both expiries.
local function with_expiry(group, token, choose, wanted)
  local before, share, expires, behind = split_at(group, token)
  return with_entry(before, token, share, choose(expires, wanted)) .. behind
end

-- Finds the entries whose share matches `pattern`. Returns the refusal {ms until the last one expires, the first owner, why}, or nil if
-- there is no such entry. The second result is their number.
local function those(group, pattern, why)
  local number, refusal = 0, nil
  for place, share, expires in group:gmatch('()%b :([^:]+):(%d+)') do
    if share:find(pattern) then
      number, refusal = number + 1, refusal or { 0, group:sub(place + 1, place + TOKEN_WIDTH), why }
      refusal[1] = math.max(refusal[1], expires - millis())
    end
  end
  return refusal, number
end

-- Returns whether any entry has this owner token or share. The letters "r" and "w", and the slash of permits, occur only in shares.
local function has(group, text) return group:find(text, 1, true) end

local function taken_permits(group) return group:gmatch(':(%d+)/') end

-- B3: returns the refusal for a writer, or nil. Other writers' reservations do not block it.
local function against_writer(group) return those(group, '/', SEMAPHORE) or (those(group, 'r', READERS)) end

-- E7: returns whether the group has an entry that excludes this kind of holder. A permit's kind is FIRST_PERMIT plus its number.
local function has_rival(group, kind)
  local UNCHECKED, WRITER, READER, FIRST_PERMIT = 0, 1, 2, 3
  if kind == UNCHECKED then return false end
  if kind == WRITER then return against_writer(group) end
  if kind == READER then return those(group, '/') end
  return those(group, 'r') or those(group, '^' .. digits(kind - FIRST_PERMIT) .. '/')
end

-- B5, B7: returns the refusal for a reader or a reservation, if any. `overtakes` (a lease that is already held) ignores reservations,
-- and may exceed the limit of readers.
local function against_reader(group, share, overtakes, passes_reservations)
  if has(group, '/') then return (those(group, '/', SEMAPHORE)) end
  local full, number = those(group, share, TOO_MANY)
  if number >= (overtakes and 2 or 1) * MOST_ENTRIES then return full end
  local heeds_reservations = share == 'r' and not (overtakes or passes_reservations)
  return heeds_reservations and has(group, 'w') and (those(group, 'w', RESERVATION))
end

-- B3, B9: returns the refusal for a permit: {ms until the first permit expires, the holder, why, the next free number or -1}. If the
-- permit is free, returns false, and another client's limit if that differs.
local function against_permit(group, share)
  local wanted, limit = share:match('(%d+)/(%d+)')
  local entries_end, other_limit = 1, nil
  for start, of, stop in group:gmatch('()%b :%d+/(%d+):%d+()') do
    if start == entries_end then entries_end = stop end
    if of ~= limit then other_limit = of + 0 end
  end
  -- Some entry is no permit (B5).
  if entries_end <= #group then return (those(group, '', LOCK)) end
  if not has(group, ':' .. wanted .. '/') then return false, other_limit end
  local holders, earliest = {}, math.huge
  for owner, number, expires in group:gmatch(' ([^:]+):(%d+)/%d+:(%d+)') do
    if number + 0 < limit + 0 then holders[number + 0], earliest = owner, math.min(earliest, expires + 0) end
  end
  local step = 1
  while step < limit + 0 and holders[(wanted + step) % limit] do step = step + 1 end
  return { earliest - millis(), holders[wanted + 0], PERMIT, step < limit + 0 and (wanted + step) % limit or -1 }
end

return { read = read, write = write, with_entry = with_entry, without_entry = without_entry, with_expiry = with_expiry, has = has,
  taken_permits = taken_permits, has_rival = has_rival, against_writer = against_writer, against_reader = against_reader,
  against_permit = against_permit, LOCK = LOCK, PERMIT = PERMIT }
