-- The lock script. It executes a batch of requests atomically, and requests for the same key in their order.
-- KEYS[i] is a lock, and ARGV[i] the request for it. A request is one string, because each argument costs server time. It consists of
-- the operation's letter, the owner token, a zero-terminated text, and numbers as little-endian doubles, because parsing digits costs
-- the server more than struct.unpack. The first number is a lower bound for the fencing counter, or zero. For an extension, it is
-- 1 if the key must not be extended before "earliest". For a release, it is the kind of holder, as `has_rival` in group.lua takes it.
--
--   operation                                                                   text           further numbers
--   a  acquire   set the key if it is free, and count                           TTL (ms)       window, counting
--   s  set       set the key if it is free                                      TTL            window
--   m  repair    set the key if it is free, and raise the counter               TTL            window, counting
--   A, S, M      as a, s and m, for an entry of a group                         TTL, " ", the share; "!" to pass reservations
--   e  extend    if the owner has the key, set its TTL, never lower             TTL            window
--   f  fence     if the owner has the key, raise the counter                                   place, proposed time
--   r  release   if the owner has the key, delete it and announce that          announcement,
--                                                                               or nothing
--   b  give back as r, for a failed attempt of a waiter                         as r
--   q  queue     change only the queue
--   k  keep      as r, but let the key expire earlier instead of deleting it    as r           for how long (ms)
--   d  done      return the mark; if the owner has the key, first store a given infix, or      the mark's end, or zero; its length;
--                one, unless the stored one ends later                          nothing (L6)   its life (ms); the latest plausible
--                                                                                              end; the number of its backup; 1 if
--                                                                                              the node may evict (L7)
--   t  term      if the owner has the key, store the owner token and the term;  TTL            the term
--                announce that if it is new
--   w  wait      publish a waiter's announcement                                announcement
--
-- "window" is two times, in microseconds of the node's clock: latest, earliest. After "latest", the request has timed out. Before
-- "earliest" (the restart guard), no key is set, and an extension is not confirmed. "counting" is the proposed time, the end of the
-- incarnation's first second, the counter key's retention (ms; zero: for ever), and "place". "place" is the number of the lock's cell, and
-- 1 if the client counts in that cell (counter.lua).
--
-- An acquire or a deletion may end with a change of the queue (queue.lua): a letter, and an entry as it is stored.
--   e  yield to older entries, and store the entry if refused    l  remove the entry
--   o  yield to older entries                                    u  store the entry
--   b  restore the entry, and wake only the oldest               h  store the entry, if others wait
--   c  (no entry) wake only if a turn was missed                 y  remove the entry, if given, and tell only the backups
--
-- After the locks, KEYS has the incarnation record, whose random ID changes if the server may have lost keys. ARGV ends at the same
-- place, with one argument of these parts:
--   1. The record's first 34 characters as the client knows them. If the record begins otherwise, the node has another incarnation,
--      and executes releases only.
--   2. The suffix of this database's channels.
--   3. If the call has a view: a space, a version and a nonce, 8 digits each, and the set's origin. If the record ends with another view
--      that is not an earlier version of the same set, the node executes releases only, and replies "VIEW" and that view (N2).
--   4. For a group or a slot: a view as above, zeros if there is none, then a space and the run ID. A record without that run ID counts
--      as another incarnation (G12).
--
-- Announcements (announcement.rs) are published in the lock's channel, whose name is the lock's key, "#free", and the database's suffix.
--
-- The keys of a counter, a mark (L5) and a term (V2) are the lock's name plus COUNTER, DONE_MARK or TERM. They, a mark's backup, a queue and the
-- table of counters follow the record in KEYS, because clusters and some servers refuse undeclared keys. The script does not read
-- those entries. It does not look for evictions either, because some services refuse INFO in a script: the client does that (A10).
--
-- The answer has one entry for each request: the counter that was counted or raised; {end, length} of the mark, {end, ms left} of
-- a mark with an infix, or DONE without one; NOTIFIED if a listener received the announcement; another of the numbers below; {remaining ms, token} if another token
-- holds the key, or a longer refusal of group.lua; {counter, limit} for a permit beside another limit; or an error's text.
-- A waiter's refusal begins with "q", the number of older entries, and flags. A deletion that leaves waiters answers {NOTIFIED or DONE, ms
-- until the caller must check the turn, or zero}.
-- If the node's time was read, it follows in microseconds. Errors are caught one by one, so
-- that one request cannot fail the others. A counter, mark or term that cannot be parsed is kept: the error is "FORMAT" and its key.
--
-- Numbers stay below 2^53, so they are exact in Lua. Convert them with `digits`, because Lua's default format rounds them.
--
-- One script serves all operations: under load, acquires and releases go out together, and two scripts would mean smaller batches.
-- It begins with short.lua, which answers the common releases. From there come `try` (redis.pcall), `fields` (struct.unpack), `last`
-- (the record's place in KEYS), `channel` and the `answer` so far. group.lua, queue.lua, counter.lua and marks.lua come next.
-- Where a key holds a group, the operations act on the owner's entry.

local NOTIFIED, DONE, TOO_LATE, MISSING, FOREIGN, OTHER_INCARNATION, TOO_EARLY = 1, 0, -1, -2, -3, -4, -5
local DONE_MARK, TERM = '#done', '#term'

-- Returns the error for all requests but releases and announcements if the client expects another incarnation or an outdated node set, else false (M1, N2).
local function refusal_of_call()
  local record = try('GET', KEYS[last])
  if type(record) ~= 'string' or record:sub(1, 34) ~= ARGV[last]:sub(1, 34) then return OTHER_INCARNATION end
  local sent, run_id = stamp:match(' (%d+)(.*)$', 35)
  if not sent then sent, run_id = '0', '' end
  if not record:find(run_id, 35, true) then return OTHER_INCARNATION end
  -- If the record stores a version of the node set, it ends with "@" and that version's 16-digit ID.
  if record:byte(-17) ~= 64 then return false end
  local stored = record:sub(-16)
  if stored == sent:sub(1, 16) then return false end
  local view = record:match('.*\n(.*)')
  local is_earlier = stored:sub(1, 8) + 0 < sent:sub(1, 8) + 0 and view:match('^%d+') == sent:sub(17)
  return not is_earlier and 'VIEW ' .. view
end

-- Returns a "held" reply if the key is another library's non-string lock, such as a hash; else false. `reply` is the result of GET.
-- A key with an expiry is taken for a lock, and one without for data (A7). TYPE is not used, because the user may lack that permission.
local function held_as_other_type(key, reply)
  local left = failed(reply) and reply.err:find('^WRONGTYPE') and try('PTTL', key)
  return type(left) == 'number' and left >= 0 and { left, '' }
end

-- Returns the reply if the key does not hold this owner token. Otherwise returns nil, and the group if the key holds readers or permits.
local function not_ours(key, token)
  local holder = try('GET', key)
  if holder == token then return end
  local group = read_group(holder)
  if group and entry_of(group, token) then return nil, group end
  return (group or not holder) and MISSING or not held_as_other_type(key, holder) and failed(holder) or FOREIGN
end

-- Publishes the announcement. If the user may not publish, the request still succeeds (W2).
local function announce(key, announcement)
  local listeners = announcement ~= '' and try('PUBLISH', key .. channel, announcement)
  return type(listeners) == 'number' and listeners > 0 and NOTIFIED or DONE
end

-- Returns the "held" reply for a plain lock. It includes the holder's token, so that contenders can resolve a split vote (W3).
local function held_by(key, holder, why)
  local left = try('PTTL', key)
  return failed(left) or { left, #holder == 36 and holder or '', why }
end

-- For the acquire that is being executed: the queue's refusal, if the lock is kept for older waiters, and whether it may pass reservations.
local kept, passes_reservations

-- Adds the owner's entry to a group of readers or permits, or extends that entry (B3).
local function join(operation, key, token, text, ...)
  local ttl, share, overtakes = text:match('^(%d+) ([^!]+)(!?)$')
  local value, is_permit = try('GET', key), share:find('/')
  local group = not value and '' or read_group(value)
  if not group then return held_as_other_type(key, value) or failed(value) or held_by(key, value, is_permit and LOCK) end
  local barred, other_limit
  if entry_of(group, token) then
    group = with_expiry(group, token, math.max, millis() + ttl)
  else
    barred, other_limit = (is_permit and against_permit or against_reader)(group, share, overtakes == '!', passes_reservations)
    -- It is no use to suggest another permit if the free ones are kept for others.
    if kept and (not barred or barred[3] == PERMIT) then return kept end
    if barred then return barred end
    group = group .. ' ' .. token .. ':' .. share .. ':' .. digits(millis() + ttl)
  end
  local counted = operation == 'S' and DONE or count(key, operation == 'A', ...)
  if type(counted) == 'string' then return counted end
  return write_group(key, group) or other_limit and { counted, other_limit } or counted
end

-- Each operation gets its letter, the key, the owner token, the text and the numbers. It returns the request's answer.
local function acquire(operation, key, token, ttl, least, _, earliest, ...)
  -- The restart guard: this server may have lost a lock that is still held, so it grants none yet (R2).
  if now < earliest then return TOO_EARLY end
  if operation:find('%u') then return join(operation, key, token, ttl, least, ...) end
  local set = not kept and try('SET', key, token, 'NX', 'PX', ttl)
  if failed(set) then return set.err end
  -- If the key already holds this owner token, the request was resent, and counts as granted (A7).
  local holder = set and token or try('GET', key)
  if holder ~= token then
    if not holder or failed(holder) then return held_as_other_type(key, holder) or failed(holder) or kept or MISSING end
    local group = read_group(holder)
    local barred = not group and held_by(key, holder) or against_writer(group) or kept
    if barred then return barred end
    set = try('SET', key, token, 'PX', ttl)
    if failed(set) then return set.err end
  end
  if operation == 's' then return DONE end
  local counted = count(key, operation == 'a', least, ...)
  -- Undo the grant if the counter failed.
  if set and type(counted) == 'string' then try('DEL', key) end
  return counted
end

local function extend(_, key, token, ttl, must_wait, _, earliest)
  local refused, group = not_ours(key, token)
  if refused then return refused end
  -- A promoted replica may have missed the release of this detached lease, so the key is left to expire (G6).
  if must_wait > 0 and now < earliest then return TOO_EARLY end
  -- Never shortens the TTL (E1). Writes even if nothing changes, so that a read-only replica returns an error.
  local failure
  if group then
    group = with_expiry(group, token, math.max, millis() + ttl)
    failure = write_group(key, group)
  else
    local left = try('PTTL', key)
    failure = failed(left) or failed(try('PEXPIRE', key, left > tonumber(ttl) and digits(left) or ttl))
  end
  -- Right after a data loss, the key is extended, but the reply must not count towards a quorum (M2).
  return failure or now < earliest and TOO_EARLY or DONE
end

local function fence(_, key, token, _, to, ...)
  local refused, group = not_ours(key, token)
  if refused then return refused end
  local raised = raise(key, to, ...) or MISSING
  -- Other readers or permits may have raised the counter further. That is harmless, so reply with the requested value (B6).
  return group and type(raised) == 'number' and raised > 0 and to or raised
end

-- Like not_ours, but reports FOREIGN if the key holds a group with an entry that conflicts with this kind of holder (E7).
local function not_ours_to_release(key, token, kind)
  local refused, group = not_ours(key, token)
  if refused == MISSING and kind > 0 and has_rival(read_group(try('GET', key)) or '', kind) then return FOREIGN end
  return refused, group
end

local function release(_, key, token, announcement, kind)
  local refused, group = not_ours_to_release(key, token, kind)
  if not group then return refused or failed(try('DEL', key)) or announce(key, announcement) end
  local share, _, start, stop = entry_of(group, token)
  group = sub(group, 1, start - 1) .. sub(group, stop + 1)
  -- The lock is not free while other readers remain, so announce "abandoned" (g) instead of "free" (B8).
  if announcement ~= '' and share == 'r' and has_share(group, 'r') then announcement = 'g' .. token end
  return write_group(key, group) or announce(key, announcement)
end

-- A release during the minimum hold: only shortens the TTL, or sets one (L4). Always writes, so that a read-only replica returns an error.
local function keep(_, key, token, announcement, kind, wanted)
  local refused, group = not_ours_to_release(key, token, kind)
  if refused then return refused end
  if group then
    group = with_expiry(group, token, math.min, millis() + wanted)
    return write_group(key, group) or announce(key, announcement)
  end
  local left = try('PTTL', key)
  if failed(left) then return left.err end
  if left >= 0 then wanted = math.min(left, wanted) end
  return failed(try('PEXPIRE', key, digits(wanted))) or announce(key, announcement)
end

-- Reads or stores a completion mark: that of the last period whose work is done (L5), or that of an occurrence (L6).
local function mark(_, key, token, infix, _, new_end, new_length, life, latest_end, backup_number, may_evict)
  local refused, name = not_ours(key, token), key .. infix .. DONE_MARK
  local backup = sub(KEYS[last], 1, -#'#node' - 1) .. '#marks:' .. digits(backup_number) .. '#views'
  local there, left = read_mark(name, backup)
  -- An existing mark is returned even to a client without the lock's key, because a mark on any node proves that the work is done.
  if refused and not (new_end == 0 and there ~= false) then return refused end
  if there == nil then return left end
  local stored_end, length = (there or '0:0'):match('^(%d+):(%d+)$')
  stored_end, length = stored_end + 0, length + 0
  local is_later = length == new_length and stored_end > new_end and stored_end <= latest_end
  if new_end > 0 and not is_later then
    stored_end, length, left = new_end, new_length, life
    local failure = store_mark(name, backup, digits(new_end) .. ':' .. digits(new_length), life, may_evict > 0)
    if failure then return failure end
  elseif left == -1 and infix:find('^#for:') then
    -- Version 0.2.1 stored this mark without an expiry. A scheduler's key can recur, so set one. If that fails, the next read tries again.
    store_mark(name, backup, there, length, may_evict > 0)
  end
  if stored_end == 0 or length == 0 then return DONE end
  return { stored_end, infix ~= '' and left >= 0 and math.max(left, 1) or length }
end

local function proclaim(_, key, token, ttl, _, number)
  local refused, name, term = not_ours(key, token), key .. TERM, ('%s%016.0f'):format(token, number)
  if refused then return refused end
  local before = try('GET', name)
  if failed(before) and not before.err:find('^WRONGTYPE') then return before.err end
  if before and not (#before == 52 and before:find('^[%x-]+$') and before:find('^%d+$', 37)) then return 'FORMAT ' .. name end
  return failed(try('SET', name, term, 'PX', ttl)) or announce(key, before ~= term and 't' or '')
end

local function wait(_, key, _, announcement) return announce(key, announcement) end

local function queue_only() return DONE end

local OPERATIONS = { a = acquire, s = acquire, m = acquire, e = extend, f = fence, r = release, b = release, q = queue_only, k = keep, d = mark,
  t = proclaim, w = wait }
local NUMBERS = { a = 'dddddddd', s = 'ddd', m = 'dddddddd', e = 'ddd', f = 'dddd', r = 'd', b = 'd', q = 'd', k = 'dd', d = 'ddddddd', t = 'dd',
  w = 'd' }
local refusal

-- Passes the lock on after a deletion that has this `result`. Returns the request's answer.
local function pass_on(key, has_expiry_changed, result, change, entry)
  local is_done = result == DONE or result == NOTIFIED
  -- A node that has refused the holder still has its entry. Apart from that, a late or repeated deletion changes nothing.
  if not is_done and (entry == '' or change == 'b') then return result end
  local queue = read_queue(key)
  if not queue or not is_done and not index_of(queue, entry) then return result end
  local check_after = advance(queue, change, entry, has_expiry_changed)
  return is_done and check_after and { result, check_after } or result
end

local function execute(key, request)
  local letter = sub(request, 1, 1):lower()
  local run, arguments = OPERATIONS[letter], { fields('<c1c36s' .. NUMBERS[letter], request) }
  local operation, latest, rest = arguments[1], arguments[5], arguments[#arguments]
  local change, entry = sub(request, rest, rest), sub(request, rest + 1)
  if run == release or run == keep or run == queue_only then
    -- A failed attempt has an announcement if others may have taken it for the holder.
    return pass_on(key, run == keep or operation == 'b' and arguments[3] ~= '', run(operation, key, unpack(arguments, 2)), change, entry)
  end
  local has_window = run == acquire or run == extend
  if has_window then now = micros() end
  if run ~= wait then
    if refusal == nil then refusal = refusal_of_call() end
    if refusal then return refusal end
  end
  -- The client has timed out, and may already have sent the deletion that cleans up (A9).
  if has_window and now > latest then return TOO_LATE end
  local function attempt(...)
    kept, passes_reservations = ...
    return run(operation, key, unpack(arguments, 2))
  end
  if entry == '' then return attempt() end
  return attempt_in_order(key, change, entry, attempt)
end

for i = 1, last - 1 do
  answer[i] = answer[i] or execute(KEYS[i], ARGV[i])
end
answer[last] = now
return answer
