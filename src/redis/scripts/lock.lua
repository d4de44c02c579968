-- Executes the requests of one call in order: KEYS[i] is a lock, ARGV[i] the request for it. A request is one string, because each
-- argument costs the server time. The string holds the operation's letter, the owner token, a zero-terminated text, and numbers as
-- little-endian doubles, because parsing digits costs the server more than struct.unpack. The first number is the least value that
-- the counter is to have, or zero. For an extension, it is 1 if the key must stay as it is before the earliest moment.
--
--   operation                                                                   text           further numbers
--   a  acquire   set the key if it is free, and count                           TTL (ms)       window, counting
--   s  set       set the key if it is free                                      TTL            window
--   m  mend      set the key if it is free, and raise the counter               TTL            window, counting
--   e  extend    if the key is ours, let it live for the TTL from now           TTL            window
--   f  fence     if the key is ours, raise the counter
--   r  release   if the key is ours, delete it and announce that                announcement,
--                                                                               or nothing
--   k  keep      as r, but let the key expire earlier instead of deleting it    as r           for how long (ms)
--   d  done      return the mark; or, if the key is ours, first store the given infix, or      the mark's end, or zero; its length;
--                one, unless the stored one ends later                          nothing (L6)   its life (ms; zero: for ever); the
--                                                                                              latest plausible end
--   t  term      if the key is ours, store the owner token and the term;        TTL            the term
--                announce that if it is new
--   w  wait      announce that a process waits                                  announcement
--
-- "window" is two moments, in microseconds of the node's clock: latest, earliest. After the latest, a request is refused. Before the
-- earliest, no key is set, and an extension is executed but not confirmed. "counting" is the proposed time, the end of the
-- incarnation's first second, and the counter's retention (ms; zero: for ever).
--
-- The last entry of KEYS is the node's record. ARGV continues after the requests:
--   1. The record's first 34 characters as the client knows them, and the suffix of this database's channels. If the record begins
--      otherwise, the node has another incarnation, and executes releases only.
--   2. The call's view, if any: a version and a nonce, 8 digits each, and the set's origin. If the record ends with another view
--      that is not an earlier version of the same set, the node executes releases only, and replies "VIEW" and that view (N2).
--   3. On a node that may evict, the count of evicted keys that "earliest" allows for (M2).
--
-- Announcements (lock.rs) go to the lock's channel. Its name is the lock's name, CHANNEL, and the database's suffix.
--
-- The keys of a counter, a mark (L5) and a term (V2) are the lock's name plus COUNTER, DONE_MARK or TERM. They are in KEYS only on a cluster,
-- behind the record (`Dialect` in lock.rs), because each argument takes time.
--
-- The answer has one entry for each request: the counter that was counted or raised; {end, length} of the mark, or DONE without
-- one; NOTIFIED if a listener received the announcement; another of the numbers below; {remaining ms, token} if another token
-- holds the key; or an error's text. If the node's time was read, it follows in microseconds. Errors are caught one by one, so
-- that no request spoils the others. A counter, mark or term that cannot be read stays as it is: the error is "FORMAT" and its key.
--
-- Numbers stay below 2^53, so they are exact in Lua. Lua's default format rounds them.
--
-- One script serves all operations: under load, acquires and releases go out together, and two scripts would mean smaller batches.
-- Commands are most of an acquire's cost, and each keeps a promise: TIME (A9), the record's GET (M1), INCR (F1), the counter's PTTL
-- (F5). A call reads the time and the record once for all its requests. Without fencing, "s" still needs the script, because the
-- record must be compared in the same step (M1).
--
-- All of this text runs with each call, mostly for a single "a" or "r". Each function, and each local that a function captures, is
-- allocated anew. So there are two functions, and they capture nothing.

-- Moves a counter to the proposed time and to "least", and renews its life (F1, E4, F5). Returns it, or an error's text.
local function count(counter, is_grant, now, least, proposed, first_second, retention)
  -- An incarnation's first second counts as over. A node whose clock is wrong adds only the rest of that second.
  local lead = math.min(first_second - now, 1000001)
  local time = math.max(proposed, (math.abs(proposed - now) > 1000000 and proposed or now) + lead)
  local left = redis.pcall('PTTL', counter)
  if type(left) == 'table' then return left.err end
  -- The server checks the format, and leaves what it cannot read.
  local value = is_grant and redis.pcall('INCR', counter) or redis.pcall('INCRBY', counter, '0')
  if type(value) == 'table' then
    return (value.err:find('not an integer') or value.err:find('^WRONGTYPE')) and 'FORMAT ' .. counter or value.err
  end
  -- Ten years ahead: the client refuses this counter, so its attempts must not keep it alive.
  if value - time >= 315360000000000 then return value end
  value = math.max(value, time, least)
  local text = ('%.0f'):format(value)
  if retention == 0 or left == -1 then return redis.pcall('SET', counter, text).err or value end
  local life = math.max(left, retention + (value - time) / 1000)
  return redis.pcall('SET', counter, text, 'PX', ('%.0f'):format(life)).err or value
end

-- Raises a counter, and moves its expiry by as much: it must not expire before the clocks are well past it (F5).
-- INCRBY runs even with 0, so that a replica refuses the request.
local function raise(counter, from, to)
  local left = to - from >= 1000 and redis.pcall('PTTL', counter) or -1
  if type(left) == 'number' and left >= 0 then
    left = redis.pcall('PEXPIRE', counter, ('%.0f'):format(left + (to - from) / 1000))
  end
  if type(left) == 'table' then return left end
  return redis.pcall('INCRBY', counter, ('%.0f'):format(math.max(to - from, 0)))
end

local NOTIFIED, DONE, TOO_LATE, MISSING, FOREIGN, OTHER_INCARNATION, TOO_EARLY, EVICTED = 1, 0, -1, -2, -3, -4, -5, -6
local COUNTER, CHANNEL, DONE_MARK, TERM = '#fence', '#free', '#done', '#term'

local try, unpack, type = redis.pcall, struct.unpack, type
local last, answer = #KEYS, {}
local now, refusal, channel, has_evicted

for i = 1, last - 1 do
  local key, item = KEYS[i], ARGV[i]
  local operation, token, text, raise_to, numbers_at = unpack('<c1c36sd', item)
  local releases = operation == 'r' or operation == 'k'
  local uses_counter = operation == 'a' or operation == 'm'
  local reply, announcement, latest, earliest, proposed, first_second, retention
  if uses_counter then
    latest, earliest, proposed, first_second, retention = unpack('<ddddd', item, numbers_at)
  elseif operation == 's' or operation == 'e' then
    latest, earliest = unpack('<dd', item, numbers_at)
  end
  if latest and not now then
    local time = redis.call('TIME')
    now = time[1] * 1000000 + time[2]
  end
  if refusal == nil and not releases then
    local record = try('GET', KEYS[last])
    refusal = (type(record) ~= 'string' or record:sub(1, 34) ~= ARGV[last]:sub(1, 34)) and OTHER_INCARNATION
    -- An "@" stands in front of a view's id.
    if not refusal and record:byte(-17) == 64 then
      local stored, sent = record:sub(-16), ARGV[last + 1] or '0'
      if stored ~= sent:sub(1, 16) then
        local view = record:match('.*\n(.*)')
        local is_earlier = stored:sub(1, 8) + 0 < sent:sub(1, 8) + 0 and view:match('^%d+') == sent:sub(17)
        refusal = not is_earlier and 'VIEW ' .. view
      end
    end
  end

  if refusal and not releases then
    reply = refusal
  elseif latest and now > latest then
    -- The request was in flight for too long (A9).
    reply = TOO_LATE
  elseif operation == 'w' then
    announcement = text
  elseif uses_counter or operation == 's' then
    if has_evicted == nil and ARGV[last + 2] then
      has_evicted = redis.call('INFO', 'stats'):match('\nevicted_keys:(%d+)') ~= ARGV[last + 2]
    end
    if now < earliest then
      -- A lock from before this incarnation may still be held (R2).
      reply = TOO_EARLY
    elseif has_evicted and earliest > 0 then
      reply = EVICTED
    else
      local set = try('SET', key, token, 'NX', 'PX', text)
      local holder = not set and try('GET', key)
      if set and set.err then
        reply = set.err
      elseif set or holder == token then
        -- A key that has our token counts as granted (A7).
        reply = uses_counter and count(key .. COUNTER, operation == 'a', now, raise_to, proposed, first_second, retention) or DONE
        -- Undo the grant if the counter failed.
        if set and type(reply) == 'string' then try('DEL', key) end
      elseif not holder then
        reply = MISSING
      elseif type(holder) == 'table' then
        reply = holder.err
      else
        local left = try('PTTL', key)
        -- The holder's token shows how the votes are split (W3).
        reply = type(left) == 'table' and left.err or { left, #holder == 36 and holder or '' }
      end
    end
  else
    -- The other operations need the key to be ours. But any node's mark shows that the work is done.
    local holder = try('GET', key)
    local tells_mark = holder ~= token and operation == 'd' and unpack('<d', item, numbers_at) == 0 and try('GET', key .. text .. DONE_MARK)
    if holder ~= token and not tells_mark then
      reply = not holder and MISSING or type(holder) == 'table' and holder or FOREIGN
    elseif operation == 'r' then
      reply = try('DEL', key)
    elseif operation == 'k' then
      -- Only shortens the life (L4). Writes also if nothing changes, so that a replica refuses. A key without an expiry gets one.
      local left, wanted = try('PTTL', key), unpack('<d', item, numbers_at)
      if type(left) == 'table' then
        reply = left
      else
        if left >= 0 then wanted = math.min(left, wanted) end
        reply = try('PEXPIRE', key, ('%.0f'):format(wanted))
      end
    elseif operation == 'e' and raise_to > 0 and now < earliest then
      -- The key may be of a lease that has ended, so it must expire (G6).
      reply = TOO_EARLY
    elseif operation == 'e' then
      -- Never shortens the life (E1). Writes also if nothing changes, so that a replica refuses.
      local left = try('PTTL', key)
      reply = type(left) == 'table' and left or try('PEXPIRE', key, left > tonumber(text) and left or text)
      -- A new incarnation keeps the key, but its confirmation does not count (M2).
      if type(reply) ~= 'table' then reply = now < earliest and TOO_EARLY or DONE end
    elseif operation == 'f' then
      -- Without the counter, the node certifies nothing (F3).
      local value = tonumber(try('GET', key .. COUNTER))
      reply = value and raise(key .. COUNTER, value, raise_to) or MISSING
    elseif operation == 't' then
      local term = ('%s%016.0f'):format(token, (unpack('<d', item, numbers_at)))
      local before = try('GET', key .. TERM)
      if type(before) == 'table' and not before.err:find('^WRONGTYPE') then
        reply = before
      elseif before and not (#before == 52 and before:find('^[%x-]+$') and before:find('^%d+$', 37)) then
        reply = { err = 'FORMAT ' .. key .. TERM }
      else
        reply = try('SET', key .. TERM, term, 'PX', text)
      end
      if not reply.err then reply, announcement = DONE, before ~= term and 't' end
    elseif operation == 'd' then
      -- The mark of the last period that is done (L5).
      local mark = key .. text .. DONE_MARK
      local there = try('GET', mark)
      local stored_end, length = (type(there) == 'table' and '' or there or '0:0'):match('^(%d+):(%d+)$')
      if type(there) == 'table' and not there.err:find('^WRONGTYPE') then
        reply = there
      elseif not stored_end or #stored_end > 15 or #length > 15 then
        reply = 'FORMAT ' .. mark
      else
        stored_end, length = stored_end + 0, length + 0
        local new_end, new_length, life, latest_end = unpack('<dddd', item, numbers_at)
        local is_later = length == new_length and stored_end > new_end and stored_end <= latest_end
        local set
        if new_end > 0 and not is_later then
          stored_end, length = new_end, new_length
          local value = ('%.0f:%.0f'):format(new_end, new_length)
          set = life > 0 and try('SET', mark, value, 'PX', ('%.0f'):format(life)) or try('SET', mark, value)
        end
        reply = set and set.err or stored_end > 0 and length > 0 and { stored_end, length } or DONE
      end
    end
    if type(reply) == 'table' then
      reply = reply.err or reply
    elseif releases and holder == token then
      reply, announcement = DONE, text ~= '' and text
    end
  end

  if announcement then
    -- Without the right to publish, the request still succeeds (W2).
    channel = channel or CHANNEL .. ARGV[last]:sub(35)
    local listeners = try('PUBLISH', key .. channel, announcement)
    reply = type(listeners) == 'number' and listeners > 0 and NOTIFIED or DONE
  end
  answer[i] = reply
end
if now then answer[last] = now end
return answer
