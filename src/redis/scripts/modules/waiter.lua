-- A waiter's attempt: the lock is granted in the queue's order, or the waiter's entry is stored (W2).

-- Returns the answer of `acquire`. A refusal gets the waiter's place in front.
return function(request)
  local queue_key = request.key .. SUFFIX_QUEUE
  local acquire, stored = require('acquire'), redis.pcall('GET', queue_key)
  -- Without a queue, nobody is older, and a grant has no entry to remove. Only a refusal names a holder.
  local answer = not stored and acquire(request)
  if answer and (type(answer) ~= 'table' or type(answer[2]) ~= 'string') then return answer end

  local queues = require('queue')
  local queue = queues.decode(queue_key, stored)
  if not queue then return acquire(request) end
  local entry, enqueues = queues.decode_entry(request.bytes, request.entry_start), request.change ~= QUEUE_YIELD

  -- If the entry does not know ("?") whether PUBLISH counts its client on this node ("+"), find that out (W5).
  local subscribers = enqueues and entry.inbox == INBOX_UNTESTED
    and require('call').tell(queues.head_at(entry.text, 0), request.channel_suffix, '')
  local is_counted = subscribers and type(subscribers) == 'number' and subscribers > 0
  if is_counted then entry = queues.decode_entry(entry.text:gsub('%?$', INBOX_COUNTED), 1) end
  local index, has_entry = (enqueues and queues.put or queues.count_older)(queue, entry)

  local group = entry.kind == KIND_PERMIT and require('group').read(redis.pcall('GET', request.key)) or ''
  local queue_refusal = queues.must_yield(queue, index, entry, group) and { 0, '' }
  -- A younger writer waits for this reader, so its reservation must not keep this reader out (B7).
  local passes_reservations = not queue_refusal and entry.kind == KIND_READER and queues.find(queue, KIND_WRITER)
  if stored or queue_refusal then
    answer = acquire(request, queue_refusal, passes_reservations)
    if type(answer) ~= 'table' or type(answer[2]) ~= 'string' then
      if has_entry then queues.remove(queue, index, entry.id) end
      queues.write(queue)
      return answer
    end
  end

  local is_free = answer == queue_refusal
  -- A free lock is left to the turns, which also wake the waiters behind a dead one.
  if request.sweeps and not is_free then
    require('sweep')(request, queue, index)
    index, has_entry = queues.put(queue, entry)
  end
  local is_written = queues.write(queue, has_entry)
  -- No turn would ever end on a node that cannot write the queue. If the node refuses all writes, the client must see that error.
  if is_free and not is_written then return acquire(request) end
  if is_free then
    -- The lock is kept for older waiters, so the refusal has the ms until the first turn ends, and no holder.
    local turns = require('turns').decode(queue, require('call').millis())
    local soonest
    for _, turn in pairs(turns) do soonest = math.min(soonest or turn.left, turn.left) end
    answer = { soonest or 0, '' }
  end
  local is_stored = has_entry and is_written
  local STORED, LAST, FREE, COUNTED = 1, 2, 4, 8
  local flags = (is_stored and STORED or 0) + (index + 1 >= queue.length and LAST or 0)
  flags = flags + (is_free and FREE or 0) + (is_counted and COUNTED or 0)
  local may_park = is_stored and entry.inbox == INBOX_COUNTED and request.change == QUEUE_PARK
  local is_next = may_park and (index == 0 or index == 1 and queue.turns:find(queues.entry_at(queue, 0).id, 1, true))
  -- P1: park only if a release will follow that knows the queue. Such a holder's token is a UUID of version 7, whose client ID
  -- begins with "a7".
  local TOKEN_OF_QUEUE_USER = '^%x+%-%x+%-7a7'
  if is_next and (is_free or #answer == 2 and answer[2]:find(TOKEN_OF_QUEUE_USER)) then
    local change_start, entry_end = request.entry_start - 1, request.entry_start + #entry.text
    local without_change = request.bytes:sub(1, change_start - 1)
    local nonce, nonce_end = struct.unpack('<c16', request.bytes, entry_end)
    local life_ms = request.bytes:sub(nonce_end)
    local value = '1' .. entry.text .. require('guards').record .. '\0' .. nonce .. without_change
    local is_parked = not redis.pcall('SET', request.key .. SUFFIX_PARKED, value, 'PX', life_ms).err
    if is_parked then return { TAG_PARKED, index, flags, nonce, unpack(answer) } end
  end
  return { TAG_QUEUED, index, flags, unpack(answer) }
end
