-- Executes the requests of one call in order: KEYS[i] is a lock, ARGV[i] the request for it. A request is one string, because a
-- server takes longer over several: the operation's letter, the owner token, a text with a zero byte behind it, and numbers as
-- little-endian doubles. The first number is a fencing token to raise the counter to, or zero. Moments are in microseconds of the
-- node's clock.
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
-- "window" is the last and the first moment at which the request may act. "start" tells how a counter starts: its seed, the oldest
-- counter that is trusted, and its retention (ms; zero: for ever).
--
-- The last entry of KEYS is the node's record. The entry of ARGV beside it is the record's beginning as the client knows it (34
-- characters), and the suffix of this database's channels. If the record begins otherwise, the node has another memory: it
-- executes releases only. So it does if the record ends with a view that is not the call's, and not earlier (N2); the reply is then
-- "VIEW" and that view. The id of the call's view, if it has one, is one more entry of ARGV: a version and a nonce, 8 digits each.
--
-- Announcements (script.rs) go to the channel with the lock's name and CHANNEL behind it.
--
-- A counter has the lock's name with COUNTER behind it, a mark (L5) DONE_MARK, a term (V2) TERM. They are not in KEYS, as a
-- cluster would require: nodes are in no cluster, and each argument takes the client time.
--
-- The answer has one entry for each request: the counter that was counted or raised; {end, length} of the mark, or DONE without
-- one; NOTIFIED if a listener received the announcement; another of the numbers below; {remaining ms, token} if another token
-- holds the key; or an error's text. If the node's time was read, it follows in microseconds. Errors are caught one by one, so
-- that no request spoils the others.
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

-- Raises a counter, and moves its expiry by as much: it must not start anew before the clocks are well past it (F5). Adds also 0, so
-- that a replica refuses.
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

local call, unpack, type = redis.pcall, struct.unpack, type
local last, answer = #KEYS, {}
local now, refusal, channel

for i = 1, last - 1 do
  local key, item = KEYS[i], ARGV[i]
  local operation, token, text, to, further = unpack('<c1c36sd', item)
  local releases = operation == 'r' or operation == 'k'
  local counts = operation == 'a' or operation == 'm'
  local reply, announcement, latest, earliest, seed, oldest, retention
  if counts then
    latest, earliest, seed, oldest, retention = unpack('<ddddd', item, further)
  elseif operation == 's' or operation == 'e' then
    latest, earliest = unpack('<dd', item, further)
  end
  if latest and not now then
    local time = redis.call('TIME')
    now = time[1] * 1000000 + time[2]
  end
  if refusal == nil and not releases then
    local record = call('GET', KEYS[last])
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
  elseif counts or operation == 's' then
    if now < earliest then
      -- A lock from before this memory may still be held (R2).
      reply = TOO_EARLY
    else
      local set = call('SET', key, token, 'NX', 'PX', text)
      local holder = not set and call('GET', key)
      if set and set.err then
        reply = set.err
      elseif set or holder == token then
        -- The own token counts as granted (A7).
        local counter = counts and key .. COUNTER
        if operation == 'a' then
          -- Counts the grant (F1).
          reply = call('INCR', counter)
          if type(reply) == 'table' then
            reply = reply.err
          elseif reply < oldest then
            reply = start(counter, now, seed, oldest, retention)
          else
            -- Another client may have started the counter with a shorter retention. The counter itself shows when it was
            -- started, unless it is ahead of the clock.
            local left, life = call('PTTL', counter), retention - (now - reply) / 1000
            if type(left) == 'number' and left >= 0 then
              if retention == 0 then
                call('PERSIST', counter)
              elseif life > left + 1000 and reply < now + 1000000 then
                call('PEXPIRE', counter, ('%.0f'):format(math.ceil(life)))
              end
            end
          end
        elseif operation == 'm' then
          -- This is no grant, so the counter is raised and not counted (E4).
          reply = call('GET', counter)
          if type(reply) ~= 'table' then
            local from = tonumber(reply or 0) or 0
            if from < oldest then
              reply = start(counter, now, seed, math.max(oldest, to), retention)
            else
              reply = from < to and raise(counter, from, to) or from
            end
          end
          if type(reply) == 'table' then reply = reply.err end
        else
          reply = DONE
        end
        -- A grant that is not counted does not stand.
        if set and type(reply) == 'string' then call('DEL', key) end
      elseif not holder then
        reply = MISSING
      elseif type(holder) == 'table' then
        reply = holder.err
      else
        local left = call('PTTL', key)
        -- The holder's token shows how the votes are split (W3).
        reply = type(left) == 'table' and left.err or { left, #holder == 36 and holder or '' }
      end
    end
  else
    -- All other operations act only if the key is ours.
    local holder, counter, from
    if to > 0 then
      counter = key .. COUNTER
      local both = call('MGET', key, counter)
      holder, from = both.err and both or both[1], tonumber(both[2])
    end
    -- MGET returns nothing for data other than a string. GET returns the error (R5).
    holder = holder or call('GET', key)
    if holder ~= token then
      reply = not holder and MISSING or type(holder) == 'table' and holder or FOREIGN
    elseif operation == 'r' then
      reply = call('DEL', key)
    elseif operation == 'k' then
      -- Only shortens the life (L4). Writes also if nothing changes, so that a replica refuses. A key without an expiry gets one.
      local left, wanted = call('PTTL', key), unpack('<d', item, further)
      if type(left) == 'table' then
        reply = left
      else
        if left >= 0 then wanted = math.min(left, wanted) end
        reply = call('PEXPIRE', key, ('%.0f'):format(wanted))
      end
    elseif operation == 'e' then
      -- Never shortens the life (E1). Writes also if nothing changes, so that a replica refuses.
      local left = call('PTTL', key)
      reply = type(left) == 'table' and left or call('PEXPIRE', key, left > tonumber(text) and left or text)
      -- A memory that has just begun keeps the key, but its confirmation does not count (M2).
      if type(reply) ~= 'table' then reply = now < earliest and TOO_EARLY or DONE end
    elseif operation == 'f' then
      -- Without the counter, the node certifies nothing (F3).
      reply = from and raise(counter, from, to) or MISSING
    elseif operation == 't' then
      local term = ('%s%016.0f'):format(token, (unpack('<d', item, further)))
      local before = call('GET', key .. TERM)
      reply = type(before) == 'table' and before or call('SET', key .. TERM, term, 'PX', text)
      if not reply.err then reply, announcement = DONE, before ~= term and 't' end
    elseif operation == 'd' then
      -- The mark of the last period that is done (L5).
      local mark = key .. DONE_MARK
      local there = call('GET', mark)
      if type(there) == 'table' then
        local is_other = there.err:find('^WRONGTYPE')
        reply = is_other and 'ERR the key ' .. mark .. ' holds other data than a mark' or there.err
      else
        local stored_end, length = (there or ''):match('^(%d+):(%d+)$')
        -- More digits than a moment has are no mark.
        if not stored_end or #stored_end > 15 or #length > 15 then stored_end, length = '0', '0' end
        stored_end, length = stored_end + 0, length + 0
        local new_end, new_length, life, latest_end = unpack('<dddd', item, further)
        local is_later = length == new_length and stored_end > new_end and stored_end <= latest_end
        local set
        if new_end > 0 and not is_later then
          stored_end, length = new_end, new_length
          set = call('SET', mark, ('%.0f:%.0f'):format(new_end, new_length), 'PX', ('%.0f'):format(life))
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
    if releases and from and from < to then raise(counter, from, to) end
  end

  if announcement then
    -- Without the right to publish, the request is done all the same (W2).
    channel = channel or CHANNEL .. ARGV[last]:sub(35)
    local listeners = call('PUBLISH', key .. channel, announcement)
    reply = type(listeners) == 'number' and listeners > 0 and NOTIFIED or DONE
  end
  answer[i] = reply
end
if now then answer[last] = now end
return answer
