-- Reads and writes the registrations, with which clients declare their node lists (M4).
--
-- The key has a line for each registration: when it was added, when it was last confirmed, for how long after that locks may be taken
-- under it, when it ends, its client's description, and the list. Times are in ms of the node's clock. The clients of a list share one
-- registration, except for an owner: a client that may withdraw its own, and whose description ends in "&own=" and its ID.

-- An owner that has sent no heartbeat for this long counts as ended.
local SILENCE_MS = 60000
-- Each heartbeat rewrites all lines, so only this many running owners keep lines of their own.
local MOST_OWNERS = 128
-- A larger fleet leaves a long shared line in any case, so it keeps fewer lines, which makes its many heartbeats cheaper.
local MOST_OWNERS_OF_LARGE_FLEET = 32
-- A key with this many needless lines counts as bloated.
local NEEDLESS_LINES = 100

-- Returns a description without its owner, and the owner, if any.
local function split_owner(who)
  local start = who:find(TEXT_OWNER_FIELD, 1, true)
  local owner = start and who:match('^%x+$', start + #TEXT_OWNER_FIELD)
  if not owner then return who end
  return who:sub(1, start - 1), owner
end

-- Returns a line's registration, or nothing. The long fields are found by plain searches, which cost far less than patterns.
local function parse(line, now)
  local added, confirmed, fresh, ends, who_start = line:match('^(%d+) (%d+) (%d+) (%d+) ()%S')
  local blank = added and line:find(' ', who_start, true)
  if not blank or blank == #line then return end
  added, confirmed, ends = tonumber(added), tonumber(confirmed), tonumber(ends)
  if confirmed > now then
    -- The clock has jumped backward. Count the line from now, or it would last until the clock catches up.
    added, confirmed, ends = math.min(added, now), now, now + ends - confirmed
  end
  local who, owner = split_owner(line:sub(who_start, blank - 1))
  return { added = added, confirmed = confirmed, fresh_until = confirmed + fresh, ends = ends, who = who, owner = owner,
    list = line:sub(blank + 1) }
end

-- Returns the registrations that have not ended, nil, and the number of the key's lines. Or returns nil and the error.
local function read(key, now)
  local text, failure = require('stored').read_string(key)
  if failure then return nil, failure end
  local found, start, line_count = {}, 1, 0
  while text and start <= #text do
    local line_end = text:find('\n', start, true) or #text + 1
    if line_end > start then
      local registration = parse(text:sub(start, line_end - 1), now)
      if not registration then return nil, ERROR_FORMAT .. ' ' .. key end
      if registration.ends > now then found[#found + 1] = registration end
      line_count = line_count + 1
    end
    start = line_end + 1
  end
  return found, nil, line_count
end

-- Returns a registration that protects all that either of two registrations of one list protects.
local function union(one, other)
  local longer = one
  if other.ends >= one.ends then longer = other end
  return { added = math.min(one.added, other.added), confirmed = math.max(one.confirmed, other.confirmed),
    fresh_until = math.max(one.fresh_until, other.fresh_until), ends = longer.ends, who = longer.who, owner = one.owner, list = one.list }
end

-- Returns one registration for each list, or with `by_owner`, for each list and owner.
local function merged(registrations, by_owner)
  if #registrations < 2 then return registrations end
  local result, places = {}, {}
  for _, registration in ipairs(registrations) do
    local name = ' ' .. registration.list
    if by_owner and registration.owner then name = registration.owner .. name end
    local place = places[name]
    if place then
      result[place] = union(result[place], registration)
    else
      result[#result + 1] = registration
      places[name] = #result
    end
  end
  return result
end

-- Returns whether merged owners with at least this lifetime still confirm a shared line. Clients with short windows confirm the same
-- line, but do not move its end. Any merge can meet both conditions, also that of a detached lease. The
-- merged owners then confirm the line until the fleet is within the lower limit.
local function has_merged_owners(registrations, lifetime, now)
  for _, line in ipairs(registrations) do
    if not line.owner and line.fresh_until > now then
      local period = line.fresh_until - line.confirmed
      if line.ends + period > now + lifetime then return true end
    end
  end
  return false
end

-- Returns the set of the owners that keep lines of their own. An ended client withdraws nothing, and so needs none.
local function owners_to_keep(registrations, now)
  local running, is_listed, shortest_lifetime = {}, {}, math.huge
  for place, registration in ipairs(registrations) do
    local owner = registration.owner
    if owner and not is_listed[owner] and now - registration.confirmed < SILENCE_MS then
      local lifetime = registration.ends - registration.confirmed
      running[#running + 1] = { owner = owner, lifetime = lifetime, place = place }
      if lifetime < shortest_lifetime then shortest_lifetime = lifetime end
      is_listed[owner] = true
    end
  end
  if #running <= MOST_OWNERS_OF_LARGE_FLEET then return is_listed end
  local has_room = #running <= MOST_OWNERS
  -- This only saves the sort. The check below decides.
  if has_room and not has_merged_owners(registrations, shortest_lifetime, now) then return is_listed end
  -- A merged line cannot be withdrawn, so the shortest lifetimes are merged. New lines come last, and so displace no equal owner.
  table.sort(running, function(one, other)
    if one.lifetime ~= other.lifetime then return one.lifetime > other.lifetime end
    return one.place < other.place
  end)
  local longest_to_merge = running[MOST_OWNERS_OF_LARGE_FLEET + 1].lifetime
  if has_room and not has_merged_owners(registrations, longest_to_merge, now) then return is_listed end
  for rank = MOST_OWNERS_OF_LARGE_FLEET + 1, #running do is_listed[running[rank].owner] = nil end
  return is_listed
end

-- Makes the registrations of all other owners shared. An owner that is kept also keeps the lines of its earlier lists.
local function limit_owners(registrations, now)
  local is_kept = owners_to_keep(registrations, now)
  for _, registration in ipairs(registrations) do
    if not is_kept[registration.owner] then registration.owner = nil end
  end
end

local function write(key, registrations, now)
  limit_owners(registrations, now)
  local lines, last_end = {}, now
  for _, line in ipairs(merged(registrations, true)) do
    if line.ends > now then
      local times = ('%.0f %.0f %.0f %.0f '):format(line.added, line.confirmed, line.fresh_until - line.confirmed, line.ends)
      local owner = ''
      if line.owner then owner = TEXT_OWNER_FIELD .. line.owner end
      lines[#lines + 1] = times .. line.who .. owner .. ' ' .. line.list
      last_end = math.max(last_end, line.ends)
    end
  end
  if #lines > 0 then
    redis.call('SET', key, table.concat(lines, '\n'), 'PX', ('%.0f'):format(last_end - now))
  else
    redis.call('DEL', key)
  end
end

-- Rewrites a bloated key, for a caller that has nothing to store. That caller must not fail if the node refuses writes.
-- Observers and new clients would otherwise parse the bloated key in each heartbeat, which can take all of
-- a slow server's time.
local function shrink(key, registrations, line_count, now)
  if line_count < NEEDLESS_LINES then return end
  limit_owners(registrations, now)
  local needed = merged(registrations, true)
  if line_count - #needed >= NEEDLESS_LINES then pcall(write, key, needed, now) end
end

return { split_owner = split_owner, read = read, by_list = merged, write = write, shrink = shrink }
