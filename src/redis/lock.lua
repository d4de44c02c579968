-- Executes the requests of one call in order: KEYS[i] is a lock, ARGV[i] the request for it. A request is one string, because each
-- argument costs the server time. The string holds the operation's letter, the owner token, a zero-terminated text, and numbers as
-- little-endian doubles. The first number is a fencing token to raise the counter to, or zero.
--
--   operation                                                                   text           further numbers
--   a  acquire   set the key if it is free, and count                           TTL (ms)       window, start
--   s  set       set the key if it is free                                      TTL            window
--   m  mend      set the key if it is free, and raise the counter               TTL            window, start
--   e  extend    if the key is ours, let it live for the TTL from now           TTL            window
--   f  fence     if the key is ours, raise the counter
--   r  release   if the key is ours, delete it and announce that;               announcement,
--                raise the counter, whoever holds the key                       or nothing
--   k  keep      as r, but let the key expire earlier instead of deleting it    as r           for how long (ms)
--   d  done      if the key is ours, return the mark; first store the given                    the mark's end, or zero; its length;
--                one, unless the stored one ends later                                         its life (ms); the latest plausible end
--   t  term      if the key is ours, store the owner token and the term;        TTL            the term
--                announce that if it is new
--   w  wait      announce that a process waits                                  announcement
--
-- "window" is two moments, in microseconds of the node's clock: latest, earliest. After the latest, a request is refused. Before the
-- earliest, no key is set, and an extension is executed but not confirmed. "start" tells how a counter starts: its seed, the oldest
-- counter that is trusted, and its retention (ms; zero: for ever).
--
-- The last entry of KEYS is the node's record. The entry of ARGV beside it is the record's beginning as the client knows it (34
-- characters), and the suffix of this database's channels. If the record begins otherwise, the node has another memory: it
-- executes releases only. The record may end with another view than the call's, of the same or a later version (N2). Then, too,
-- the node executes releases only, and replies "VIEW" and the stored view. The id of the call's view, if it has one, is one more
-- entry of ARGV: a version and a nonce, 8 digits each.
--
-- Announcements (script.rs) go to the lock's channel. Its name is the lock's name, CHANNEL, and the database's suffix.
--
-- A counter has the lock's name with COUNTER behind it, a mark (L5) DONE_MARK, a term (V2) TERM. They are not in KEYS, as a
-- cluster would require: nodes are in no cluster, and each argument takes the client time.
--
-- The answer has one entry for each request: the counter that was counted or raised; {end, length} of the mark, or DONE without
-- one; NOTIFIED if a listener received the announcement; another of the numbers below; {remaining ms, token} if another token
-- holds the key; or an error's text. If the node's time was read, it follows in microseconds. Errors are caught one by one, so
-- that no request spoils the others. A counter, mark or term that cannot be read stays as it is: the error is "FORMAT" and its key.
--
-- Numbers stay below 2^53: exact in Lua, but not in the way Lua prints them by itself.
--
-- All of this text runs with each call, mostly for a single "a" or "r". Each function, and each local that a function captures, is
-- allocated anew. So there are two functions, and they capture nothing.

-- Starts a counter that is missing, or older than this memory, at "least" or above (F5). Returns it, or an error.
local function start(counter, now, seed, least, retention)
  -- A seed that is more than a second off is replaced by the node's time.
  if math.abs(seed - now) > 1000000 then seed = now end
  seed = math.max(seed, least)
  local text, set = ('%.0f'):format(seed), nil
  if retention > 0 then
    set = redis.pcall('SET', counter, text, 'PX', ('%.0f'):format(retention))
  else
    set = redis.pcall('SET', counter, text)
  end
  return set.err or seed
end

-- Raises a counter, and moves its expiry by as much: the counter must not start anew before the clocks are well past it (F5).
-- INCRBY runs even with 0, so that a replica refuses the request.
local function raise(counter, from, to)
  local left = to - from >= 1000 and redis.pcall('PTTL', counter) or -1
  if type(left) == 'number' and left >= 0 then
    left = redis.pcall('PEXPIRE', counter, ('%.0f'):format(left + (to - from) / 1000))
  end
  if type(left) == 'table' then return left end
  return redis.pcall('INCRBY', counter, ('%.0f'):format(math.max(to - from, 0)))
end

local NOTIFIED, DONE, TOO_LATE, MISSING, FOREIGN, OTHER_MEMORY, TOO_EARLY = 1, 0, -1, -2, -3, -4, -5
local COUNTER, CHANNEL, DONE_MARK, TERM = '#fence', '#free', '#done', '#term'

local try, unpack, type = redis.pcall, struct.unpack, type
local last, answer = #KEYS, {}
local now, refusal, channel

for i = 1, last - 1 do
  local key, item = KEYS[i], ARGV[i]
  local operation, token, text, raise_to, numbers_at = unpack('<c1c36sd', item)
  local releases = operation == 'r' or operation == 'k'
  local uses_counter = operation == 'a' or operation == 'm'
  local reply, announcement, latest, earliest, seed, oldest, retention
  if uses_counter then
    latest, earliest, seed, oldest, retention = unpack('<ddddd', item, numbers_at)
  elseif operation == 's' or operation == 'e' then
    latest, earliest = unpack('<dd', item, numbers_at)
  end
  if latest and not now then
    local time = redis.call('TIME')
    now = time[1] * 1000000 + time[2]
  end
  if refusal == nil and not releases then
    local record = try('GET', KEYS[last])
    refusal = (type(record) ~= 'string' or record:sub(1, 34) ~= ARGV[last]:sub(1, 34)) and OTHER_MEMORY
    -- An "@" stands in front of a view's id.
    if not refusal and record:byte(-17) == 64 then
      local stored, sent = record:sub(-16), ARGV[last + 1] or '0'
      refusal = stored ~= sent and stored:sub(1, 8) + 0 >= sent:sub(1, 8) + 0 and 'VIEW ' .. record:match('.*\n(.*)')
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
    if now < earliest then
      -- A lock from before this memory may still be held (R2).
      reply = TOO_EARLY
    else
      local set = try('SET', key, token, 'NX', 'PX', text)
      local holder = not set and try('GET', key)
      if set and set.err then
        reply = set.err
      elseif set or holder == token then
        -- The own token counts as granted (A7).
        local counter = uses_counter and key .. COUNTER
        if operation == 'a' then
          -- Counts the grant (F1).
          reply = try('INCR', counter)
          if type(reply) == 'table' then
            local is_unknown = reply.err:find('not an integer') or reply.err:find('^WRONGTYPE')
            reply = is_unknown and 'FORMAT ' .. counter or reply.err
          elseif reply < oldest then
            reply = start(counter, now, seed, oldest, retention)
          else
            -- Another client may have started the counter with a shorter retention. The counter itself shows when it was
            -- started, unless it is ahead of the clock.
            local left, life = try('PTTL', counter), retention - (now - reply) / 1000
            if type(left) == 'number' and left >= 0 then
              if retention == 0 then
                -- Removes the expiry. PERSIST would need one more right.
                reply = try('SET', counter, ('%.0f'):format(reply)).err or reply
              elseif life > left + 1000 and reply < now + 1000000 then
                try('PEXPIRE', counter, ('%.0f'):format(math.ceil(life)))
              end
            end
          end
        elseif operation == 'm' then
          -- This is no grant, so the counter is raised and not counted (E4).
          reply = try('GET', counter)
          if type(reply) ~= 'table' then
            local count = tonumber((reply or '0'):match('^%-?%d+$') or '')
            if not count then
              reply = 'FORMAT ' .. counter
            elseif count < oldest then
              reply = start(counter, now, seed, math.max(oldest, raise_to), retention)
            else
              reply = count < raise_to and raise(counter, count, raise_to) or count
            end
          end
          if type(reply) == 'table' then reply = reply.err:find('^WRONGTYPE') and 'FORMAT ' .. counter or reply.err end
        else
          reply = DONE
        end
        -- A grant that is not counted does not stand.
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
    -- The other operations need the key to be ours. A release raises the counter in any case.
    local holder, counter, count
    if raise_to > 0 then
      counter = key .. COUNTER
      local both = try('MGET', key, counter)
      holder, count = both.err and both or both[1], tonumber(both[2])
    end
    -- MGET returns nothing for data other than a string. GET returns the error (R5).
    holder = holder or try('GET', key)
    if holder ~= token then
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
    elseif operation == 'e' then
      -- Never shortens the life (E1). Writes also if nothing changes, so that a replica refuses.
      local left = try('PTTL', key)
      reply = type(left) == 'table' and left or try('PEXPIRE', key, left > tonumber(text) and left or text)
      -- A memory that has just begun keeps the key, but its confirmation does not count (M2).
      if type(reply) ~= 'table' then reply = now < earliest and TOO_EARLY or DONE end
    elseif operation == 'f' then
      -- Without the counter, the node certifies nothing (F3).
      reply = count and raise(counter, count, raise_to) or MISSING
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
      local mark = key .. DONE_MARK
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
          set = try('SET', mark, ('%.0f:%.0f'):format(new_end, new_length), 'PX', ('%.0f'):format(life))
        end
        reply = set and set.err or stored_end > 0 and length > 0 and { stored_end, length } or DONE
      end
    end
    if type(reply) == 'table' then
      reply = reply.err or reply
    elseif releases and holder == token then
      reply, announcement = DONE, text ~= '' and text
    end
    -- This only saves the next acquire a round trip (F4), so it may fail.
    if releases and count and count < raise_to then raise(counter, count, raise_to) end
  end

  if announcement then
    -- Without the right to publish, the request is done all the same (W2).
    channel = channel or CHANNEL .. ARGV[last]:sub(35)
    local listeners = try('PUBLISH', key .. channel, announcement)
    reply = type(listeners) == 'number' and listeners > 0 and NOTIFIED or DONE
  end
  answer[i] = reply
end
if now then answer[last] = now end
return answer
