-- A group is a set of readers, or of a semaphore's permits, stored in one lock's key: its format, and whom it admits (B1 to B5).
--
-- The value is TEXT_GROUP_HEADER, and " OWNER:SHARE:EXPIRES_MS" for each entry. A share is SHARE_READER, SHARE_RESERVATION for a waiting
-- writer, or "NUMBER/LIMIT" for a permit. In Lua, a group is the text of its entries. Searching that text is much cheaper than building a
-- table for each entry. The pattern "%b :" skips from an entry's blank to the end of its owner token.

local call = require('call')
local error_of, digits, millis = call.error_of, call.digits, call.millis

-- The value that this call has stored last. A call often has several requests for one semaphore, and need not check that value again.
local written

-- Returns a group without its expired entries (B2). Returns nothing if the value has any other format, such as a later version's.
local function read(value)
  if type(value) ~= 'string' or value:sub(1, #TEXT_GROUP_HEADER) ~= TEXT_GROUP_HEADER then return end
  local group = value:sub(#TEXT_GROUP_HEADER + 1)
  if group == '' then return end
  if value == written then return group end
  local place, time = 1, millis()
  while place <= #group do
    local _, stop, owner_end, expires = group:find('^ [%x-]+():[%drw/]+:(%d+)', place)
    if owner_end ~= place + 1 + WIDTH_TOKEN then return end
    if expires + 0 >= time then place = stop + 1 else group = group:sub(1, place - 1) .. group:sub(stop + 1) end
  end
  return group
end

-- Stores the group until its latest entry expires (B2). Returns an error's text, if any.
local function write(key, group)
  if group == '' then return error_of(redis.pcall('DEL', key)) end
  local latest = 0
  for expires in group:gmatch('%b :[^:]+:(%d+)') do latest = math.max(latest, expires + 0) end
  written = TEXT_GROUP_HEADER .. group
  return error_of(redis.pcall('SET', key, written, 'PXAT', digits(latest)))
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

-- Finds the entries whose share matches `pattern`. Returns the refusal {ms until the last one expires, the first owner, reason}, or nil if
-- there is no such entry. The second result is their number.
local function refusal_by(group, pattern, reason)
  local number, refusal = 0, nil
  for place, share, expires in group:gmatch('()%b :([^:]+):(%d+)') do
    if share:find(pattern) then
      number, refusal = number + 1, refusal or { 0, group:sub(place + 1, place + WIDTH_TOKEN), reason }
      refusal[1] = math.max(refusal[1], expires - millis())
    end
  end
  return refusal, number
end

-- Returns whether any entry has this owner token or share. The letters of the shares, and the slash of permits, occur nowhere else.
local function has(group, text) return group:find(text, 1, true) end

local function taken_permits(group) return group:gmatch(':(%d+)/') end

-- Returns the refusal for a writer, if any. Permits and readers block a writer, and other writers' reservations do not (B3).
local function against_writer(group)
  return refusal_by(group, '/', REASON_SEMAPHORE) or refusal_by(group, SHARE_READER, REASON_READERS)
end

-- Returns whether the group has an entry that this kind of holder should have excluded (E7).
local function has_rival(group, kind)
  if kind == HOLDER_UNCHECKED then return false end
  if kind == HOLDER_WRITER then return against_writer(group) end
  if kind == HOLDER_READER then return refusal_by(group, '/') end
  return refusal_by(group, SHARE_READER) or refusal_by(group, '^' .. digits(kind - HOLDER_FIRST_PERMIT) .. '/')
end

-- Returns the refusal for a reader or a reservation, if the group is a semaphore's, or has `most` entries with this share (B5).
local function against_reader(group, share, most)
  if has(group, '/') then return refusal_by(group, '/', REASON_SEMAPHORE) end
  local refusal, number = refusal_by(group, share, REASON_TOO_MANY)
  if number >= most then return refusal end
end

-- Returns the refusal for a new reader, if a writer waits for the present readers. That keeps readers from starving the writer (B7).
local function reserved_for_writer(group)
  if has(group, SHARE_RESERVATION) then return refusal_by(group, SHARE_RESERVATION, REASON_RESERVATION) end
end

-- Returns the refusal for a permit: {ms until the first permit expires, the holder, reason, the next free number or -1} (B3, B9). If the
-- permit is free, returns false, and another client's limit if that differs.
local function against_permit(group, share)
  local wanted, limit = share:match('(%d+)/(%d+)')
  local permits_end, other_limit = 1, nil
  for start, entry_limit, stop in group:gmatch('()%b :%d+/(%d+):%d+()') do
    if start == permits_end then permits_end = stop end
    if entry_limit ~= limit then other_limit = tonumber(entry_limit) end
  end
  -- An entry that is no permit shows that the name is in use as a lock (B5).
  if permits_end <= #group then return (refusal_by(group, '', REASON_LOCK)) end
  if not has(group, ':' .. wanted .. '/') then return false, other_limit end

  wanted, limit = tonumber(wanted), tonumber(limit)
  local holders, earliest = {}, math.huge
  for owner, number, expires in group:gmatch(' ([^:]+):(%d+)/%d+:(%d+)') do
    if number + 0 < limit then holders[number + 0], earliest = owner, math.min(earliest, expires + 0) end
  end
  local next_free = -1
  for step = 1, limit - 1 do
    local number = (wanted + step) % limit
    if not holders[number] then
      next_free = number
      break
    end
  end
  return { earliest - millis(), holders[wanted], REASON_PERMIT, next_free }
end

return { read = read, write = write, with_entry = with_entry, without_entry = without_entry, with_expiry = with_expiry, has = has,
  taken_permits = taken_permits, has_rival = has_rival, against_writer = against_writer, against_reader = against_reader,
  reserved_for_writer = reserved_for_writer, against_permit = against_permit }
