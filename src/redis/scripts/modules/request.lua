-- Decodes a request of the lock script (lock.rs encodes it), and chooses its operation.
--
-- A request is one string, because each argument costs server time. It has the operation's letter, the owner token, a zero-terminated
-- text, and numbers. The numbers are little-endian doubles, because parsing digits costs more than struct.unpack.
--
--   operation                                                                     text
--   a  acquire     set the key if it is free, and count                           the TTL (ms)
--   s  set         set the key if it is free                                      the TTL
--   m  repair      set the key if it is free, and raise the counter               the TTL
--   A, S, M        as a, s and m, for an entry of a group                         the TTL, " ", the share; "!" to pass reservations
--   e  extend      if the owner has the key, set its TTL, but never lower         the TTL
--   f  fence       if the owner has the key, raise the counter
--   r  release     if the owner has the key, delete it                            the announcement, if any
--   h  hand over   as r, where a request may be parked                            as r
--   b  give back   as r, for a waiter's failed attempt                            as r
--   k  keep        as r, but let the key expire earlier instead of deleting it    as r
--   q  queue       change only the queue
--   d  done        return the completion mark, after storing a given one          the infix of the mark's key, if any (L6)
--   t  term        if the owner has the key, store the owner token and the term   the TTL
--   w  wait        publish a waiter's announcement                                the announcement
--
-- r, h, b, k and q are the *deletions*. A digit may follow their numbers: 1 removes the owner's parked request, and 2 also executes
-- another owner's. An acquire or a deletion may end with a change of the queue: a letter, and an entry (queue.lua).
-- These letters are unrelated to those above. A q without a change only starts the turns that are due.
--
--   e  yield to older entries, and store the entry if refused    l  remove the entry
--   o  yield to older entries                                    u  store the entry
--   b  restore the entry, and wake only the oldest               h  store the entry, if others wait
--   c  (no entry) wake only if a turn was missed                 y  remove the entry, if given, and tell only the backups
--   p  as e, and park the request; the entry is followed by a nonce of 16 characters, and the ms for which the request stays
--   E, P  as e and p, and drop the entries of dead clients if the lock is held

-- Returns a request as a table. lock.lua has decoded `bytes` up to the numbers, which begin at `start`. guards.lua explains
-- `latest` and `earliest`, counter.lua the numbers of a, m and f, and owner.lua the others.
local function decode(key, channel_suffix, bytes, letter, token, text, start)
  local is_shared = letter == 'A' or letter == 'S' or letter == 'M'
  local operation = is_shared and letter:lower() or letter
  -- The nils reserve room for 16 fields, which is cheaper than letting the table grow.
  local r = { key = key, channel_suffix = channel_suffix, operation = operation, token = token, text = text,
    latest = nil, earliest = nil, change = nil, entry_start = nil }
  if is_shared then r.is_shared = true end
  local fields, rest, _ = struct.unpack, nil, nil
  if operation == 'a' or operation == 'm' then
    r.least, r.latest, r.earliest, r.proposed, r.first_second, r.retention, r.cell, r.in_table, rest = fields('<dddddddd', bytes, start)
  elseif operation == 's' then
    _, r.latest, r.earliest, rest = fields('<ddd', bytes, start)
  elseif operation == 'e' then
    r.may_be_released, r.latest, r.earliest = fields('<ddd', bytes, start)
  elseif operation == 'f' then
    r.least, r.cell, r.in_table, r.proposed = fields('<dddd', bytes, start)
  elseif operation == 'r' or operation == 'h' or operation == 'b' or operation == 'q' then
    r.is_deletion, r.holder_kind, rest = true, fields('<d', bytes, start)
  elseif operation == 'k' then
    r.is_deletion, r.holder_kind, r.keep_ms, rest = true, fields('<dd', bytes, start)
  elseif operation == 'd' then
    _, r.mark_end, r.mark_length, r.life, r.latest_end, r.backup_number, r.may_evict = fields('<ddddddd', bytes, start)
  elseif operation == 't' then
    _, r.term = fields('<dd', bytes, start)
  end
  if not rest or rest > #bytes then return r end
  local REMOVES_PARKED, EXECUTES_PARKED = '1', '2'
  local change = bytes:sub(rest, rest)
  if change == REMOVES_PARKED or change == EXECUTES_PARKED then
    r.removes_parked, r.executes_parked = true, change == EXECUTES_PARKED
    rest = rest + 1
    change = bytes:sub(rest, rest)
  end
  if change == 'E' or change == 'P' then r.sweeps, change = true, change:lower() end
  if change ~= '' then r.change = change end
  -- Only a request that meets a queue needs what follows the change.
  if rest < #bytes then r.bytes, r.entry_start = bytes, rest + 1 end
  return r
end

-- Returns the request's answer. For a success that lock.lua answers with DONE or NOTIFIED, returns nil and the announcement, or ''.
local function execute(request)
  local operation = request.operation
  -- These operations grant nothing, so they need no guard. lock.lua has already released a key that holds the owner token itself.
  if operation == 'r' or operation == 'h' or operation == 'b' then return require('owner').leave_group(request) end
  if operation == 'k' then return require('owner').keep(request) end
  if operation == 'q' then return nil, '' end
  if operation == 'w' then return nil, request.text end

  -- The operations apply the restart guard themselves, because an extension still writes during it.
  local guards = require('guards')
  local refusal = guards.refusal_of_call or guards.deadline(request)
  if refusal then return refusal end
  if operation == 'e' then return require('owner').extend(request) end
  if operation == 'f' then return require('owner').fence(request) end
  if operation == 'd' then return require('owner').mark(request) end
  if operation == 't' then return require('owner').proclaim(request) end
  if request.entry_start then return require('waiter')(request) end
  return require('acquire')(request)
end

return { decode = decode, execute = execute }
