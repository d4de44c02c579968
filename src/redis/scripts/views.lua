-- Registers a client's node list, and returns the other lists in use, so that clients can detect conflicting configurations (M4).
--
--   KEYS   the registrations; the incarnation record; this client's description; the membership record
--   ARGV   the incarnation that the record begins with; the act; the lifetime (ms); this client's list; who the client is; for how
--          long (ms) it may take locks without a heartbeat; then the other lists that the client knows
--
-- The act is "read" to register nothing, "add" to register unless a list is in use that the client does not know, or "keep" to always
-- register. Each act shrinks a bloated key, if the node accepts writes.
--
-- Fails with "FORMAT" and the key if a line cannot be read, and writes nothing then.
--
-- Returns ANSWER_OTHER_INCARNATION, or else a list: 1 if this client's list was registered, or 0; when this client last
-- registered, or 0; the time in microseconds; a table of the other lists; the incarnation record; and the membership
-- record, or ''. Each other list has four entries: the list, for how many ms more it is in use, for how many ms more locks may be taken
-- under it, and the client that needs it longest.

local registrations = require('registrations')
local stamp, act, lifetime, own_list, who, fresh = unpack(ARGV, 1, 6)
local record = redis.call('GET', KEYS[2])
if not record or record:sub(1, WIDTH_INCARNATION) ~= stamp then return ANSWER_OTHER_INCARNATION end

local is_known = {}
for i = 7, #ARGV do is_known[ARGV[i]] = true end

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local registered, failure, line_count = registrations.read(KEYS[1], now)
if failure then return { err = failure } end
local set_record, set_failure = require('stored').read_string(KEYS[4])
if set_failure then return { err = set_failure } end
set_record = set_record or ''
-- Limit the lifetime by the stored guard window. The client reads that window from this reply, and keeps its TTLs within it.
lifetime = math.min(tonumber(lifetime), (set_record:match('^1 %x+ ([1-9]%d*) ') or lifetime) + fresh)

local others, has_unknown_list = {}, false
for _, other in ipairs(registrations.by_list(registered)) do
  if other.list ~= own_list then
    has_unknown_list = has_unknown_list or not is_known[other.list]
    local n = #others
    others[n + 1], others[n + 2] = other.list, other.ends - now
    others[n + 3], others[n + 4] = math.max(other.fresh_until - now, 0), other.who
  end
end

local last_registered = (redis.call('GET', KEYS[3]) or '0 '):match('^(%d+) ')
local registers = act == 'keep' or act == 'add' and not has_unknown_list
if registers then
  local description, owner = registrations.split_owner(who)
  registered[#registered + 1] = { added = now, confirmed = now, fresh_until = now + fresh, ends = now + lifetime,
    who = description or who, owner = owner, list = own_list }
  registrations.write(KEYS[1], registered, now)
  redis.call('SET', KEYS[3], ('%.0f %s %s'):format(now, who, own_list), 'PX', ('%.0f'):format(lifetime))
else
  registrations.shrink(KEYS[1], registered, line_count, now)
end
return { registers and 1 or 0, tonumber(last_registered), time[1] * 1000000 + time[2], others, record, set_record }
