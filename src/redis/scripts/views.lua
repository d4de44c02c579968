-- Registers a client's node list, and returns the other lists in use, so that clients can detect conflicting configurations (M4).
--
--   KEYS   the lists in use; the incarnation record; this client's description; the membership record
--   ARGV   the 34 characters that the record begins with; the act; the lifetime (ms); this client's list; who the client is; for how
--          long (ms) it may take locks without a heartbeat; then the other lists that it knows
--
-- The act is "read" to only read, "add" to register unless a list is in use that the client does not know, or "keep" to always register.
--
-- The first key has one line for each list: when it was added, when it was last confirmed, for how long after that locks may be
-- taken under it, when it ends, who confirmed it last, the list. Times are in ms of the node's clock. A line is never removed
-- before its end: a lease may have been confirmed under its list. The clients of a list share its line, except those that may take
-- theirs back (shorten.lua): their "who" ends in "own=" and their number.
--
-- Fails with "FORMAT" and the key if a line cannot be read, and writes nothing then.
--
-- Returns -4 if the node has another incarnation. Otherwise returns 1 if this client's list was registered, or 0; when this client last
-- registered, or 0; the time in microseconds; a table of the other lists; the incarnation record; and the membership
-- record, or ''. Each other list has four entries: the list, for how many ms more it is in use, for how many ms more locks may be taken
-- under it, who confirmed it last.

local function text(key)
  local value = redis.pcall('GET', key)
  if type(value) ~= 'table' then return value or '' end
  return nil, value.err:find('^WRONGTYPE') and { err = 'FORMAT ' .. key } or value
end

local stamp, act, lifetime, own, who, fresh = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[4], ARGV[5], tonumber(ARGV[6])
local record = redis.call('GET', KEYS[2])
if not record or record:sub(1, 34) ~= stamp then return -4 end

local known = {}
for i = 7, #ARGV do known[ARGV[i]] = true end

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local lines, others, strange = {}, {}, false
local stored, failure = text(KEYS[1])
if failure then return failure end
local set_record, failure = text(KEYS[4])
if failure then return failure end
-- Limit the lifetime by the stored guard window. The client reads that window from this reply, and uses no longer TTL afterwards.
lifetime = math.min(lifetime, (set_record:match('^1 %x+ ([1-9]%d*) ') or lifetime) + fresh)
local added, last, owner = now, now + lifetime, who:match('own=%x+$')
local longest = last
for line in stored:gmatch('[^\n]+') do
  local since, confirmed, locks, ends, user, view = line:match('^(%d+) (%d+) (%d+) (%d+) (%S+) (.+)$')
  if not view then return { err = 'FORMAT ' .. KEYS[1] } end
  since, confirmed, locks, ends = tonumber(since), tonumber(confirmed), tonumber(locks), tonumber(ends)
  if confirmed > now then
    -- The clock has jumped backward. Count the line from now, or it would last until the clock catches up.
    since, confirmed, ends = math.min(since, now), now, now + ends - confirmed
    line = ('%.0f %.0f %.0f %.0f %s %s'):format(since, confirmed, locks, ends, user, view)
  end
  if ends > now then
    if view == own and user:match('own=%x+$') == owner then
      -- Another client of the same list may need it for longer.
      added, last = math.min(since, now), math.max(last, ends)
      fresh = math.max(fresh, confirmed + locks - now)
    else
      lines[#lines + 1] = line
    end
    if view ~= own then
      strange = strange or not known[view]
      local n = #others
      others[n + 1], others[n + 2] = view, ends - now
      others[n + 3], others[n + 4] = math.max(confirmed + locks - now, 0), user
    end
    longest = math.max(longest, ends)
  end
end

local there, told = 0, (redis.call('GET', KEYS[3]) or '0 '):match('^(%d+) ')
if act == 'keep' or act == 'add' and not strange then
  lines[#lines + 1] = ('%.0f %.0f %.0f %.0f %s %s'):format(added, now, fresh, last, who, own)
  redis.call('SET', KEYS[1], table.concat(lines, '\n'), 'PX', ('%.0f'):format(math.max(longest, last) - now))
  redis.call('SET', KEYS[3], ('%.0f %s %s'):format(now, who, own), 'PX', ('%.0f'):format(lifetime))
  there = 1
end
return { there, tonumber(told), time[1] * 1000000 + time[2], others, record, set_record }
